use clap::Args;
use icefield_command::CommandError;
use icefield_spec::ServiceName;

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::naming::full_name;
use crate::{connect, output, render};

/// Charts the load forecast of an autoscaled service
///
/// Load is expressed as the number of replicas needed. The chart shows the last day and, once two days show a similar pattern, the next.
/// `icefield events --kind scale` gives the reason for each change.
#[derive(Debug, Args)]
pub(crate) struct ForecastArgs {
    /// The service
    service: ServiceName,
    #[command(flatten)]
    json: JsonArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ForecastArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let forecast = connect::runtime()?.block_on(async {
        Ok::<_, CommandError>(client.forecast(&full_name(&client, &arguments.service).await?).await?)
    })?;
    if arguments.json.json { output::json(&forecast) } else { output::print(&render::forecast(&forecast)) }.map(|()| 0)
}
