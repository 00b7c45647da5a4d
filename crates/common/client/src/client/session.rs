use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use icefield_api::operations::{OpenBuildSession, OpenSession};
use icefield_api::{BuildSessionRequest, SessionEnd, SessionRequest, TypedOperation, WindowSize};
use icefield_spec::{ReplicaIndex, ServiceName};
use reqwest::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio_util::io::{ReaderStream, StreamReader};

use super::request::Call;
use super::{Client, ClientError};

/// A session with a running replica: a connection to the agent of its node, through a server.
///
/// Dropping this value closes the session, and the agent then terminates its command.
#[derive(Debug)]
pub struct Session {
    requests: SendRequest<Body>,
    connection: JoinHandle<()>,
}

/// An error in an open session.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The connection was lost, or a server has closed it.
    #[error("lost the connection to the replica")]
    Lost(#[from] hyper::Error),
    /// The agent rejected a request of the session.
    #[error("{0}")]
    Rejected(String),
}

impl Client {
    /// Opens a session with replica `index` of `service`.
    pub async fn session(
        &self,
        service: &ServiceName,
        index: ReplicaIndex,
        request: &SessionRequest,
    ) -> Result<Session, ClientError> {
        self.open_session(self.prepare(OpenSession, [service, &index], request)?).await
    }

    /// Opens a session with a build on a node.
    pub async fn build_session(&self, request: &BuildSessionRequest) -> Result<Session, ClientError> {
        self.open_session(self.prepare(OpenBuildSession, [], request)?).await
    }

    async fn open_session<O: TypedOperation>(&self, call: Call<O>) -> Result<Session, ClientError> {
        let call = call.timeout(None).with_stream();
        let opened = self.try_each_server(&call.request, |response| async { Ok(response) }).await;
        let (response, server) = opened.map_err(|attempt| attempt.error)?;
        let foreign = |reason: String| ClientError::InvalidResponse { server, reason };
        let Some(writer) = call.request.take_stream() else {
            return Err(foreign("the session's request stream was never opened".into()));
        };
        let reader = StreamReader::new(response.bytes_stream().map_err(std::io::Error::other));
        Session::over(reader, writer).await.map_err(|error| foreign(error.to_string()))
    }
}

impl Session {
    /// The idle time after which the agent is pinged, and the ping's timeout.
    const PING_INTERVAL: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(20));
    /// The flow control window of each stream, in bytes.
    const WINDOW: u32 = 1 << 20;
    /// The send buffer size for a forwarded connection, in bytes.
    const BUFFER: usize = 64 << 10;

    /// Begins a session on the streams from and to an agent that has accepted its request.
    pub async fn over(
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Self, SessionError> {
        let connection = TokioIo::new(tokio::io::join(reader, writer));
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(Self::WINDOW)
            .initial_connection_window_size(4 * Self::WINDOW)
            .keep_alive_interval(Self::PING_INTERVAL.0)
            .keep_alive_timeout(Self::PING_INTERVAL.1)
            .keep_alive_while_idle(true);
        let (requests, connection) = builder.handshake(connection).await?;
        // An error of the connection is also that of each request.
        let connection = tokio::spawn(async { drop(connection.await) });
        Ok(Self { requests, connection })
    }

    /// Returns one of the output streams of the session's command: `output` or `errors`.
    pub async fn read(
        &self,
        stream: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, SessionError>> + Unpin + use<>, SessionError> {
        let body = self.call("GET", stream, Body::default()).await?;
        Ok(body.into_data_stream().map_err(SessionError::from))
    }

    /// Sends the stdin of the session's command. It ends with the stream, unless that fails.
    pub async fn write<S, E>(&self, input: S) -> Result<(), SessionError>
    where
        S: Stream<Item = Result<Bytes, E>> + Send + 'static,
        E: std::error::Error + Send + Sync + 'static,
    {
        self.call("POST", "input", Body::wrap_stream(input)).await.map(drop)
    }

    /// Sets the size of the terminal of the session's command.
    pub async fn resize(&self, size: WindowSize) -> Result<(), SessionError> {
        let WindowSize { columns, rows } = size;
        self.call("POST", &format!("size?columns={columns}&rows={rows}"), Body::default()).await.map(drop)
    }

    /// Waits for the session's command to exit.
    pub async fn end(&self) -> Result<SessionEnd, SessionError> {
        let body = read_short(self.call("GET", "end", Body::default()).await?).await?;
        serde_json::from_slice(&body)
            .map_err(|error| SessionError::Rejected(format!("invalid response from the agent: {error}")))
    }

    /// Opens a connection to the port that the session forwards.
    pub async fn connect(&self) -> Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>, SessionError> {
        let (near, far) = tokio::io::duplex(Self::BUFFER);
        let response = self.call("POST", "connect", Body::wrap_stream(ReaderStream::new(far))).await?;
        let reader = StreamReader::new(response.into_data_stream().map_err(std::io::Error::other));
        Ok(tokio::io::join(reader, near))
    }

    async fn call(&self, method: &str, path: &str, body: Body) -> Result<Incoming, SessionError> {
        let request = hyper::Request::builder().method(method).uri(format!("http://session/{path}")).body(body);
        let request = request.map_err(|error| SessionError::Rejected(error.to_string()))?;
        let response = self.requests.clone().send_request(request).await?;
        match response.status().is_success() {
            true => Ok(response.into_body()),
            false => {
                let message = read_short(response.into_body()).await?;
                Err(SessionError::Rejected(String::from_utf8_lossy(&message).into_owned()))
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// Reads a short response. The node may be compromised, so a longer one is truncated.
async fn read_short(body: Incoming) -> Result<Vec<u8>, SessionError> {
    const MAX_RESPONSE_BYTES: usize = 16 << 10;
    let mut chunks = body.into_data_stream();
    let mut whole = Vec::new();
    while let Some(chunk) = chunks.next().await
        && whole.len() < MAX_RESPONSE_BYTES
    {
        whole.extend_from_slice(&chunk?);
    }
    whole.truncate(MAX_RESPONSE_BYTES);
    Ok(whole)
}
