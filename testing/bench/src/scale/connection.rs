//! The connection of a simulated agent to a server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use h2::client::SendRequest;
use parking_lot::Mutex;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::connection::Connection;

/// The status and the body of a response.
pub(super) type Reply = (u16, Vec<u8>);

/// One connection with HTTP/2 and TLS, as in a fleet; or one for each request in progress, as under `icefield dev`.
pub(super) enum AgentConnection {
    Secure { requests: SendRequest<Bytes>, address: String, _driver: JoinSet<()> },
    Plain { address: String, idle: Mutex<Vec<Connection>> },
}

impl AgentConnection {
    /// Connects to the server at `address`. With TLS, node `number` has an address of its own, because a server tells other servers
    /// from the crowd by that.
    pub(super) async fn open(address: &str, number: u32, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Plain { address: address.into(), idle: Mutex::default() }) };
        let socket = TcpSocket::new_v4()?;
        let server = address.parse::<SocketAddr>().map_err(io::Error::other)?;
        socket.bind((address_of(number), 0).into())?;
        let stream = socket.connect(server).await?;
        stream.set_nodelay(true)?;
        stream.set_zero_linger()?;
        let stream = TlsConnector::from(tls).connect(ServerName::from(server.ip()), stream).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(1 << 22).initial_connection_window_size(1 << 22);
        let (requests, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(async { drop(connection.await) });
        Ok(Self::Secure { requests, address: address.into(), _driver: driver })
    }

    /// Sends a request: a POST with a `body`, and otherwise a GET.
    pub(super) async fn ask(
        &self,
        path: &str,
        header: Option<(&str, &str)>,
        body: Option<Vec<u8>>,
    ) -> io::Result<Reply> {
        let method = if body.is_some() { "POST" } else { "GET" };
        match self {
            Self::Secure { requests, address, .. } => {
                let request = http::Request::builder().method(method).uri(format!("https://{address}{path}"));
                let request = header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
                let request = request.header("content-type", "application/json").body(()).map_err(io::Error::other)?;
                exchange(requests.clone(), request, body).await.map_err(io::Error::other)
            }
            Self::Plain { address, idle } => {
                let kept = idle.lock().pop();
                let mut connection = match kept {
                    Some(connection) => connection,
                    None => Connection::open(address.clone()).await?,
                };
                let head = header.map(|(name, value)| format!("{name}: {value}\r\n")).unwrap_or_default();
                let answer = connection.ask(method, path, &head, &body.unwrap_or_default()).await?;
                let reply = (answer.status, answer.body.to_vec());
                idle.lock().push(connection);
                Ok(reply)
            }
        }
    }
}

/// Returns the loopback address of node `number`.
pub(super) fn address_of(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x7f01_0000 + number)
}

async fn exchange(
    requests: SendRequest<Bytes>,
    request: http::Request<()>,
    body: Option<Vec<u8>>,
) -> Result<Reply, h2::Error> {
    let (answer, mut stream) = requests.ready().await?.send_request(request, body.is_none())?;
    if let Some(body) = body {
        stream.send_data(body.into(), true)?;
    }
    let (head, mut chunks) = answer.await?.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = chunks.data().await {
        let chunk = chunk?;
        chunks.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    Ok((head.status.as_u16(), body))
}
