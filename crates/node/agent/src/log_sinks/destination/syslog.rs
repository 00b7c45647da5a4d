use std::fmt::Write as _;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use icefield_pki::rustls::ClientConfig;
use icefield_pki::rustls::pki_types::ServerName;
use icefield_spec::{Name, SyslogProtocol};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{Failure, Network, root_cause};
use crate::log_sinks::line::LogLine;
use crate::probe::verified;

/// A syslog server.
#[derive(Debug)]
pub(in crate::log_sinks) struct SyslogSink {
    pub(super) address: String,
    pub(super) protocol: SyslogProtocol,
    pub(super) network: Network,
    pub(super) node: Name,
    pub(super) authorities: PathBuf,
}

impl SyslogSink {
    /// The maximum line length in bytes. Many servers accept messages of 8 KiB.
    pub(super) const MAX_LINE_LENGTH: usize = 7 << 10;
    /// The timeout for a connection, including all of its messages.
    const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
    /// The time to wait for an ICMP port unreachable error after sending over UDP.
    const ICMP_WAIT: Duration = Duration::from_millis(100);

    pub(super) async fn send(&self, lines: &[LogLine]) -> Result<(), Failure> {
        let failed = |error: &dyn std::error::Error| Failure::new(format!("{}: {}", self.address, root_cause(error)));
        let sent = async {
            match self.protocol {
                SyslogProtocol::Udp => self.send_datagrams(lines).await.map_err(|error| failed(&error)),
                SyslogProtocol::Tcp => {
                    let stream = self
                        .network
                        .run(TcpStream::connect(self.address.clone()))
                        .await
                        .map_err(|error| failed(&error))?;
                    self.send_stream(stream, lines).await.map_err(|error| failed(&error))
                }
                SyslogProtocol::Tls => {
                    let stream = self
                        .network
                        .run(TcpStream::connect(self.address.clone()))
                        .await
                        .map_err(|error| failed(&error))?;
                    let stream = self.connect_tls(stream).await?;
                    self.send_stream(stream, lines).await.map_err(|error| failed(&error))
                }
            }
        };
        let late = || Failure::new(format!("sending to {} timed out", self.address));
        timeout(Self::CONNECTION_TIMEOUT, sent).await.unwrap_or_else(|_| Err(late()))
    }

    /// Sends lines over a new connection. Syslog has no acknowledgements, but a server that closes after the sender's shutdown has read
    /// everything.
    async fn send_stream(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, lines: &[LogLine]) -> io::Result<()> {
        let mut text = String::new();
        for line in lines {
            let message = self.message(line);
            // Writing to a string cannot fail.
            let _ = write!(text, "{} {message}", message.len());
        }
        stream.write_all(text.as_bytes()).await?;
        stream.shutdown().await?;
        let mut ignored = [0; 1024];
        loop {
            match stream.read(&mut ignored).await {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                // Few servers send a TLS `close_notify`.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Performs the TLS handshake.
    async fn connect_tls(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, Failure> {
        let failed = |error: String| Failure::new(format!("{}: {error}", self.address));
        let mut config = ClientConfig::clone(&*verified(&self.authorities).map_err(|error| failed(error.to_string()))?);
        config.alpn_protocols.clear();
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| failed(error.to_string()))?;
        let secured = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        secured.map_err(|error| failed(error.to_string()))
    }

    async fn send_datagrams(&self, lines: &[LogLine]) -> io::Result<()> {
        let address = tokio::net::lookup_host(&self.address).await?.next();
        let address = address.ok_or_else(|| io::Error::other("the host name does not resolve"))?;
        let own = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.network.run(UdpSocket::bind(own)).await?;
        socket.connect(address).await?;
        for line in lines {
            socket.send(self.message(line).as_bytes()).await?;
        }
        sleep(Self::ICMP_WAIT).await;
        socket.take_error()?.map_or(Ok(()), Err)
    }

    /// Formats a line as an RFC 5424 message: facility "user", severity "informational".
    fn message(&self, line: &LogLine) -> String {
        const MAX_NAME_LENGTH: usize = 48;
        let time =
            jiff::Timestamp::from_microsecond(i64::try_from(line.nanos / 1_000).unwrap_or(0)).unwrap_or_default();
        let service = line.replica.service.name();
        let service = &service[..service.len().min(MAX_NAME_LENGTH)];
        format!("<14>1 {time} {} {service} {} - - {}", self.node, line.replica, line.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_fields_of_the_standard() {
        let sink = SyslogSink {
            network: Network::Agent,
            address: String::new(),
            protocol: SyslogProtocol::Tcp,
            node: Name::new("n1").unwrap(),
            authorities: PathBuf::new(),
        };
        let line = |nanos| LogLine { replica: "bank/web/3".parse().unwrap(), nanos, text: "GET / 200".into() };
        let message = sink.message(&line(1_798_113_600_123_456_789));
        assert_eq!(message, "<14>1 2026-12-24T12:00:00.123456Z n1 web bank/web/3 - - GET / 200");
        assert!(sink.message(&line(u64::MAX)).starts_with("<14>1 "));
    }
}
