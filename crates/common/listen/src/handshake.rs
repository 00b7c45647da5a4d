use std::sync::Arc;

use icefield_pki::Chain;
use icefield_pki::rustls::ServerConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The first byte of every TLS connection.
const HANDSHAKE: u8 = 22;

/// The response to a client that uses plain HTTP.
const PLAIN: &str = r#"{"code":"invalid","message":"this server requires TLS; use https:// in its URL"}"#;

/// The transport security of a listener.
#[derive(Clone)]
pub enum Security {
    /// Connections are not secured.
    Plain,
    /// Connections use TLS with the configuration that the function returns at that time. With `None`, they are closed.
    Rotating(Arc<dyn Fn() -> Option<Arc<ServerConfig>> + Send + Sync>),
    /// Connections use TLS with a fixed certificate.
    Certificate(Arc<ServerConfig>),
}

/// A connection after its handshake.
pub(crate) struct TlsConnection {
    pub(crate) stream: TlsStream<TcpStream>,
    /// The certificates of the client, if it has any.
    pub(crate) chain: Option<Chain>,
    /// True if the client speaks HTTP/2.
    pub(crate) http2: bool,
}

impl Security {
    /// Returns the TLS configuration for the next connection. It is created each time, because certificates are
    /// renewed. Returns `None` without TLS, or if there is no certificate.
    fn config(&self, http2: bool) -> Option<Arc<ServerConfig>> {
        let config = match self {
            Self::Plain => None,
            Self::Rotating(current) => current(),
            Self::Certificate(config) => Some(Arc::clone(config)),
        }?;
        if http2 {
            return Some(config);
        }
        let mut config = ServerConfig::clone(&config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Some(Arc::new(config))
    }
}

/// Performs the TLS handshake. Returns `None` if it fails; the client learns the reason from TLS.
pub(crate) async fn secure(mut stream: TcpStream, security: &Security, http2: bool) -> Option<TlsConnection> {
    let mut first = [0];
    match stream.peek(&mut first).await {
        Ok(1) if first[0] == HANDSHAKE => {}
        Ok(1) => {
            let response = format!(
                "HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{PLAIN}",
                PLAIN.len()
            );
            if let Err(error) = stream.write_all(response.as_bytes()).await {
                tracing::debug!(%error, "a plaintext client disconnected before the error response was sent");
            }
            return None;
        }
        _ => return None,
    }
    let stream = match TlsAcceptor::from(security.config(http2)?).accept(stream).await {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(%error, "TLS handshake failed");
            return None;
        }
    };
    let (_, session) = stream.get_ref();
    let http2 = session.alpn_protocol() == Some(b"h2");
    let chain = match session.peer_certificates().map(Chain::of_peer).transpose() {
        Ok(chain) => chain,
        Err(error) => {
            tracing::debug!(%error, "client certificate has no node or server identity");
            return None;
        }
    };
    Some(TlsConnection { stream, chain, http2 })
}
