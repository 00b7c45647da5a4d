use clap::Args;
use icefield::args::ClusterArgs;
use icefield::{CommandError, connect, output};
use icefield_api::RiskLevel;
use icefield_client::Client;
use icefield_spec::{Millis, Name};

use crate::Kubernetes;
use crate::advice::{Predictions, sync};
use crate::rollouts::Scope;

/// Syncs the node risks and forecasts of an Icefield cluster to Kubernetes
///
/// Marks Kubernetes nodes that have the name of an at-risk node. For each service that is expected to scale up, low-priority
/// placeholder pods reserve the capacity. Both stay unchanged until the next sync.
#[derive(Debug, Args)]
pub(crate) struct SyncArgs {
    /// The kubeconfig context [default: the current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// The stack's first namespace on Kubernetes [default: the cluster's name]
    #[arg(long, value_name = "NAME")]
    namespace: Option<Name>,
    /// Reserve capacity for the demand forecast within this time
    #[arg(long, value_name = "TIME", default_value = "15m")]
    ahead: Millis,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &SyncArgs) -> Result<u8, CommandError> {
    let SyncArgs { context, namespace, ahead } = arguments;
    connect::runtime()?.block_on(async {
        let (name, advice) = advice(&connect::require(cluster)?, *ahead).await?;
        let stack = namespace
            .clone()
            .or(name)
            .ok_or_else(|| CommandError::new("nothing is applied to the Icefield cluster"))?;
        let scope = Scope { stack: Some(stack.to_string()), namespaces: Vec::new() };
        let changes = sync(&Kubernetes::connect(context.as_deref()).await?, &scope, &advice).await?;
        output::line(&if changes.is_empty() { "No changes.".into() } else { changes.join("\n") })
    })?;
    Ok(0)
}

/// Fetches an Icefield cluster's name and its predictions for the horizon `ahead`.
async fn advice(client: &Client, ahead: Millis) -> Result<(Option<Name>, Predictions), CommandError> {
    let status = client.status(None, connect::NO_WAIT).await?;
    let mut advice = Predictions::default();
    for node in &status.nodes {
        let level = node.risk.as_ref().map(|risk| if risk.level == RiskLevel::High { "high" } else { "raised" });
        advice.risks.insert(node.name.to_string(), level);
    }
    let until = jiff::Timestamp::now().as_millisecond().unsigned_abs().saturating_add(ahead.get());
    for service in status.services.iter().filter(|service| service.auto.is_some()) {
        let forecast = client.forecast(&service.name).await?;
        let soon = forecast.changes.iter().filter(|(at, _)| at.millis() <= until).map(|(_, replicas)| *replicas);
        advice
            .replicas
            .insert(service.name.clone(), soon.fold(forecast.proposed.unwrap_or(forecast.replicas), u32::max));
    }
    Ok((status.cluster, advice))
}
