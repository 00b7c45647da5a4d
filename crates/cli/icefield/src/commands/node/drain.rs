use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::{DrainReport, NodeAction, NodeState};
use icefield_client::Client;
use icefield_command::{CommandError, exit_code};
use icefield_spec::{Millis, Name};

use crate::commands::{apply, node};
use crate::{output, render};

/// Cordons a node and evicts its replicas
///
/// First shows where each replica goes, which will be down, and which cannot be evicted and why. Replicas with local volumes stay down
/// until `icefield node uncordon`, so stopping them needs confirmation. Evictions respect each service's `max_unavailable`, and wait for
/// capacity elsewhere. Replicas with volumes and daemons are stopped last. With --wait, exits with 0 when the node is empty, and with 4
/// when --timeout expires.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The node
    node: Name,
    /// Show what would happen, and do nothing
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    /// With --dry-run: print JSON with stable field names; `schema` is the version of the format
    #[arg(long, requires = "dry_run")]
    json: bool,
    /// Skip the confirmation prompt, even if replicas will be down
    #[arg(short, long)]
    yes: bool,
    /// Do not wait for `max_unavailable` or for rollouts, even if services go down
    #[arg(long, conflicts_with = "dry_run")]
    force: bool,
    /// Wait until the node is empty, and show progress
    #[arg(long)]
    wait: bool,
    /// The maximum time to wait; the drain continues afterwards [default: no limit]
    #[arg(long, value_name = "TIME", requires = "wait")]
    timeout: Option<Millis>,
}

pub(super) async fn run(client: &Client, arguments: &DrainArgs) -> Result<u8, CommandError> {
    let DrainArgs { node, dry_run, json, yes, force, wait, timeout } = arguments;
    let report = node::with_hint(client, node, client.drain_report(node).await).await?;
    if *json {
        output::json(&report)?;
        return Ok(0);
    }
    output::print(&render::drain(&report))?;
    if *dry_run {
        return Ok(0);
    }
    // A node that is being drained already was confirmed before.
    let has_changed = report.state != NodeState::Draining;
    if has_changed
        && !yes
        && report.unavailable_replicas().next().is_some()
        && !apply::confirmed(&format!("Drain {node}?"))?
    {
        return Err(CommandError::new("not drained"));
    }
    let status =
        node::request_action(client, node, if *force { NodeAction::ForceDrain } else { NodeAction::Drain }).await?;
    node::print_state(&status)?;
    if !wait || status.state == NodeState::Undeclared {
        if !report.replicas.is_empty() && status.state == NodeState::Draining {
            output::line(&format!("before you reboot it, wait with `icefield node drain {node} --wait`"))?;
        }
        return Ok(0);
    }
    tokio::select! {
        followed = follow(client, node, timeout.map(Millis::duration)) => followed,
        _ = tokio::signal::ctrl_c() => {
            output::line(&format!("the drain continues; cancel it with `icefield node uncordon {node}`"))?;
            Ok(exit_code::INTERRUPTED)
        }
    }
}

/// Waits until the node is empty.
async fn follow(client: &Client, node: &Name, limit: Option<Duration>) -> Result<u8, CommandError> {
    /// The minimum poll interval.
    const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
    let start = Instant::now();
    let mut printed = Vec::new();
    loop {
        let asked = Instant::now();
        match client.drain_report(node).await {
            Ok(report) if is_finished(&report)? => {
                output::line(&format!("node {node} is empty"))?;
                return Ok(0);
            }
            Ok(report) => {
                let left = render::drain_remaining(&report);
                for line in left.iter().filter(|line| !printed.contains(*line)) {
                    output::line(line)?;
                }
                printed = left;
            }
            // An election or the restart of a server is brief, so retry.
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        let left = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(start.elapsed()));
        if left.is_zero() {
            let message =
                format!("node {node} is not empty after {:.1} s; the drain continues", start.elapsed().as_secs_f64());
            let hint = format!(
                "keep waiting with `icefield node drain {node} --wait`, override the limits with --force, or cancel with `icefield node uncordon {node}`"
            );
            let error = CommandError::new(message).code(exit_code::UNFINISHED).hint(hint);
            return Err(printed.into_iter().fold(error, CommandError::cause));
        }
        // The request is more expensive for the leader in a large fleet, so poll less often.
        tokio::time::sleep((asked.elapsed() * 10).max(MIN_POLL_INTERVAL).min(left)).await;
    }
}

/// Returns true once a draining node is empty; fails if the drain was cancelled.
fn is_finished(report: &DrainReport) -> Result<bool, CommandError> {
    match report.state {
        NodeState::Draining | NodeState::Suspect => Ok(report.is_done()),
        // The agent of a lost node cannot report that everything has stopped.
        NodeState::Lost => Ok(report.replicas.is_empty()),
        state => {
            let message = format!("node {} is now {state}; no longer waiting for the drain", report.node);
            Err(CommandError::new(message))
        }
    }
}
