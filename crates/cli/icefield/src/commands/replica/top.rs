use std::time::Duration;

use clap::Args;
use console::Term;
use icefield_api::{Status, Usage};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_spec::ServiceName;

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::naming::full_name;
use crate::commands::status::unknown_service;
use crate::render::{LiveText, Top};
use crate::{connect, output};

/// Shows CPU and memory usage
///
/// On a terminal, it is refreshed every two seconds until Ctrl-C. Otherwise it measures for one second, and prints the result once.
/// CPU is in cores: 250m is a quarter of one.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Show each replica of this service, instead of sums for all services and nodes
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    #[command(flatten)]
    json: JsonArgs,
}

/// The refresh interval on a terminal.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The sampling interval for the first result, and for non-terminal output.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn run(cluster: &ClusterArgs, arguments: &TopArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let service = match &arguments.service {
            Some(written) => Some(full_name(&client, &written.parse().map_err(invalid)?).await?),
            None => None,
        };
        let mut live = LiveText::new(Term::stdout());
        let (mut before, status) = measure(&client, service.as_ref()).await?;
        if let (Some(name), Some(written)) = (&service, &arguments.service)
            && !status.services.iter().any(|known| known.name == *name)
        {
            return Err(unknown_service(written, status.services.iter().map(|known| known.name.as_str())));
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        loop {
            let (now, status) = match measure(&client, service.as_ref()).await {
                Err(error) if error.is_transient() && live.is_live() => {
                    tokio::time::sleep(REFRESH_INTERVAL).await;
                    continue;
                }
                measured => measured?,
            };
            let top = Top::new(&before, &now, &status.services);
            if arguments.json.json {
                output::json(&top)?;
                return Ok(0);
            }
            let text = if service.is_some() { top.replicas() } else { top.sums(&status.nodes) };
            if !live.is_live() {
                output::print(&text)?;
                return Ok(0);
            }
            live.show(&text.lines().take(live.rows()).collect::<Vec<_>>().join("\n"))?;
            before = now;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    })
}

async fn measure(
    client: &Client,
    service: Option<&ServiceName>,
) -> Result<(Usage, Status), icefield_client::ClientError> {
    let usage = client.usage(service).await?;
    Ok((usage, client.status(None, connect::NO_WAIT).await?))
}

fn invalid(error: icefield_spec::InvalidName) -> CommandError {
    CommandError::new(error.to_string())
}
