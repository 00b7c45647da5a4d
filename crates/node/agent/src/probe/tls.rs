//! TLS for health checks.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use icefield_pki::public_config;
use icefield_pki::rustls::ClientConfig;
use icefield_pki::rustls::pki_types::ServerName;
use icefield_pki::unverified_config;
use icefield_spec::CheckTls;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::CheckFailure;

/// The cached config for verified connections, with the mtime of its CA bundle.
static VERIFIED: Mutex<Option<(SystemTime, Arc<ClientConfig>)>> = Mutex::new(None);

/// Performs a TLS handshake with `host`, which may include a port. `authorities` is the node's CA bundle in PEM format, and `protocol` the
/// only ALPN protocol offered.
pub(super) async fn connect_tls(
    stream: TcpStream,
    tls: CheckTls,
    host: &str,
    authorities: &Path,
    protocol: &str,
) -> Result<TlsStream<TcpStream>, CheckFailure> {
    let mut config = match tls {
        CheckTls::Verified => ClientConfig::clone(&*verified(authorities)?),
        CheckTls::Unverified => unverified_config(),
    };
    config.alpn_protocols = vec![protocol.into()];
    let name = ServerName::try_from(without_port(host).to_owned())
        .map_err(|_| CheckFailure::Tls(format!("invalid host name {host:?}")))?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| CheckFailure::Tls(error.to_string()))
}

/// Returns a config that trusts the given CA bundle. It is rebuilt when the file changes.
pub(crate) fn verified(authorities: &Path) -> Result<Arc<ClientConfig>, CheckFailure> {
    let failed = |error: String| {
        CheckFailure::Tls(format!("cannot load CA certificates from {}: {error}", authorities.display()))
    };
    let changed =
        std::fs::metadata(authorities).and_then(|file| file.modified()).map_err(|error| failed(error.to_string()))?;
    let mut kept = VERIFIED.lock();
    if let Some((time, config)) = &*kept
        && *time == changed
    {
        return Ok(Arc::clone(config));
    }
    let text = std::fs::read_to_string(authorities).map_err(|error| failed(error.to_string()))?;
    let config = Arc::new(public_config(&text).map_err(|error| failed(error.to_string()))?);
    *kept = Some((changed, Arc::clone(&config)));
    Ok(config)
}

/// Returns a host without its port and without the brackets of an IPv6 address.
fn without_port(host: &str) -> &str {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    match host.rsplit_once(':') {
        Some((name, _)) if !name.contains(':') => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_for_a_host_and_not_for_a_port() {
        for (host, name) in [
            ("a.b", "a.b"),
            ("a.b:443", "a.b"),
            ("10.0.0.1:1", "10.0.0.1"),
            ("[::1]:1", "::1"),
            ("[::1]", "::1"),
            ("::1", "::1"),
        ] {
            assert_eq!(without_port(host), name);
        }
    }
}
