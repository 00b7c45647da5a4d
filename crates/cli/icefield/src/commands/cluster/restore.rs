use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use icefield_cluster::state::ago;
use icefield_command::CommandError;
use icefield_raft::{DirectoryDisk, Disk, Member};
use icefield_secrets::RecoveryKey;
use icefield_server::{ClusterBackupError, DownloadedBackup, RestoreSecrets, download_backup};

use super::recovery_key;
use crate::{connect, output};

/// Creates a new cluster from a backup
///
/// Creates the first server's data directory. Then start the server with the same --name, --listen and --data, and join others to it.
/// Changes made after the backup are lost. Stop all servers of the old cluster first, or agents would obey both (split brain).
/// On new machines, use `icefield install --new-cluster --restore` instead.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A file from `icefield cluster backup`, or a backup target: `s3:https://HOST/BUCKET/PREFIX`, `sftp:USER@HOST:PATH` or a directory.
    /// Credentials come from the environment, as for restic
    backup: String,
    /// The snapshot in the target [default: the newest]
    #[arg(long, value_name = "ID")]
    snapshot: Option<String>,
    /// The server's name
    #[arg(long)]
    name: String,
    /// The address and port that the server will listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
    /// The server's data directory; must be empty
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The file from `icefield cluster recovery-key`. Not needed for a backup file if the data directory has the `secrets.key` of the old
    /// cluster
    #[arg(long, value_name = "FILE", conflicts_with = "without_secrets")]
    key: Option<PathBuf>,
    /// Restore without secrets and the CA: secrets must be set again, and every machine must rejoin
    #[arg(long)]
    without_secrets: bool,
    /// Restore for new machines: the cluster gets a new CA and no nodes, and takes no backups until `icefield cluster promote`
    #[arg(long, requires = "key")]
    standby: bool,
}

pub(crate) fn run(arguments: &RestoreArgs) -> Result<u8, CommandError> {
    let RestoreArgs { backup, snapshot, name, listen, data, key, without_secrets, standby } = arguments;
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot restore {backup} into {}", data.display()), error)
    };
    let key = key.as_deref().map(recovery_key::read).transpose()?;
    let secrets = match &key {
        Some(key) if *standby => RestoreSecrets::Standby(key),
        Some(key) => RestoreSecrets::Open(key),
        None if *without_secrets => RestoreSecrets::Drop,
        None => RestoreSecrets::Required,
    };
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.clone()).map_err(|error| failed(&error))?);
    let is_target = backup.starts_with("s3:") || backup.starts_with("sftp:") || Path::new(backup).is_dir();
    let content = if is_target {
        download(arguments, key.as_ref(), &*disk)?
    } else if backup.contains(':') && !Path::new(backup).exists() {
        return Err(CommandError::new(format!("{backup} is neither a file nor a backup target"))
            .hint("write a bucket as s3:https://HOST/BUCKET/PREFIX, and an SFTP server as sftp:USER@HOST:PATH"));
    } else if snapshot.is_some() {
        return Err(CommandError::new(format!("{backup} is not a backup target, so it has no snapshots"))
            .hint("omit --snapshot"));
    } else {
        std::fs::read(backup).map_err(|error| failed(&error))?
    };
    let me = Member::new(name, format!("https://{listen}"));
    let restored = icefield_server::restore(&disk, me, icefield_raft::new_group(), &content, secrets);
    let restored = restored.map_err(|error| failed(&error))?;
    output::line(&format!("restored {} to the state as of version {}", data.display(), restored.version))?;
    output::line(&format!(
        "start the server with --name {name} --listen {listen}; if it runs as a system service, its user must own the files"
    ))?;
    if restored.orphaned_ca {
        output::line(&format!(
            "the cluster will have a new CA: log in with {} once it runs, rejoin each machine (`icefield install --rejoin`), and \
             issue new user tokens (`icefield auth token rotate NAME`)",
            data.join("admin-token").display()
        ))?;
    }
    Ok(0)
}

/// Downloads the packages of a snapshot into the server's directory, and returns its state.
fn download(arguments: &RestoreArgs, key: Option<&RecoveryKey>, disk: &dyn Disk) -> Result<Vec<u8>, CommandError> {
    let target = &arguments.backup;
    let key = key.ok_or_else(|| {
        CommandError::new(format!("the backups in {target} are encrypted"))
            .hint("pass the file from `icefield cluster recovery-key` with --key")
    })?;
    let downloaded = connect::runtime()?.block_on(download_backup(target, key, arguments.snapshot.as_deref(), disk));
    let DownloadedBackup { snapshot, state, corrupt_packages } = downloaded.map_err(|error| {
        let message = format!("cannot download the backup in {target} with the recovery key {}", key.id());
        let failure = CommandError::caused_by(message, &error);
        // This is not checked beforehand, because restic can also use a profile or the machine's role.
        if matches!(error, ClusterBackupError::Restic(_)) && target.starts_with("s3:") && !has_s3_keys() {
            failure.hint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to the bucket's keys")
        } else {
            failure
        }
    })?;
    let age = ago(connect::now(), snapshot.time);
    output::line(&format!("downloaded snapshot {:.8} of the control plane, taken {age}", snapshot.id))?;
    for package in corrupt_packages {
        output::line(&format!("warning: package {package} is corrupt and was left out; apply or push it again"))?;
    }
    Ok(state)
}

fn has_s3_keys() -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("AWS_ACCESS_KEY_ID") && is_set("AWS_SECRET_ACCESS_KEY")
}
