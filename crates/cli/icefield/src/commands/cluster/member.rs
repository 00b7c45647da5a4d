use clap::{Args, Subcommand};
use icefield_api::Servers;
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists the servers of the cluster, or removes one
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// Lists the servers with their Raft roles and reachability
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Removes a server; the remaining ones must still have quorum
    Remove {
        /// The server's name
        name: String,
        /// Remove it even if too few of the others are reachable for quorum
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        json: JsonArgs,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &MemberArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    match &arguments.command {
        MemberCommand::List { json } => show(&runtime.block_on(client.members())?, *json),
        MemberCommand::Remove { name, force, json } => {
            show(&runtime.block_on(client.remove_server(name, *force))?, *json)
        }
    }
}

fn show(servers: &Servers, json: JsonArgs) -> Result<u8, CommandError> {
    if json.json {
        output::json(servers)?;
    } else {
        output::print(&render::servers(servers))?;
    }
    Ok(0)
}
