use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use icefield_client::{Http, read_body};
use icefield_raft::{GROUP_HEADER, Message, TO_HEADER, Transport, TransportError};

use super::reachability_log::ReachabilityLog;

/// The maximum response size in bytes. Responses only report replication progress.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The time for which a message stays in flight, even if Raft has stopped waiting for the response.
const LINGER: Duration = Duration::from_secs(1);

/// The Raft transport over HTTP.
#[derive(Debug, Clone)]
pub(crate) struct HttpTransport {
    http: Http,
    reachability: Arc<ReachabilityLog>,
}

impl HttpTransport {
    pub(crate) fn new(http: Http) -> Self {
        Self { http, reachability: Arc::default() }
    }

    async fn send(http: reqwest::Client, message: Message, time_limit: Duration) -> Result<Bytes, reqwest::Error> {
        let Message { to, group, rpc, body } = message;
        let body = match <[Bytes; 1]>::try_from(body) {
            Ok([whole]) => reqwest::Body::from(whole),
            Err(parts) => reqwest::Body::wrap_stream(stream::iter(parts.into_iter().map(Ok::<_, std::io::Error>))),
        };
        let request = http.post(format!("{}{}", to.api, rpc.path()));
        let request = request.header(GROUP_HEADER, &*group).header(TO_HEADER, &*to.name);
        let response = request.timeout(time_limit).body(body).send().await?;
        read_body(response.error_for_status()?, MAX_RESPONSE_BYTES).await
    }
}

impl Transport for HttpTransport {
    fn send_rpc(&self, message: Message, time_limit: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let http = self.http.client();
        let to = message.to.clone();
        let reachability = Arc::clone(&self.reachability);
        Box::pin(async move {
            let response = if time_limit < LINGER {
                // Cancelling would close the connection, and the next message would have to reconnect behind the agents' and users'
                // traffic.
                let late = tokio::time::timeout(time_limit, tokio::spawn(Self::send(http, message, LINGER))).await;
                late.ok()
                    .and_then(Result::ok)
                    .map_or_else(|| Err("timed out".into()), |sent| sent.map_err(|error| chain(&error)))
            } else {
                Self::send(http, message, time_limit).await.map_err(|error| chain(&error))
            };
            match &response {
                Ok(_) if reachability.record_success(&to.name) => {
                    tracing::info!("server {} is reachable again", to.name)
                }
                Err(error) if reachability.record_failure(&to.name, Instant::now()) => {
                    tracing::warn!(error, "server {} at {} is unreachable", to.name, to.api);
                }
                _ => {}
            }
            response.map_err(|reason| TransportError { to: to.api, reason })
        })
    }
}

/// Returns the message of an error, followed by those of its causes.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text = format!("{text}: {cause}");
        next = cause.source();
    }
    text
}
