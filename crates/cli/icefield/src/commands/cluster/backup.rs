use std::fs;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::BackupKeyRequest;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_secrets::{RecoveryKey, ServerKey};

use crate::args::ClusterArgs;
use crate::render::size;
use crate::{connect, output};

/// Backs up the cluster state to a file
///
/// `icefield cluster restore` creates a new cluster from it. Secrets and the CA's private key are encrypted, and only the key written to
/// --key-out decrypts them. Store that key separately.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write; it must not exist yet
    file: PathBuf,
    /// The file for the key that decrypts the backup's secrets; it must not exist yet
    #[arg(long, value_name = "FILE")]
    key_out: Option<PathBuf>,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &BackupArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    // Both files are created before the cluster is asked for anything: a backup without its key is worth little.
    let file = NewFile::create(&arguments.file)?;
    let key_file = arguments.key_out.as_ref().map(NewFile::create).transpose()?;
    // The key is fetched before and after the state. If it was changed in between, it may not fit the backup.
    let before = arguments.key_out.as_ref().map(|_| runtime.block_on(key(&client))).transpose()?.flatten();
    let content = runtime.block_on(client.backup())?;
    let after = arguments.key_out.as_ref().map(|_| runtime.block_on(key(&client))).transpose()?.flatten();
    if before.as_ref().map(RecoveryKey::reveal) != after.as_ref().map(RecoveryKey::reveal) {
        return Err(CommandError::new("the encryption key was rotated during the backup; nothing was written")
            .hint("retry the backup"));
    }
    let path = arguments.file.display();
    // The key is written first, so that a full disk never leaves a backup without its key.
    let key_path = match (key_file, after) {
        (Some(file), Some(key)) => Some(file.finish(key.reveal().as_bytes())?),
        _ => None,
    };
    file.finish(&content)?;
    output::line(&format!("saved the cluster state to {path} ({})", size(content.len() as u64)))?;
    match (&arguments.key_out, key_path) {
        (Some(_), Some(path)) => {
            let path = path.display();
            output::line(&format!("saved the decryption key to {path}; store it separately from the backup"))?;
        }
        (Some(_), None) => output::line("the backup contains nothing encrypted, so no key is needed")?,
        (None, _) if !runtime.block_on(has_secrets(&client))? => {}
        (None, _) => output::line(
            "secrets and the CA's private key are encrypted in the backup: `icefield cluster backup --key-out KEY` also saves the \
             decryption key; without it, a restore creates a new CA and every machine must rejoin",
        )?,
    }
    Ok(0)
}

/// Returns true if the cluster has secrets or a certificate authority.
async fn has_secrets(client: &Client) -> Result<bool, CommandError> {
    Ok(!client.ca().await?.authorities.is_empty() || !client.secrets().await?.secrets.is_empty())
}

/// Fetches the cluster's encryption key, if there is one. It is sealed to this process in transit.
async fn key(client: &Client) -> Result<Option<RecoveryKey>, CommandError> {
    let own = ServerKey::generate();
    let response = client.backup_key(&BackupKeyRequest { public: own.public().to_string() }).await?;
    let Some(sealed) = response.sealed else { return Ok(None) };
    let key = RecoveryKey::unseal(&own, &sealed);
    key.map(Some).map_err(|error| CommandError::caused_by("cannot read the encryption key", &error))
}

/// A new private file, deleted on drop unless it was finished.
struct NewFile<'a> {
    path: &'a Path,
    file: File,
    is_finished: bool,
}

impl<'a> NewFile<'a> {
    fn create(path: &'a PathBuf) -> Result<Self, CommandError> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(|error| {
            let failed = CommandError::caused_by(format!("cannot write {}", path.display()), &error);
            match error.kind() {
                ErrorKind::AlreadyExists => failed.hint("existing files are not overwritten; choose another name"),
                _ => failed,
            }
        })?;
        Ok(Self { path, file, is_finished: false })
    }

    /// Writes the content and syncs it to disk.
    fn finish(mut self, content: &[u8]) -> Result<&'a Path, CommandError> {
        let written = self.file.write_all(content).and_then(|()| self.file.sync_all());
        written.map_err(|error| CommandError::caused_by(format!("cannot write {}", self.path.display()), &error))?;
        self.is_finished = true;
        Ok(self.path)
    }
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // An error here would hide the one that ended the command.
            let _ = fs::remove_file(self.path);
        }
    }
}
