//! Heartbeats as lines in one long-lived request, which saves the HTTP overhead of each.

use std::time::{Duration, Instant};

use icefield_api::operations::StreamHeartbeats;
use icefield_api::{Alive, HeartbeatLines, HeartbeatReply};
use icefield_spec::Name;
use reqwest::Response;
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::{Client, ClientError};

/// Sends an agent's keepalives: in a stream to the client's preferred server if possible, otherwise as individual requests.
#[derive(Debug, Default)]
pub struct HeartbeatStream {
    open: Option<OpenStream>,
    /// The last time at which a stream was used or tried.
    used: Option<Instant>,
}

#[derive(Debug)]
struct OpenStream {
    server: String,
    /// The TLS configuration version that the connection was opened with; see [`crate::Http::replacements`].
    certificates: u64,
    heartbeats: DuplexStream,
    responses: Response,
    lines: HeartbeatLines,
}

impl HeartbeatStream {
    /// The delay before a closed stream is reopened.
    const REOPEN_DELAY: Duration = Duration::from_secs(5);

    /// Like [`Client::alive`]. If the future is dropped, the stream ends, so no response is taken for that of a later heartbeat.
    ///
    /// # Errors
    /// As for [`Client::alive`].
    pub async fn send(&mut self, client: &Client, node: &Name, alive: &Alive) -> Result<HeartbeatReply, ClientError> {
        match self.try_stream(client, node, alive).await {
            Some(reply) => Ok(reply),
            None => client.alive(node, alive).await,
        }
    }

    /// Returns true if the last heartbeat was answered in a stream.
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    async fn try_stream(&mut self, client: &Client, node: &Name, alive: &Alive) -> Option<HeartbeatReply> {
        let servers = client.servers();
        let certificates = client.http.replacements();
        let server = servers.get(client.preferred())?;
        let open = self.open.take().filter(|open| open.server == *server && open.certificates == certificates);
        if open.is_none() && self.used.is_some_and(|used| used.elapsed() < Self::REOPEN_DELAY) {
            return None;
        }
        self.used = Some(Instant::now());
        let mut open = match open {
            Some(mut open) => {
                open.heartbeats.write_all(&open.lines.write_heartbeat(*alive).ok()?).await.ok()?;
                open
            }
            None => {
                let call = client.prepare(StreamHeartbeats, [node], alive).ok()?.timeout(None).with_stream();
                let responses = call.request.send(&client.http.client(), server, client.token.as_deref()).await.ok();
                let responses = responses.filter(|responses| responses.status().is_success())?;
                let heartbeats = call.request.take_stream()?;
                let lines = HeartbeatLines::default();
                OpenStream { server: server.clone(), certificates, heartbeats, responses, lines }
            }
        };
        let reply = open.read_response().await?;
        self.open = Some(open);
        Some(reply)
    }
}

impl OpenStream {
    /// The maximum size in bytes of a response. Those in a stream have no endpoints.
    const MAX_RESPONSE_BYTES: usize = 16 << 10;

    /// Reads the response to the last heartbeat; `None` if the stream has ended, or has anything else.
    async fn read_response(&mut self) -> Option<HeartbeatReply> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            let chunk = self.responses.chunk().await.ok()?;
            line.extend_from_slice(&chunk.filter(|chunk| line.len() + chunk.len() <= Self::MAX_RESPONSE_BYTES)?);
        }
        self.lines.read_reply(&line).ok()
    }
}
