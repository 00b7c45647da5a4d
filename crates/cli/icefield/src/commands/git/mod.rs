#[cfg(feature = "linux")]
mod endpoint;

use clap::{Args, Subcommand};
use icefield_api::operations::ListRepositories;
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Serves `git push`, and lists the repositories
///
/// A push to any server's git endpoint deploys the branch: `main` is production, and every other branch gets its own environment. See
/// docs/push.md.
#[derive(Debug, Args)]
pub(crate) struct GitArgs {
    #[command(subcommand)]
    command: GitCommand,
}

#[derive(Debug, Subcommand)]
enum GitCommand {
    /// Lists the repositories of your namespaces, with their branches
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    #[cfg(feature = "linux")]
    #[command(flatten)]
    Endpoint(endpoint::EndpointCommand),
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: GitArgs) -> Result<u8, CommandError> {
    match arguments.command {
        GitCommand::List { json } => {
            let found = connect::runtime()?.block_on(connect::require(cluster)?.call(ListRepositories, [], &()))?;
            if json.json { output::json(&found) } else { output::print(&render::repositories(&found.repositories)) }
                .map(|()| 0)
        }
        #[cfg(feature = "linux")]
        GitCommand::Endpoint(command) => endpoint::run(cluster, command),
    }
}
