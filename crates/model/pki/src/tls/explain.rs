use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError};

/// Returns the reason in plain words if an error of an HTTP client or of TLS comes from a rejected certificate; `None` otherwise.
///
/// The messages of TLS itself need an expert: "invalid peer certificate: UnknownIssuer".
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(tls) = error.downcast_ref() {
            return describe(tls);
        }
        // The source of an I/O error is not the error inside it, but that error's source. So the inner error is taken first.
        let held = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = match held {
            Some(held) => Some(held),
            None => error.source(),
        };
    }
    None
}

fn describe(error: &rustls::Error) -> Option<String> {
    use CertificateError as Peer;
    let text = match error {
        rustls::Error::InvalidCertificate(peer) => match peer {
            Peer::Other(ours) => return Some(ours.0.to_string()),
            Peer::Expired | Peer::ExpiredContext { .. } => {
                "the peer's certificate has expired; check both clocks, then why it was not renewed"
            }
            Peer::NotValidYet | Peer::NotValidYetContext { .. } => {
                "the peer's certificate is not valid yet; check both clocks"
            }
            Peer::UnknownIssuer | Peer::BadSignature => {
                "the peer's certificate was issued by an unknown certificate authority: either the address belongs to another \
                 cluster, or the CA was replaced and you need a new token to log in or join again"
            }
            Peer::NotValidForName | Peer::NotValidForNameContext { .. } => {
                "the peer belongs to this cluster but is not the expected machine; check the address"
            }
            _ => return None,
        },
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "the peer reports that our certificate has expired; check both clocks, then why it was not renewed"
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the peer does not trust our CA; check that the address belongs to this cluster"
            }
            _ => return None,
        },
        _ => return None,
    };
    Some(text.to_owned())
}
