mod credentials;
mod owners;
mod progress;
mod restore;
mod restore_all;
mod task;

use clap::{Args, Subcommand};
use icefield_api::operations::{CancelBackup, ListBackups, ShowBackups};
use icefield_api::{BackupFailure, BackupKind, BackupSelection, Backups, SCHEMA, VolumeOwner};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_command::environment::now;

use self::credentials::CredentialsArgs;
use self::restore::RestoreVolumesArgs;
use self::task::BackupTaskArgs;
use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists, creates, tests or restores backups of volumes
///
/// Once the cluster has a backup target, all volumes have backups. For those of the control plane, see `icefield cluster backup`.
#[derive(Debug, Args)]
pub(crate) struct VolumeBackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Lists the volumes with their last good backups, or the snapshots of one owner
    List {
        /// The application, the service, the replica (db/0), the job, or the shared volume (shared:media)
        owner: Option<VolumeOwner>,
        /// Read the snapshots from the target, instead of showing those that the last backup saw
        #[arg(long, requires = "owner")]
        refresh: bool,
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Backs up volumes now, while their service keeps running
    Create(BackupTaskArgs),
    /// Restores the newest snapshot into a temporary directory, as a test
    Verify(BackupTaskArgs),
    /// Gives a service, replica or job new volumes with the data of a backup
    ///
    /// Replicas keep running during the download, and then restart on the new volumes. The previous volumes are kept as orphans. The
    /// command succeeds once the replicas are healthy.
    Restore(RestoreVolumesArgs),
    /// Cancels backups, test restores and restores, or dismisses a failed restore
    Cancel {
        /// The application, the service, the replica (db/0), the job, or the shared volume (shared:media)
        owner: VolumeOwner,
    },
    /// Prints the repository of a volume and its password, as shell variables for restic
    ///
    /// The request is recorded in the audit log.
    Credentials(CredentialsArgs),
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &VolumeBackupArgs) -> Result<u8, CommandError> {
    let client = &connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            BackupCommand::List { owner, refresh, json } => list(client, owner.as_ref(), *refresh, *json).await,
            BackupCommand::Create(arguments) => task::run(client, BackupKind::Backup, arguments).await,
            BackupCommand::Verify(arguments) => task::run(client, BackupKind::Verify, arguments).await,
            BackupCommand::Restore(arguments) => restore::run(client, arguments).await,
            BackupCommand::Cancel { owner } => {
                let mut results = Vec::new();
                for owner in owners::resolve(client, owner).await? {
                    let cancelled = client.call(CancelBackup, [], &BackupSelection { owner: owner.clone() }).await;
                    if cancelled.is_ok() {
                        output::line(&format!("cancelled the backups and restores in progress for {owner}"))?;
                    }
                    results.push(cancelled.map(drop));
                }
                // Some of the volumes may have nothing to cancel.
                Ok(results.into_iter().min_by_key(Result::is_err).unwrap_or(Ok(()))?)
            }
            BackupCommand::Credentials(arguments) => credentials::run(client, arguments).await,
        }
    })?;
    Ok(0)
}

async fn list(client: &Client, owner: Option<&VolumeOwner>, refresh: bool, json: JsonArgs) -> Result<(), CommandError> {
    let backups = match owner {
        None => client.call(ListBackups, [], &()).await?,
        Some(owner) => {
            let mut all = Backups {
                schema: SCHEMA,
                volumes: Vec::new(),
                restores: Vec::new(),
                repositories: Vec::new(),
                cluster: None,
            };
            for owner in &owners::resolve(client, owner).await? {
                if refresh {
                    task::complete(client, owner, BackupKind::List).await?;
                }
                let mut own = backups_of(client, owner).await?;
                // The WAL has grown since the last backup.
                if !refresh
                    && own.volumes.iter().any(|volume| volume.latest.as_ref().is_some_and(|one| one.wal.is_some()))
                {
                    match task::list(client, owner).await {
                        Ok(()) => own = backups_of(client, owner).await?,
                        Err(error) => output::print_to_stderr(&format!(
                            "warning: cannot read the WAL's range: {}\n",
                            error.text()
                        )),
                    }
                }
                all.volumes.extend(own.volumes);
                all.restores.extend(own.restores);
                all.repositories.extend(own.repositories);
            }
            all
        }
    };
    if json.json {
        return output::json(&backups);
    }
    if let Some(owner) = owner
        && backups.volumes.is_empty()
    {
        return Err(CommandError::new(format!("{owner} has no local volumes, and no backups"))
            .hint("`icefield backup list` shows all owners by their full names"));
    }
    output::print(&render::backups_in_detail(&backups, now()))
}

async fn backups_of(client: &Client, owner: &VolumeOwner) -> Result<Backups, ClientError> {
    client.call(ShowBackups, [], &BackupSelection { owner: owner.clone() }).await
}

/// Adds the next step for `failure` to an error, if there is one.
fn with_hint(error: CommandError, failure: &BackupFailure) -> CommandError {
    match failure.cause.hint() {
        Some(hint) => error.hint(hint),
        None => error,
    }
}
