//! The `icefield service` subcommands.

pub(crate) mod forecast;
pub(crate) mod replay;
pub(crate) mod restart;
pub(crate) mod scale;
pub(crate) mod slo;

use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists, scales and restarts services, and shows their SLOs
#[derive(Debug, Args)]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Lists the services
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    Scale(scale::ScaleArgs),
    Restart(restart::RestartArgs),
    Slo(slo::SloArgs),
    Forecast(forecast::ForecastArgs),
    Replay(replay::ReplayArgs),
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ServiceArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        ServiceCommand::List { json } => list(cluster, *json).map(|()| 0),
        ServiceCommand::Scale(arguments) => scale::run(cluster, arguments),
        ServiceCommand::Restart(arguments) => restart::run(cluster, arguments),
        ServiceCommand::Slo(arguments) => slo::run(cluster, arguments),
        ServiceCommand::Forecast(arguments) => forecast::run(cluster, arguments),
        ServiceCommand::Replay(arguments) => replay::run(cluster, arguments),
    }
}

fn list(cluster: &ClusterArgs, json: JsonArgs) -> Result<(), CommandError> {
    let status = connect::runtime()?.block_on(connect::require(cluster)?.status(None, connect::NO_WAIT))?;
    if json.json {
        output::json(&serde_json::json!({ "schema": status.schema, "services": status.services }))
    } else if status.services.is_empty() {
        output::line("no services; deploy some with `icefield apply FILE`")
    } else {
        output::print(&render::services(&status.services))
    }
}
