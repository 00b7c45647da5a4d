//! Reading and writing of certificates as PEM text.

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::PkiError;

/// The maximum PEM input size in bytes. It exceeds any valid chain or bundle, and bounds the cost of hostile input.
const MAX_LEN: usize = 64 * 1024;

/// Reads all certificates in `text`. There must be at least one.
pub(crate) fn read(what: &'static str, text: &str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    if text.len() > MAX_LEN {
        return Err(PkiError::unreadable(what, "the PEM input is longer than 64 KiB"));
    }
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|error| PkiError::unreadable(what, error))?;
    if all.is_empty() {
        return Err(PkiError::unreadable(what, "no CERTIFICATE block found"));
    }
    Ok(all)
}

/// Returns the certificates as PEM text, one after the other.
pub(crate) fn write<'a>(all: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> String {
    all.into_iter().map(|one| encode("CERTIFICATE", one)).collect()
}

/// Returns one block of PEM text.
pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
