use std::fmt;

use icefield_api::SecretValue;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{PublicKey, SealedClusterKey, ServerKey, VaultError, decode, encode, random};

/// The ID of a key. It reveals nothing about the key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyId(pub String);

/// The key encryption key (KEK), which wraps the data keys of all secrets.
#[derive(Clone)]
pub struct ClusterKey {
    id: KeyId,
    bytes: Zeroizing<[u8; ClusterKey::LENGTH]>,
}

/// The value of one version of a secret, sealed with ChaCha20-Poly1305, in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sealed {
    /// The ID of the cluster key that wraps the data key.
    pub key: KeyId,
    /// The data key: a nonce, followed by the wrapped key.
    pub data_key: String,
    /// The sealed value.
    pub value: String,
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.id)
    }
}

impl ClusterKey {
    const LENGTH: usize = 32;

    pub(super) const fn new(id: KeyId, bytes: Zeroizing<[u8; Self::LENGTH]>) -> Self {
        Self { id, bytes }
    }

    /// Generates a new key.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn generate() -> Result<Self, VaultError> {
        let id = random::<8>()?;
        let id = KeyId(id.iter().map(|byte| format!("{byte:02x}")).collect());
        Ok(Self { id, bytes: random()? })
    }

    /// Returns the key's ID.
    pub fn id(&self) -> &KeyId {
        &self.id
    }

    /// Returns the key with its ID. It is never shown or sent unsealed.
    pub(super) fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}.{}", self.id, encode(&*self.bytes)))
    }

    pub(super) fn from_text(text: &str) -> Result<Self, VaultError> {
        let (id, bytes) = text.split_once('.').ok_or(VaultError::Corrupt)?;
        let bytes: [u8; Self::LENGTH] = decode(bytes)?.as_slice().try_into().map_err(|_| VaultError::Corrupt)?;
        Ok(Self { id: KeyId(id.to_owned()), bytes: Zeroizing::new(bytes) })
    }

    /// Seals the cluster key for the owner of the private key that belongs to `public`.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn grant(&self, public: &PublicKey) -> Result<SealedClusterKey, VaultError> {
        public.seal(self.to_text().as_bytes())
    }

    /// Decrypts the cluster key that was granted to `server`.
    ///
    /// # Errors
    /// It was granted to another server, or is corrupt.
    pub fn granted(server: &ServerKey, granted: &SealedClusterKey) -> Result<Self, VaultError> {
        let text = server.open(granted)?;
        Self::from_text(std::str::from_utf8(&text).map_err(|_| VaultError::Corrupt)?)
    }

    /// Encrypts a value. `of` names its owner and is bound as associated data, so decryption needs the same name.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn seal(&self, of: &str, value: &SecretValue) -> Result<Sealed, VaultError> {
        let data_key = random::<{ Self::LENGTH }>()?;
        // The data key is used only once, so the nonce may be constant.
        let sealed = seal(&*data_key, [0; NONCE_LEN], of, value.reveal())?;
        Ok(Sealed { key: self.id.clone(), data_key: self.wrap(of, &*data_key)?, value: encode(&sealed) })
    }

    /// Decrypts a value that was sealed under the name `of`.
    ///
    /// # Errors
    /// It was sealed with another key or under another name, or is corrupt.
    pub fn open(&self, of: &str, sealed: &Sealed) -> Result<SecretValue, VaultError> {
        let data_key = self.unwrap(of, &sealed.data_key)?;
        let value = decode(&sealed.value)?;
        Ok(open(&data_key, [0; NONCE_LEN], of, value.to_vec())?.to_vec().into())
    }

    /// Returns the same sealed value with its data key wrapped with `next` instead.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn rewrap(&self, of: &str, sealed: &Sealed, next: &Self) -> Result<Sealed, VaultError> {
        let data_key = self.unwrap(of, &sealed.data_key)?;
        Ok(Sealed { key: next.id.clone(), data_key: next.wrap(of, &data_key)?, value: sealed.value.clone() })
    }

    /// Returns a salt for hashes of requests with secrets. Without the cluster key nobody can guess the secrets from such a hash.
    pub fn salt(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("icefield 2026 fingerprints of requests with secrets", &*self.bytes))
    }

    pub(super) fn wrap(&self, of: &str, data_key: &[u8]) -> Result<String, VaultError> {
        let nonce = *random::<NONCE_LEN>()?;
        let wrapped = seal(&*self.bytes, nonce, of, data_key)?;
        Ok(encode(&[&nonce[..], &wrapped].concat()))
    }

    pub(super) fn unwrap(&self, of: &str, wrapped: &str) -> Result<Zeroizing<Vec<u8>>, VaultError> {
        let whole = decode(wrapped)?;
        let (nonce, wrapped) = whole.split_first_chunk::<NONCE_LEN>().ok_or(VaultError::Corrupt)?;
        open(&*self.bytes, *nonce, of, wrapped.to_vec())
    }
}

fn seal(key: &[u8], nonce: [u8; NONCE_LEN], of: &str, content: &[u8]) -> Result<Vec<u8>, VaultError> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| VaultError::Corrupt)?;
    // Encryption is in place, so that no copy of the plain text stays in memory.
    let mut sealed = Vec::with_capacity(content.len() + CHACHA20_POLY1305.tag_len());
    sealed.extend_from_slice(content);
    let nonce = Nonce::assume_unique_for_key(nonce);
    let done = LessSafeKey::new(key).seal_in_place_append_tag(nonce, Aad::from(of.as_bytes()), &mut sealed);
    done.map(|()| sealed).map_err(|_| VaultError::Corrupt)
}

fn open(key: &[u8], nonce: [u8; NONCE_LEN], of: &str, sealed: Vec<u8>) -> Result<Zeroizing<Vec<u8>>, VaultError> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| VaultError::Corrupt)?;
    let mut content = Zeroizing::new(sealed);
    let nonce = Nonce::assume_unique_for_key(nonce);
    let opened = LessSafeKey::new(key).open_in_place(nonce, Aad::from(of.as_bytes()), &mut content);
    let length = opened.map_err(|_| VaultError::DecryptionFailed)?.len();
    content.truncate(length);
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> SecretValue {
        text.as_bytes().to_vec().into()
    }

    #[test]
    fn a_value_opens_with_its_key_and_as_what_it_is_alone() {
        let key = ClusterKey::generate().unwrap();
        let other = ClusterKey::generate().unwrap();
        let sealed = key.seal("shop/db", &value("hunter2")).unwrap();
        assert_eq!(key.open("shop/db", &sealed).unwrap(), value("hunter2"));
        assert_eq!(other.open("shop/db", &sealed), Err(VaultError::DecryptionFailed));
        assert_eq!(key.open("bank/db", &sealed), Err(VaultError::DecryptionFailed));
        assert_ne!(key.seal("shop/db", &value("hunter2")).unwrap().value, sealed.value, "the same value differs");
        let written = serde_json::to_string(&sealed).unwrap();
        assert!(!written.contains("hunter2") && !written.contains(&encode(b"hunter2")));
    }

    #[test]
    fn what_was_changed_is_refused_and_junk_is_no_panic() {
        let key = ClusterKey::generate().unwrap();
        let sealed = key.seal("db", &value("hunter2")).unwrap();
        for at in 0..sealed.value.len() {
            let mut changed = sealed.clone().value.into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = Sealed { value: String::from_utf8(changed).unwrap(), ..sealed.clone() };
            assert!(key.open("db", &changed).is_err(), "{at}");
        }
        for junk in ["", "AAAA", "not base64", "AAAAAAAAAAAAAAAAAAAA"] {
            assert!(key.open("db", &Sealed { data_key: junk.into(), ..sealed.clone() }).is_err());
            assert!(key.open("db", &Sealed { value: junk.into(), ..sealed.clone() }).is_err());
            assert!(ClusterKey::from_text(junk).is_err());
        }
    }

    #[test]
    fn another_cluster_key_takes_over() {
        let key = ClusterKey::generate().unwrap();
        let next = ClusterKey::generate().unwrap();
        let sealed = key.seal("db", &value("hunter2")).unwrap();
        let rewrapped = key.rewrap("db", &sealed, &next).unwrap();
        assert_eq!(next.open("db", &rewrapped).unwrap(), value("hunter2"));
        assert_eq!(key.open("db", &rewrapped), Err(VaultError::DecryptionFailed));
    }

    #[test]
    fn the_key_is_granted_to_one_server() {
        let one = ServerKey::generate();
        let other = ServerKey::generate();
        let key = ClusterKey::generate().unwrap();
        let granted = key.grant(&one.public()).unwrap();
        let again = ClusterKey::granted(&one, &granted).unwrap();
        let sealed = key.seal("db", &value("hunter2")).unwrap();
        assert_eq!((again.id(), again.open("db", &sealed).unwrap()), (key.id(), value("hunter2")));
        assert!(ClusterKey::granted(&other, &granted).is_err());
        assert!(!format!("{key:?} {granted:?} {one:?}").contains(&encode(&*key.bytes)));
    }
}
