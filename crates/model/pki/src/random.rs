use std::io;

use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::PkiError;

/// Returns bytes from the operating system's secure random number generator.
///
/// # Errors
/// The generator fails.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other(PkiError::NoRandomness))?;
    Ok(bytes)
}

/// Returns 128 random bits as 32 hexadecimal digits, for a secret or a unique ID.
///
/// # Errors
/// Those of [`random_bytes`].
pub fn random_hex() -> io::Result<String> {
    Ok(HEXLOWER.encode(&random_bytes::<16>()?))
}
