use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::operations::ExportRecoveryKey;
use icefield_command::CommandError;
use icefield_secrets::RecoveryKey;

use super::new_file::NewFile;
use crate::args::ClusterArgs;
use crate::{connect, output};

/// The number of bytes that are read of a key's file.
const MAX_FILE_BYTES: u64 = 1024;

/// Exports the one key that opens all backups of the cluster
///
/// The key never changes, so export it once, and keep it outside the cluster and apart from the backups. Whoever has both can read all
/// secrets and volumes. The request is recorded in the audit log.
#[derive(Debug, Args)]
pub(crate) struct RecoveryKeyArgs {
    /// The file to write; it must not exist yet [default: standard output]
    file: Option<PathBuf>,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RecoveryKeyArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    // This comes first, because the request ends the cluster's reminder.
    let file = arguments.file.as_deref().map(NewFile::create).transpose()?;
    let response = connect::runtime()?.block_on(client.call(ExportRecoveryKey, [], &()))?;
    let key = RecoveryKey::parse(response.key.text().unwrap_or_default())
        .map_err(|error| CommandError::caused_by("the server has sent an invalid key", &error))?;
    let Some(file) = file else { return output::print(&key.reveal()).map(|()| 0) };
    let path = file.finish(key.reveal().as_bytes())?.display();
    output::line(&format!("saved the recovery key {} to {path}; keep it outside the cluster", key.id()))?;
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
