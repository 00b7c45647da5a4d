use std::time::Duration;

use clap::Args;
use icefield::paint::one_line;
use icefield::platform::{Intent, OnArgs, Platform, RebalanceTask, SolverArg};
use icefield::{CommandError, connect, daemon, output};
use icefield_platforms::command::warn;
use icefield_spec::Millis;

use super::placement::rebalance;
use crate::prometheus::Prometheus;
use crate::sync::sync;

/// The time for the search of a rebalance, and for its evictions.
const SEARCH_TIME: Duration = Duration::from_secs(5);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(600);

/// Acts on the cluster's metrics in Prometheus
///
/// Marks nodes that show signs of failing, and shifts Istio's locality weights away from their zones. For each service that is expected to
/// scale up, low-priority placeholder pods reserve the capacity. All of it stays until the next sync.
#[derive(Debug, Args)]
pub(crate) struct SyncArgs {
    /// The Prometheus that scrapes the kubelets, node_exporter and kube-state-metrics
    #[arg(long, value_name = "URL")]
    prometheus: String,
    /// The kubeconfig context; the current one if `None`.
    #[arg(from_global)]
    context: Option<String>,
    /// Reserve capacity for the demand forecast within this time
    #[arg(long, value_name = "TIME", default_value = "15m")]
    ahead: Millis,
    /// Then evict pods from nodes that are busy or likely to fail, as `icefield cluster rebalance --yes` does
    #[arg(long)]
    rebalance: bool,
    /// The solver for --rebalance [default: search]
    #[arg(long, value_parser = SolverArg::parser(), requires = "rebalance")]
    solver: Option<SolverArg>,
    /// Repeat after this pause until stopped, also after errors
    #[arg(long, value_name = "TIME")]
    every: Option<Millis>,
}

pub(crate) fn run(arguments: &SyncArgs) -> Result<u8, CommandError> {
    let prometheus = Prometheus::new(&arguments.prometheus)?;
    connect::runtime()?.block_on(async {
        let Some(pause) = arguments.every else { return pass(arguments, &prometheus).await };
        let repeat = async {
            loop {
                if let Err(error) = pass(arguments, &prometheus).await {
                    warn(&one_line(error.lines().collect::<Vec<_>>().join(": ")));
                }
                tokio::time::sleep(pause.duration().max(Duration::from_secs(1))).await;
            }
        };
        tokio::select! {
            never = repeat => never,
            _ = daemon::shutdown_signal() => Ok(0),
        }
    })
}

async fn pass(arguments: &SyncArgs, prometheus: &Prometheus) -> Result<u8, CommandError> {
    let on = OnArgs { on: Some(Platform::Kubernetes), context: arguments.context.clone(), namespace: None };
    let mut lines = Vec::new();
    let result = sync(&super::connect(&on).await?, prometheus, arguments.ahead, &mut |line| lines.push(line)).await;
    if lines.is_empty() && result.is_ok() && !arguments.rebalance && arguments.every.is_none() {
        lines.push("No changes.".into());
    }
    lines.into_iter().try_for_each(|line| output::line(&one_line(line)))?;
    result?;
    if !arguments.rebalance {
        return Ok(0);
    }
    let task = RebalanceTask {
        on: &on,
        search_time: SEARCH_TIME,
        max_moves: None,
        solver: arguments.solver.unwrap_or_default(),
        prometheus: Some(&arguments.prometheus),
        intent: Intent::Apply { yes: true, follow: Some(EVICTION_TIMEOUT) },
    };
    rebalance(&task).await
}
