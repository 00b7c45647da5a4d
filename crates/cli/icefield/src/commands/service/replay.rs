use clap::{Args};
use icefield_spec::{ServiceName};

use crate::commands::naming::{full_name};
use crate::args::{ClusterArgs, JsonArgs};
use crate::command_error::{CommandError};
use crate::{connect, output, render};

/// Shows what each rule for scaling would have done
///
/// Runs the service's own history through a fixed number, the rules of other autoscalers, and auto(), and proposes the cheapest that has
/// met its objective. It changes nothing. Beyond the last 24 hours, the history has only the means of half hours.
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
