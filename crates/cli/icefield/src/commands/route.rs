use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists the URLs of services, with their certificates
#[derive(Debug, Args)]
pub(crate) struct RouteArgs {
    #[command(subcommand)]
    command: RouteCommand,
}

#[derive(Debug, Subcommand)]
enum RouteCommand {
    /// Lists the HTTP routes, and says why any are rejected
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RouteArgs) -> Result<u8, CommandError> {
    let RouteCommand::List { json } = &arguments.command;
    let client = connect::require(cluster)?;
    let list = connect::runtime()?.block_on(client.routes())?;
    if json.json {
        output::json(&list)?;
    } else if list.routes.is_empty() {
        output::line("no routes; declare one with service(routes = [route(\"/*\")])")?;
    } else {
        output::print(&render::routes(&list.routes))?;
    }
    Ok(0)
}
