use clap::Args;
use icefield_command::CommandError;
use icefield_spec::ServiceName;

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::naming::full_name;
use crate::{connect, output, render};

/// Backtests autoscaling policies against a service's history
///
/// Compares a fixed replica count, the policies of other autoscalers, and auto(), and recommends the cheapest that meets the SLO. Changes
/// nothing. History older than 24 hours has only half-hour averages.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// The service
    service: ServiceName,
    /// The number of days to look back
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=30))]
    days: u32,
    #[command(flatten)]
    json: JsonArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ReplayArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let replay = connect::runtime()?.block_on(async {
        Ok::<_, CommandError>(client.replay(&full_name(&client, &arguments.service).await?, arguments.days).await?)
    })?;
    if arguments.json.json { output::json(&replay) } else { output::print(&render::replay(&replay)) }.map(|()| 0)
}
