use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::operations::{GetClusterBackups, RequestClusterBackup};
use icefield_api::{ClusterBackupKind, ClusterBackupStatus};
use icefield_client::Client;
use icefield_command::CommandError;

use super::new_file::NewFile;
use crate::args::ClusterArgs;
use crate::render::size;
use crate::{connect, output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which the cluster may be unreachable while it runs a backup.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Backs up the control plane now
///
/// The backup goes to the target of `cluster(backup = …)`, and holds the state, secrets, git repositories and packages. A file holds only
/// the state and the encrypted secrets. Restoring either needs the key from `icefield cluster recovery-key`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Write this file instead; it must not exist yet
    file: Option<PathBuf>,
    /// Take no backup, but restore the last one as a test
    #[arg(long, conflicts_with = "file")]
    verify: bool,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &BackupArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    match &arguments.file {
        Some(path) => runtime.block_on(save(&client, path))?,
        None if arguments.verify => runtime.block_on(run_on_leader(&client, ClusterBackupKind::Verify))?,
        None => runtime.block_on(run_on_leader(&client, ClusterBackupKind::Backup))?,
    }
    Ok(0)
}

async fn save(client: &Client, path: &Path) -> Result<(), CommandError> {
    let file = NewFile::create(path)?;
    let content = client.backup().await?;
    file.finish(&content)?;
    output::line(&format!("saved the cluster state to {} ({})", path.display(), size(content.len() as u64)))?;
    output::line(
        "restoring its secrets and its CA needs the key from `icefield cluster recovery-key`; store that separately",
    )
}

async fn run_on_leader(client: &Client, kind: ClusterBackupKind) -> Result<(), CommandError> {
    let (noun, outcome) = match kind {
        ClusterBackupKind::Backup => ("backup", "backed up the control plane to"),
        ClusterBackupKind::Verify => ("test restore", "the control plane can be restored from"),
    };
    let request = client.call(RequestClusterBackup, [], &kind).await?;
    output::print_to_stderr(&format!("waiting for the leader's {noun}; Ctrl-C does not stop it\n"));
    let status = wait_until_served(client, kind, &request).await?;
    if let Some(error) = &status.runs(kind).error {
        return Err(CommandError::new(format!("the {noun} of the control plane failed")).cause(error.to_string()));
    }
    if let Some(latest) = status.latest.as_ref().filter(|latest| latest.missing_packages > 0) {
        return Err(CommandError::new(format!(
            "snapshot {:.8} of the control plane is saved, but incomplete",
            latest.id
        ))
        .cause(format!("{} of its packages could not be found on any server", latest.missing_packages))
        .hint("apply or push again to upload what is missing, then run `icefield cluster backup`"));
    }
    let snapshot = status.latest.map(|latest| format!(": snapshot {:.8} ({})", latest.id, size(latest.bytes)));
    output::line(&format!("{outcome} {}{}", status.target, snapshot.unwrap_or_default()))
}

/// Waits for the end of a run that began after `request`.
async fn wait_until_served(
    client: &Client,
    kind: ClusterBackupKind,
    request: &ClusterBackupStatus,
) -> Result<ClusterBackupStatus, CommandError> {
    let mut last_response = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.call(GetClusterBackups, [], &()).await {
            Ok(status) if status.since != request.since => {
                return Err(CommandError::new("the backup target has changed").hint("run the command again"));
            }
            Ok(status) if status.runs(kind).served >= request.runs(kind).requested => return Ok(status),
            Ok(_) => last_response = Instant::now(),
            Err(error) if error.is_transient() && last_response.elapsed() < OUTAGE_TIMEOUT => {}
            Err(error) => return Err(error.into()),
        }
    }
}
