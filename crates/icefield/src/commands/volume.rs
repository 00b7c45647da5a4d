use clap::{Args, Subcommand};
use icefield_api::{VolumeChoice, VolumeOwner, VolumeState};
use icefield_client::Client;
use icefield_spec::Name;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::command_error::CommandError;
use crate::commands::apply;
use crate::commands::naming::full_name;
use crate::commands::reach::volumes::{self, ExportArgs, VolumeImportArgs};
use crate::commands::volume_move::{self, MoveArgs};
use crate::{connect, output, render};

/// Lists, moves, saves, restores or removes volumes
///
/// Volumes outlive their replicas: if a service is declared again, or gets its old number of replicas back, they find their
/// data.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// Lists the volumes, including those that were left behind
    List {
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
    },
    /// Moves the volumes of a replica to another node, and the replica with them
    ///
    /// The replica stops, its volumes are copied and compared, and it starts on the other node. If that fails, it goes on where it was.
    /// The original stays until `icefield volume remove` deletes it.
    Move(MoveArgs),
    /// Cancels a move; the replica goes on where it was
    Cancel {
        /// The replica, like db/0
        owner: VolumeOwner,
    },
    /// Saves the volumes of a replica to a tar archive
    ///
    /// The replica is stopped meanwhile, so that the files fit together. Network volumes are left out.
    Export(ExportArgs),
    /// Replaces the volumes of a replica by those of a tar archive
    ///
    /// The replica is stopped for a moment when everything has arrived. If anything fails, it keeps its data.
    Import(VolumeImportArgs),
    /// Lets a replica start on another node, with empty volumes
    ///
    /// For a node that is lost or drained, if the replica need not wait for its data. The data stays there until it is removed.
    Release {
        /// The replica, like db/0, or the job
        owner: VolumeOwner,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Lets a replica start with volumes that it left behind, instead of newer ones elsewhere
    ///
    /// Only while the replica is not declared: for example after `icefield scale db 0`, and before `icefield scale db --reset`.
    Use {
        /// The former owner: a replica, like db/0, or a job
        owner: VolumeOwner,
        /// The node with the volumes
        node: Name,
        /// The volumes' namespace, needed if several namespaces have volumes of that owner there
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
    },
    /// Removes volumes that were left behind, with all their data
    Remove {
        /// The former owner: a replica, like db/0, or a job
        owner: VolumeOwner,
        /// The node with the volumes
        node: Name,
        /// The volumes' namespace, needed if several namespaces have volumes of that owner there
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// Do not ask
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
            VolumeCommand::Move(arguments) => return volume_move::run(&client, arguments).await,
            VolumeCommand::Cancel { owner } => {
                let owner = &full_owner(&client, owner).await?;
                client.cancel_volume_move(owner).await?;
                output::line(&format!("the volumes of {owner} stay where they are"))?;
            }
            VolumeCommand::Export(arguments) => return volumes::export(&client, arguments).await,
            VolumeCommand::Import(arguments) => return volumes::import(&client, arguments).await,
            VolumeCommand::Release { owner, yes } => {
                let owner = &full_owner(&client, owner).await?;
                let volumes = client.volumes().await?.volumes;
                let is_tied = |state| matches!(state, VolumeState::Used | VolumeState::Waiting);
                let tied = volumes.iter().find(|volume| volume.owner == *owner && is_tied(volume.state));
                if let Some(tied) = tied.filter(|_| !yes) {
                    let question = format!("{owner} starts with no data, and its data stays on {}. Go on?", tied.node);
                    agreed(&question)?;
                }
                client.release_volumes(owner).await?;
                output::line(&format!("{owner} may start anywhere, with empty volumes"))?;
            }
            VolumeCommand::Use { owner, node, namespace } => {
                let owner = &full_owner(&client, owner).await?;
                client.use_volumes(&choice(&client, owner, node, namespace.as_ref()).await?).await?;
                output::line(&format!("{owner} will start on {node}, with what it left there"))?;
            }
            VolumeCommand::Remove { owner, node, namespace, yes } => {
                let owner = &full_owner(&client, owner).await?;
                let choice = choice(&client, owner, node, namespace.as_ref()).await?;
                if !yes {
                    agreed(&format!("All data of {owner} on {node} will be lost. Go on?"))?;
                }
                client.remove_volumes(&choice).await?;
                output::line(&format!("the volumes of {owner} on {node} are removed"))?;
            }
        }
        Ok(0)
    })
}

/// Returns the owner with the full name of its service or job. One that is declared no more must be named in full.
pub(super) async fn full_owner(client: &Client, owner: &VolumeOwner) -> Result<VolumeOwner, CommandError> {
    Ok(VolumeOwner { service: full_name(client, &owner.service).await?, index: owner.index })
}

/// Returns the volumes that are meant. If no namespace is given, there must be only one that has some.
async fn choice(
    client: &Client,
    owner: &VolumeOwner,
    node: &Name,
    namespace: Option<&Name>,
) -> Result<VolumeChoice, CommandError> {
    let mut namespace = namespace.cloned();
    if namespace.is_none() {
        let volumes = client.volumes().await?.volumes;
        let is_left = |state| matches!(state, VolumeState::Left { .. } | VolumeState::Removing { .. });
        let own = volumes.into_iter().filter(|one| one.owner == *owner && one.node == *node && is_left(one.state));
        let mut own: Vec<Option<Name>> = own.map(|volume| volume.namespace).collect();
        if own.len() > 1 {
            return Err(CommandError::new(format!("several namespaces have volumes of {owner} on {node}"))
                .hint("--namespace NAME says which; `icefield volume list` shows them"));
        }
        namespace = own.pop().flatten();
    }
    Ok(VolumeChoice { owner: owner.clone(), node: node.clone(), namespace })
}

/// Asks a person for confirmation; an error if the answer is no.
pub(super) fn agreed(question: &str) -> Result<(), CommandError> {
    if apply::confirmed(question)? { Ok(()) } else { Err(CommandError::new("nothing was changed")) }
}
