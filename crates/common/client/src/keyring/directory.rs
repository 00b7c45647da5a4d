use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use icefield_fs::write_private;
use icefield_pki::{Bundle, Credential, PeerPolicy, PkiError, TokenId};
use serde::de::DeserializeOwned;

use super::KeyringContent;

/// The directory in which a machine stores its identity: `identity.pem`, its certificate and private key, which only its
/// owner can read; `bundle.pem`, the trusted CAs; `revoked.json`, the revoked certificates; and `servers.json`,
/// the cluster's servers.
#[derive(Debug, Clone)]
pub struct IdentityDirectory {
    pub(super) path: PathBuf,
}

/// The reason why an identity cannot be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read or written.
    #[error("cannot access {path}: {source}")]
    Io {
        /// The path of the identity file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file has unexpected content.
    #[error(
        "cannot load {path}: {source}; move it aside and join again with a new token (`icefield auth join-token create`)"
    )]
    Corrupt {
        /// The path of the identity file.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: PkiError,
    },
}

impl IdentityDirectory {
    /// Uses the identity in the directory `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the path of the file with the certificate and the private key.
    pub fn identity(&self) -> PathBuf {
        self.path.join("identity.pem")
    }

    /// Returns the path of the file with the key and the request of a machine that is joining.
    pub(super) fn joining(&self) -> PathBuf {
        self.path.join("joining.pem")
    }

    /// Deletes the key and CSR of a pending join, so that the next attempt generates new ones.
    ///
    /// # Errors
    /// They cannot be deleted.
    pub fn forget_request(&self) -> Result<(), IdentityError> {
        match fs::remove_file(self.joining()) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(IdentityError::Io { path: self.joining(), source })
            }
            _ => Ok(()),
        }
    }

    /// Returns the path of the file with the ID of the token that the machine joined with.
    fn joined(&self) -> PathBuf {
        self.path.join("joined-with")
    }

    /// Returns true if the identity was issued for this token. Another token means that the machine is to join again.
    pub fn was_issued_for(&self, token: TokenId) -> bool {
        read(&self.joined()).is_ok_and(|text| text.is_some_and(|text| text.trim().parse() == Ok(token)))
    }

    /// Records the ID of the token that the identity was issued for.
    pub(super) fn record_token(&self, token: TokenId) -> Result<(), IdentityError> {
        let path = self.joined();
        write_private(&path, format!("{token}\n").as_bytes()).map_err(|source| IdentityError::Io { path, source })
    }

    fn bundle(&self) -> PathBuf {
        self.path.join("bundle.pem")
    }

    fn revoked(&self) -> PathBuf {
        self.path.join("revoked.json")
    }

    fn servers(&self) -> PathBuf {
        self.path.join("servers.json")
    }

    /// Reads a list that the cluster sends again at the first contact. So a corrupt file is ignored and does not keep the machine from
    /// starting.
    fn load_list<T: DeserializeOwned + Default>(path: &Path) -> Result<T, IdentityError> {
        let Some(text) = read(path)? else { return Ok(T::default()) };
        Ok(serde_json::from_str(&text).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring corrupt file {}; the list will be fetched from the cluster again", path.display());
            T::default()
        }))
    }

    /// Reads the stored identity; `None` if there is none yet.
    ///
    /// # Errors
    /// A file cannot be read, or is corrupt.
    pub fn load(&self) -> Result<Option<KeyringContent>, IdentityError> {
        let identity = self.identity();
        let bundle = self.bundle();
        let Some(text) = read(&identity)? else { return Ok(None) };
        let damaged = |path: &Path| {
            let path = path.to_owned();
            move |source| IdentityError::Corrupt { path, source }
        };
        let credential = Credential::from_pem(&text).map_err(damaged(&identity))?;
        let trusted = read(&bundle)?.unwrap_or_default();
        let trusted = Bundle::from_pem(&trusted).map_err(damaged(&bundle))?;
        let policy = PeerPolicy { revoked: Self::load_list(&self.revoked())?, ..PeerPolicy::default() };
        let servers = Self::load_list(&self.servers())?;
        Ok(Some(KeyringContent { bundle: trusted, credential: Some(credential), policy, servers }))
    }

    /// Stores the identity. After a crash, each file has either its old or its new content.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, content: &KeyringContent) -> Result<(), IdentityError> {
        let write = |path: PathBuf, text: &str| {
            write_private(&path, text.as_bytes()).map_err(|source| IdentityError::Io { path, source })
        };
        fs::create_dir_all(&self.path).map_err(|source| IdentityError::Io { path: self.path.clone(), source })?;
        // The bundle is written first, so that an identity never exists without trusted CAs.
        write(self.bundle(), &content.bundle.to_pem())?;
        let json = |path: PathBuf, text: serde_json::Result<String>| match text {
            Ok(text) => write(path, &text),
            Err(error) => Err(IdentityError::Io { path, source: error.into() }),
        };
        json(self.revoked(), serde_json::to_string(&content.policy.revoked))?;
        if !content.servers.is_empty() {
            json(self.servers(), serde_json::to_string(&content.servers))?;
        }
        match &content.credential {
            Some(credential) => write(self.identity(), &credential.to_pem()),
            None => Ok(()),
        }
    }
}

fn read(path: &Path) -> Result<Option<String>, IdentityError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::Io { path: path.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use std::time::Duration;

    use icefield_api::KnownServer;
    use icefield_pki::{CertificateAuthority, Identity, KeyPair};
    use icefield_spec::{Name, Timestamp};

    use super::*;

    #[test]
    fn only_its_owner_can_read_an_identity() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = IdentityDirectory::new(data_dir.path().join("new"));
        assert!(directory.load().unwrap().is_none());
        let name = |text| Name::new(text).unwrap();
        let authority = CertificateAuthority::create(&name("shop"), Timestamp::from_millis(1_800_000_000_000)).unwrap();
        let key = KeyPair::generate().unwrap();
        let identity = Identity::Node(name("n1"));
        let validity = Duration::from_secs(3600);
        let chain = authority
            .issue(&key.request().unwrap(), &identity, validity, Timestamp::from_millis(1_800_000_000_000))
            .unwrap();
        let mut content = KeyringContent::new((&authority).into(), Some(Credential::new(chain, key).unwrap()));
        content.policy.revoked.revoke(Identity::Server(name("s1")), Timestamp::from_millis(5));
        content.servers = vec![KnownServer { name: "s2".into(), url: "https://10.0.0.2:7700".into(), key: None }];
        directory.save(&content).unwrap();
        directory.save(&content).unwrap();
        let mode = fs::metadata(directory.identity()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let read = directory.load().unwrap().unwrap();
        assert_eq!((&read.bundle, &read.policy, &read.servers), (&content.bundle, &content.policy, &content.servers));
        assert_eq!(read.credential.unwrap().identity(), &identity);
        fs::write(directory.revoked(), "junk").unwrap();
        fs::write(directory.servers(), "[{}]").unwrap();
        let read = directory.load().unwrap().unwrap();
        assert!(read.policy.revoked.is_empty() && read.servers.is_empty());
        fs::write(directory.identity(), "junk").unwrap();
        let error = directory.load().unwrap_err().to_string();
        assert!(error.contains("identity.pem") && error.contains("join again"), "{error}");
    }
}
