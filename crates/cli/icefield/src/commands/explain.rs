use clap::Args;
use icefield_api::{ErrorCode, ServiceExplanation};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::ServiceName;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::naming::service_or_replica;
use crate::commands::status::unknown_service;
use crate::platform::{Delegation, OnArgs, Task};
use crate::{connect, output, render};

/// Explains scheduling decisions and unschedulable replicas
///
/// For each replica of SERVICE, shows why it was placed on its node, the score breakdown, and the next best nodes. For an unschedulable
/// replica, shows the constraints that exclude the nodes, and possible fixes.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A service, or one replica of it: web or web/3, or shop/web in the namespace shop
    #[arg(value_name = "SERVICE[/N]")]
    what: String,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    on: OnArgs,
}

impl ExplainArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        let Some(platform) = self.on.on else { return Ok(None) };
        let (service, index) = service_or_replica(&self.what)?;
        Ok(Some((platform, Task::Explain { on: &self.on, service, index, json: self.json.json })))
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ExplainArgs) -> Result<u8, CommandError> {
    let (service, index) = service_or_replica(&arguments.what)?;
    let client = connect::require_for_read(cluster, arguments.stale)?;
    let mut response = connect::runtime()?.block_on(fetch_explanation(&client, &service))?;
    let service = response.service.clone();
    if let Some(index) = index {
        response.replicas.retain(|replica| replica.explanation.replica.index == index);
        if response.replicas.is_empty() {
            return Err(CommandError::new(format!("{service} has no replica {index}")));
        }
    }
    if arguments.json.json {
        output::json(&response)?;
    } else {
        output::print(&render::explanation(&response, ""))?;
        connect::warn_if_stale(response.stale.as_ref());
    }
    Ok(0)
}

async fn fetch_explanation(client: &Client, service: &ServiceName) -> Result<ServiceExplanation, CommandError> {
    match client.explain(service).await {
        Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => {
            let status = client.status(None, connect::NO_WAIT).await?;
            Err(unknown_service(service.as_str(), status.services.iter().map(|known| known.name.as_str())))
        }
        response => Ok(response?),
    }
}
