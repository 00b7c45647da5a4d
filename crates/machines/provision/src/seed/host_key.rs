use std::io;

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::{Deserialize, Serialize};
use ssh_key::private::{Ed25519Keypair, Ed25519PrivateKey};
use ssh_key::public::Ed25519PublicKey;
use ssh_key::{LineEnding, PrivateKey, PublicKey};

/// An Ed25519 SSH host key, in OpenSSH format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostKey {
    /// The content of `ssh_host_ed25519_key`.
    pub private: String,
    /// The content of `ssh_host_ed25519_key.pub`.
    pub public: String,
}

impl HostKey {
    pub(super) fn generate() -> io::Result<Self> {
        let secret = super::random::<32>()?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&secret).expect("any 32 bytes are a key");
        let public = Ed25519PublicKey::try_from(pair.public_key().as_ref()).expect("a public key has 32 bytes");
        let key = PrivateKey::from(Ed25519Keypair { public, private: Ed25519PrivateKey::from_bytes(&secret) });
        let written = "an Ed25519 key can be written";
        Ok(Self {
            private: key.to_openssh(LineEnding::LF).expect(written).to_string(),
            public: key.public_key().to_openssh().expect(written),
        })
    }
}

impl std::fmt::Debug for HostKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// Parses public keys, one per line; `None` if there are none or any line is invalid, such as part of a private key.
pub fn authorized_keys(text: &str) -> Option<Vec<String>> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys = lines.map(|line| PublicKey::from_openssh(line).is_ok().then(|| line.to_owned()));
    keys.collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_key_is_not_handed_out_as_a_public_one() {
        let key = HostKey::generate().unwrap();
        assert_eq!(authorized_keys(&format!("# mine\n{}\n\n", key.public)), Some(vec![key.public.clone()]));
        assert_eq!((authorized_keys(&key.private), authorized_keys("")), (None, None));
    }
}
