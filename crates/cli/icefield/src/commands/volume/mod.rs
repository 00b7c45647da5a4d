mod transfer;

use clap::{Args, Subcommand};
use icefield_api::operations::{DetachVolume, ResumeVolumes};
use icefield_api::{ConditionKind, VolumeChoice, VolumeDetach, VolumeOwner, VolumeRemoval};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_plan::VolumeId;
use icefield_spec::{Name, ServiceName};

use self::transfer::MoveArgs;
use super::replica::volumes;
use super::replica::volumes::{ExportArgs, VolumeImportArgs};
use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::apply;
use crate::commands::naming::full_name;
use crate::{connect, output, render};

/// Lists, moves, exports, imports or removes volumes
///
/// Volumes outlive their replicas: if a service is declared again or scaled back up, its replicas get their data back.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// Lists the volumes, including orphaned ones
    List {
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
    },
    /// Moves the volumes of a replica to another node, and the replica with them
    ///
    /// The replica stops, its volumes are copied and verified, and it starts on the target node. On failure, it resumes on the source node.
    /// The original is kept until `icefield volume remove` deletes it. Services that share volumes move together.
    Move(MoveArgs),
    /// Cancels a move; the replica resumes on the source node
    Cancel {
        /// The replica (db/0) or the shared volume (shared:media)
        owner: VolumeOwner,
    },
    /// Saves the volumes of a replica to a tar archive
    ///
    /// The replica and all that share its volumes are stopped during the export, so that the archive is consistent. Network volumes are skipped.
    Export(ExportArgs),
    /// Replaces the volumes of a replica by those of a tar archive
    ///
    /// The replica is stopped briefly once the upload is complete. On failure, it keeps its data.
    Import(VolumeImportArgs),
    /// Abandons the data of a replica or job, which then starts with empty volumes
    ///
    /// For data that is lost, or on a node that will not return. The old volumes stay on their node until they are removed. A replica
    /// of a store copies the data from the others; if only one copy is left, the store continues from that.
    Release {
        /// The replicas (db/0), jobs, or shared volumes (shared:media)
        #[arg(required = true, value_name = "OWNER")]
        owners: Vec<VolumeOwner>,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Selects one node's copy of the volumes of a replica or job, and orphans the others
    ///
    /// It fails over to a standby, resolves a conflict after a restore, and brings back released volumes. A replica that runs on other
    /// data must be stopped first: `icefield service scale db 0`.
    Use {
        /// The replica (db/0), the job, or the shared volume (shared:media)
        owner: VolumeOwner,
        /// The node with the volumes
        node: Name,
        /// The volume to use if the node has several with one key
        #[arg(long)]
        id: Option<VolumeId>,
        /// Use this copy even if another node has a newer one, discarding the newer writes
        #[arg(long)]
        allow_outdated: bool,
    },
    /// Allows the next release of a service or job to drop one of its volumes
    ///
    /// Without this, a file that removes or renames the volume's key is rejected. The data stays on its node, orphaned.
    Detach {
        /// The service or the job
        service: ServiceName,
        /// The volume's key in its `volumes`
        key: Name,
    },
    /// Leaves recovery mode after a restore, even if nodes differ from the backup
    ///
    /// Replicas with volumes are then stopped and started as the restored spec says. Conflicts between copies must be resolved first.
    Resume {
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Deletes orphaned volumes, with all their data
    Remove {
        /// The former owner: a replica (db/0), a job, or a shared volume (shared:media)
        owner: VolumeOwner,
        /// The node with the volumes
        node: Name,
        /// Delete only this volume
        #[arg(long)]
        id: Option<VolumeId>,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &VolumeArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            VolumeCommand::List { json, stale } => {
                let list = client.stale(stale.stale).volumes().await?;
                if json.json {
                    output::json(&list)?;
                } else {
                    output::print(&render::volumes(&list.volumes))?;
                    connect::warn_if_stale(list.stale.as_ref());
                }
            }
            VolumeCommand::Move(arguments) => return transfer::run(&client, arguments).await,
            VolumeCommand::Cancel { owner } => {
                let owner = &full_owner(&client, owner).await?;
                client.cancel_volume_move(owner).await?;
                output::line(&format!("cancelled the volume move of {owner}"))?;
            }
            VolumeCommand::Export(arguments) => return volumes::export(&client, arguments).await,
            VolumeCommand::Import(arguments) => return volumes::import(&client, arguments).await,
            VolumeCommand::Release { owners, yes } => release(&client, owners, *yes).await?,
            VolumeCommand::Use { owner, node, id, allow_outdated } => {
                let owner = full_owner(&client, owner).await?;
                let choice = VolumeChoice { owner, node: node.clone(), id: *id, allow_outdated: *allow_outdated };
                client.use_volumes(&choice).await?;
                // A standby becomes volumes by a move.
                transfer::wait_for_arrival(&client, &choice.owner, node).await?;
                output::line(&format!("{} continues with its volumes on {node}", choice.owner))?;
            }
            VolumeCommand::Detach { service, key } => {
                let detach = VolumeDetach { service: full_name(&client, service).await?, key: key.clone() };
                client.call(DetachVolume, [], &detach).await?;
                output::line(&format!("the next release of {} may drop the volume {key:?}", detach.service))?;
            }
            VolumeCommand::Resume { yes } => resume(&client, *yes).await?,
            VolumeCommand::Remove { owner, node, id, yes } => {
                let removal = VolumeRemoval { owner: full_owner(&client, owner).await?, node: node.clone(), id: *id };
                let what = match id {
                    Some(id) => format!("{id} on {node}"),
                    None => format!("the orphaned volumes of {} on {node}", removal.owner),
                };
                if !yes {
                    require_confirmation(&format!("All data in {what} will be lost. Continue?"))?;
                }
                client.remove_volumes(&removal).await?;
                output::line(&format!("removed {what}"))?;
            }
        }
        Ok(0)
    })
}

async fn release(client: &Client, written: &[VolumeOwner], yes: bool) -> Result<(), CommandError> {
    let mut owners = Vec::new();
    for owner in written {
        owners.push(full_owner(client, owner).await?);
    }
    if !yes {
        let volumes = client.volumes().await?.volumes;
        for volume in owners.iter().filter_map(|owner| volumes.iter().find(|volume| volume.owner == *owner)) {
            volume.recovery.iter().try_for_each(|step| output::line(step))?;
        }
        let names: Vec<String> = owners.iter().map(ToString::to_string).collect();
        require_confirmation(&format!("{} will start with empty volumes. Continue?", names.join(" and ")))?;
    }
    for owner in &owners {
        client.release_volumes(owner).await?;
        output::line(&format!("{owner} may start anywhere, with empty volumes"))?;
    }
    Ok(())
}

/// Resolves the owner's fully qualified name. Shared volumes, and owners that are no longer declared must already be qualified.
pub(super) async fn full_owner(client: &Client, owner: &VolumeOwner) -> Result<VolumeOwner, CommandError> {
    if owner.shared {
        return Ok(owner.clone());
    }
    Ok(VolumeOwner { service: full_name(client, &owner.service).await?, ..owner.clone() })
}

async fn resume(client: &Client, yes: bool) -> Result<(), CommandError> {
    let status = client.status(None, connect::NO_WAIT).await?;
    if let Some(recovery) = status.conditions.iter().find(|condition| condition.kind == ConditionKind::Recovering) {
        output::line(&recovery.message)?;
        if !yes {
            require_confirmation("Resume anyway?")?;
        }
    }
    client.call(ResumeVolumes, [], &()).await?;
    output::line("recovery finished: replicas with volumes are reconciled again")
}

/// Prompts for confirmation; fails if the user declines.
pub(super) fn require_confirmation(question: &str) -> Result<(), CommandError> {
    if apply::confirmed(question)? { Ok(()) } else { Err(CommandError::new("nothing was changed")) }
}
