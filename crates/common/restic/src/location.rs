//! The address of a repository, and the credentials of its target.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use icefield_api::SecretValue;
use icefield_spec::{BackupTarget, SecretName};

use crate::{ResticError, ResticErrorKind};

/// The address of a repository, and the credentials of its target.
#[derive(Debug, Clone)]
pub struct Location {
    /// The value of `RESTIC_REPOSITORY`, which may contain a password.
    pub(crate) url: SecretValue,
    pub(crate) backend: Backend,
}

#[derive(Debug, Clone)]
pub(crate) enum Backend {
    Directory(PathBuf),
    S3 { access_key: SecretValue, secret_key: SecretValue, region: Option<String> },
    Sftp(SshLogin),
    Rest,
    Inherited,
}

#[derive(Debug, Clone)]
pub(crate) struct SshLogin {
    pub(crate) user: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) private_key: SecretValue,
    pub(crate) host_key: String,
}

/// Returns the argument of `restic --repo` for the repository `id`; `None` if the target is a node.
pub fn repository_url(target: &BackupTarget, id: &str) -> Option<String> {
    let base = match target {
        BackupTarget::Node { .. } => return None,
        BackupTarget::S3 { url, .. } => format!("s3:{url}"),
        BackupTarget::Sftp { user, host, port, path, .. } if host.contains(':') => {
            format!("sftp://{user}@[{host}]:{port}/{path}")
        }
        BackupTarget::Sftp { user, host, port, path, .. } => format!("sftp://{user}@{host}:{port}/{path}"),
        BackupTarget::Directory { path } => path.clone(),
    };
    Some(format!("{}/{id}", base.strip_suffix('/').unwrap_or(&base)))
}

impl Location {
    /// Locates the repository `id` in a target. `secrets` has the values of the secrets that the target names.
    ///
    /// # Errors
    /// A secret is missing or empty, or the target is a node.
    pub fn of(
        target: &BackupTarget,
        id: &str,
        secrets: &BTreeMap<SecretName, SecretValue>,
    ) -> Result<Self, ResticError> {
        // With empty keys, restic would use the cloud machine's own credentials.
        let secret = |name: &SecretName| match secrets.get(name).and_then(SecretValue::text).map(str::trim) {
            None | Some("") => {
                Err(ResticError::new(ResticErrorKind::Denied, format!("the secret {name} is missing, empty or binary")))
            }
            Some(text) => Ok(SecretValue::from(text.as_bytes().to_vec())),
        };
        let url = repository_url(target, id)
            .ok_or_else(|| ResticError::other("open a repository on a node", "only agents can reach it"))?;
        let backend = match target.clone() {
            BackupTarget::Node { .. } => Backend::Rest,
            BackupTarget::Directory { .. } => Backend::Directory(PathBuf::from(&url)),
            BackupTarget::S3 { access_key, secret_key, region, .. } => {
                Backend::S3 { access_key: secret(&access_key)?, secret_key: secret(&secret_key)?, region }
            }
            BackupTarget::Sftp { user, host, port, private_key, host_key, .. } => {
                Backend::Sftp(SshLogin { user, host, port, private_key: secret(&private_key)?, host_key })
            }
        };
        Ok(Self { url: url.into_bytes().into(), backend })
    }

    /// Locates a repository on a REST server: `rest:http://user:password@host/`.
    pub(crate) fn rest(url: &str) -> Self {
        Self { url: url.as_bytes().to_vec().into(), backend: Backend::Rest }
    }

    /// Locates a repository by any URL that restic accepts. Credentials come from this process's environment and SSH configuration.
    pub fn inherited(url: &str) -> Self {
        Self { url: url.as_bytes().to_vec().into(), backend: Backend::Inherited }
    }

    /// Removes credentials from a message. Some S3 stores quote the key that they reject; restic itself masks passwords in URLs.
    pub(crate) fn redact(&self, message: String) -> String {
        let Backend::S3 { access_key, secret_key, .. } = &self.backend else { return message };
        [secret_key, access_key]
            .into_iter()
            .filter_map(SecretValue::text)
            .fold(message, |text, key| text.replace(key, "***"))
    }
}

impl SshLogin {
    /// Writes the keys and an SSH configuration into `directory`, and returns the command that starts an SFTP session with them.
    pub(crate) fn configure(&self, ssh: &Path, directory: &Path) -> io::Result<String> {
        let Self { user, host, port, private_key, host_key } = self;
        let path = directory.display();
        let config = format!(
            "HostName {host}\nPort {port}\nUser {user}\nBatchMode yes\nLogLevel ERROR\n\
             IdentityFile \"{path}/key\"\nIdentitiesOnly yes\nPreferredAuthentications publickey\n\
             HostKeyAlias target\nUserKnownHostsFile \"{path}/known_hosts\"\nGlobalKnownHostsFile /dev/null\n\
             StrictHostKeyChecking yes\nCheckHostIP no\nConnectTimeout 20\nServerAliveInterval 20\n"
        );
        icefield_fs::write_private(&directory.join("key"), &[private_key.reveal(), b"\n"].concat())?;
        icefield_fs::write_private(&directory.join("known_hosts"), format!("target {host_key}\n").as_bytes())?;
        icefield_fs::write_private(&directory.join("config"), config.as_bytes())?;
        Ok(format!("'{}' -F '{path}/config' -s target sftp", ssh.display()))
    }
}
