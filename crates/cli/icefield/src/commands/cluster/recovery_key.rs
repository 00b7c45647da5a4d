use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::operations::{ExportRecoveryKey, RotateRecoveryKey};
use icefield_api::{ExportedRecoveryKey, SCHEMA};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_secrets::RecoveryKey;

use super::new_file::NewFile;
use crate::args::ClusterArgs;
use crate::{connect, output};

/// The number of bytes that are read of a key's file.
const MAX_FILE_BYTES: u64 = 1024;

/// Exports the one key that opens all backups of the cluster
///
/// The key changes only with --rotate, so export it once, and keep it outside the cluster and apart from the backups. Whoever has both can read all
/// secrets and volumes. The request is recorded in the audit log.
#[derive(Debug, Args)]
pub(crate) struct RecoveryKeyArgs {
    /// The file to write; it must not exist yet [default: standard output]
    file: Option<PathBuf>,
    /// Replace the key with a new one, which also opens the earlier backups of volumes. The old key opens no later backup
    #[arg(long, requires = "file")]
    rotate: bool,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RecoveryKeyArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    // This comes first, because the request ends the cluster's reminder.
    let file = arguments.file.as_deref().map(NewFile::create).transpose()?;
    if arguments.rotate
        && let Some(file) = file
    {
        return rotate(&client, file);
    }
    let response = connect::runtime()?.block_on(client.call(ExportRecoveryKey, [], &()))?;
    let key = RecoveryKey::parse(response.key.text().unwrap_or_default())
        .map_err(|error| CommandError::caused_by("the server has sent an invalid key", &error))?;
    let Some(file) = file else { return output::print(&key.reveal()).map(|()| 0) };
    let path = file.finish(key.reveal().as_bytes())?.display();
    output::line(&format!("saved the recovery key {} to {path}; keep it outside the cluster", key.id()))?;
    Ok(0)
}

fn rotate(client: &Client, file: NewFile<'_>) -> Result<u8, CommandError> {
    let key = RecoveryKey::generate().map_err(|error| CommandError::caused_by("cannot generate a key", &error))?;
    let path = file.finish(key.reveal().as_bytes())?.display();
    let request = ExportedRecoveryKey { schema: SCHEMA, key: key.reveal().as_bytes().to_vec().into() };
    connect::runtime()?.block_on(client.call(RotateRecoveryKey, [], &request)).map_err(|error| {
        CommandError::from(error)
            .hint(format!("keep {path} until `icefield cluster recovery-key` has shown which key is in use"))
    })?;
    output::line(&format!("the recovery key is now {}, saved to {path}; keep it outside the cluster", key.id()))?;
    output::line("new backups are starting; keep the old key until `icefield backup list` shows them")?;
    Ok(0)
}

/// Reads the file of a recovery key.
pub(crate) fn read(path: &Path) -> Result<RecoveryKey, CommandError> {
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot read the recovery key in {}", path.display()), error)
    };
    let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES)));
    RecoveryKey::parse(&text.map_err(|error| failed(&error))?).map_err(|error| failed(&error))
}
