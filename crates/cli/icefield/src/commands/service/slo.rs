use clap::Args;
use icefield_command::CommandError;
use icefield_spec::Millis;

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::naming::{full_name, service_or_replica};
use crate::{connect, output, render};

/// Shows the SLIs, SLOs and error budgets of services
///
/// A service is available while it has a healthy replica. Requests are counted for services that declare their metrics. START is the time
/// from assignment to a node until the replica is healthy. JITTER is the network jitter between its nodes and others.
#[derive(Debug, Args)]
pub(crate) struct SloArgs {
    /// Only this service
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// The lookback period, up to 30d. SLOs have their own windows
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    since: Millis,
    #[command(flatten)]
    json: JsonArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &SloArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let slos = connect::runtime()?.block_on(async {
        let service = match &arguments.service {
            Some(written) => Some(full_name(&client, &service_or_replica(written)?.0).await?),
            None => None,
        };
        Ok::<_, CommandError>(client.slos(service.as_ref(), arguments.since).await?)
    })?;
    if arguments.json.json { output::json(&slos) } else { output::print(&render::slos(&slos)) }.map(|()| 0)
}
