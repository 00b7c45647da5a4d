use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use x509_parser::certificate::X509Certificate;

/// A pin, which identifies a key pair: the SHA-256 hash of its public key as certificates contain it (the pin of RFC
/// 7469, section 2.4), written in base64.
///
/// Every certificate for the same key has the same pin, whoever issued it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyPin([u8; 32]);

/// An error from parsing a [`KeyPin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key pin: must be a base64-encoded SHA-256 hash")]
pub struct InvalidKeyPin;

impl KeyPin {
    /// Returns the pin of the key that a certificate was issued for.
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        let hash = digest(&SHA256, certificate.public_key().raw);
        Self(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for KeyPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl fmt::Debug for KeyPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for KeyPin {
    type Err = InvalidKeyPin;

    fn from_str(text: &str) -> Result<Self, InvalidKeyPin> {
        // 32 bytes are 44 characters; a longer text need not be decoded.
        let bytes = if text.len() == 44 { BASE64.decode(text.as_bytes()).ok() } else { None };
        bytes.and_then(|bytes| bytes.try_into().ok()).map(Self).ok_or(InvalidKeyPin)
    }
}

impl Serialize for KeyPin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for KeyPin {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_hash_is_read(bytes in any::<[u8; 32]>(), junk in ".{0,60}") {
            let pin = KeyPin(bytes);
            prop_assert_eq!(pin.to_string().parse(), Ok(pin));
            if let Ok(read) = junk.parse::<KeyPin>() {
                prop_assert_eq!(read.to_string(), junk);
            }
        }
    }
}
