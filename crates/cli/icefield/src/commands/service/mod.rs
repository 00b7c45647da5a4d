//! The `icefield service` subcommands.

pub(crate) mod forecast;
pub(crate) mod replay;
pub(crate) mod restart;
pub(crate) mod scale;
pub(crate) mod slo;

use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::ClusterArgs;

/// Scales and restarts services, and shows their SLOs
#[derive(Debug, Args)]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    Scale(scale::ScaleArgs),
    Restart(restart::RestartArgs),
    Slo(slo::SloArgs),
    Forecast(forecast::ForecastArgs),
    Replay(replay::ReplayArgs),
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ServiceArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        ServiceCommand::Scale(arguments) => scale::run(cluster, arguments),
        ServiceCommand::Restart(arguments) => restart::run(cluster, arguments),
        ServiceCommand::Slo(arguments) => slo::run(cluster, arguments),
        ServiceCommand::Forecast(arguments) => forecast::run(cluster, arguments),
        ServiceCommand::Replay(arguments) => replay::run(cluster, arguments),
    }
}
