//! The `icefield node` subcommands.

mod diff;
pub(crate) mod drain;
mod show;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use icefield_api::operations::ListBackups;
use icefield_api::{BackupStatus, ErrorCode, NodeAction, NodeState, NodeStatus};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::{BackupTarget, Name};
use serde_json::json;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::apply;
use crate::paint::style;
use crate::{connect, output, render};

/// Inspects, drains, rolls back or removes nodes
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Lists the nodes
    List {
        /// Show their clocks: source, offset, error bound, and the grade used for scheduling
        #[arg(long)]
        clocks: bool,
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
    },
    Show(show::ShowArgs),
    Diff(diff::DiffArgs),
    Drain(drain::DrainArgs),
    /// Marks a node unschedulable; its replicas keep running
    Cordon {
        /// The node
        node: Name,
    },
    /// Marks a node schedulable again
    Uncordon {
        /// The node
        node: Name,
    },
    /// Rolls a node back to its last good NixOS system
    ///
    /// The node keeps that system until its base changes. `icefield rollout undo base/NAME` rolls back all nodes of a base.
    Rollback {
        /// The node
        node: Name,
    },
    /// Removes a node that is lost, or drained and empty
    ///
    /// Replicas with volumes on it wait for their data until `icefield backup restore` or `icefield volume release`. To bring the node
    /// back, run `icefield install --rejoin`.
    Remove {
        /// The node
        node: Name,
        /// Remove the node in any state; its replicas move elsewhere at once
        #[arg(long)]
        force: bool,
        /// Skip the confirmation prompt, even if replicas have data on the node
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &NodeArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    let (node, action) = match &arguments.command {
        NodeCommand::List { clocks, json, stale } => {
            let status = runtime.block_on(client.stale(stale.stale).status(None, connect::NO_WAIT))?;
            if json.json {
                let mut response = json!({ "schema": status.schema, "nodes": status.nodes });
                let of_nodes = status.conditions.iter().filter(|condition| condition.subject.starts_with("node/"));
                let conditions: Vec<_> = of_nodes.collect();
                if !conditions.is_empty() {
                    response["conditions"] = json!(conditions);
                }
                if let Some(stale) = &status.stale {
                    response["stale"] = json!(stale);
                }
                output::json(&response)?;
            } else {
                let table = if *clocks { render::clocks } else { render::node_list };
                output::print(&table(&status.nodes, &status.conditions))?;
                connect::warn_if_stale(status.stale.as_ref());
            }
            return Ok(0);
        }
        NodeCommand::Show(arguments) => return show::run(&client, arguments),
        NodeCommand::Diff(arguments) => return diff::run(&client, arguments),
        NodeCommand::Drain(arguments) => return runtime.block_on(drain::run(&client, arguments)),
        NodeCommand::Rollback { node } => (node, NodeAction::Rollback),
        NodeCommand::Cordon { node } => (node, NodeAction::Cordon),
        NodeCommand::Uncordon { node } => (node, NodeAction::Uncordon),
        NodeCommand::Remove { node, force, yes } => return runtime.block_on(remove(&client, node, *force, *yes)),
    };
    let status = runtime.block_on(request_action(&client, node, action))?;
    if action == NodeAction::Rollback {
        output::line(&format!("node {node} is rolling back; check the result with `icefield describe node {node}`"))?;
    } else {
        print_state(&status)?;
    }
    Ok(0)
}

async fn remove(client: &Client, node: &Name, force: bool, yes: bool) -> Result<u8, CommandError> {
    if !yes {
        confirm_waiting_replicas(client, node).await?;
    }
    let target = BackupTarget::Node { node: Some(node.clone()) }.to_string();
    let mut stored = client.call(ListBackups, [], &()).await?.volumes;
    stored.retain(|volume| volume.latest.is_some() && volume.target.as_ref() == Some(&target));
    request_action(client, node, if force { NodeAction::ForceRemove } else { NodeAction::Remove }).await?;
    output::line(&format!("node {node} is removed"))?;
    // Its disk is usually wiped next.
    for BackupStatus { owner, key, .. } in stored {
        output::line(&format!(
            "{} {node} has the backups of {owner} {key}; keep its data until `icefield backup list` shows a new one",
            style("!").yellow()
        ))?;
    }
    Ok(0)
}

/// Prompts for confirmation if replicas have their data on a node that is to be removed.
async fn confirm_waiting_replicas(client: &Client, node: &Name) -> Result<(), CommandError> {
    let volumes = client.volumes().await?.volumes;
    let attached = volumes.iter().filter(|volume| volume.node == *node && volume.state.is_attached());
    let owners: BTreeMap<_, _> = attached.map(|volume| (&volume.owner, &volume.recovery)).collect();
    if owners.is_empty() {
        return Ok(());
    }
    for (owner, recovery) in owners {
        output::line(&format!("{owner} will wait for its data on {node}"))?;
        output::line(&format!("  while {node} runs, `icefield volume move {owner} NODE` keeps the data"))?;
        recovery.iter().try_for_each(|step| output::line(&format!("  {step}")))?;
    }
    match apply::confirmed(&format!("Remove {node}?"))? {
        true => Ok(()),
        false => Err(CommandError::new(format!("{node} was not removed"))),
    }
}

/// Prints a node's state after a command has changed it.
pub(super) fn print_state(status: &NodeStatus) -> Result<(), CommandError> {
    let node = &status.name;
    output::line(&match status.state {
        NodeState::Undeclared => {
            format!("node {node} is not in the spec, so nothing is scheduled on it anyway")
        }
        state => format!("node {node} is {state}"),
    })?;
    Ok(())
}

pub(super) async fn request_action(
    client: &Client,
    node: &Name,
    action: NodeAction,
) -> Result<NodeStatus, CommandError> {
    with_hint(client, node, client.node(node, action).await).await
}

/// Adds a spelling suggestion to a node-not-found error.
pub(super) async fn with_hint<T>(
    client: &Client,
    node: &Name,
    response: Result<T, ClientError>,
) -> Result<T, CommandError> {
    match response {
        Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => {
            let status = client.status(None, connect::NO_WAIT).await?;
            let error = CommandError::new(body.message);
            Err(match icefield_spec::nearest(node.as_str(), status.nodes.iter().map(|node| node.name.as_str())) {
                Some(near) => error.hint(format!("did you mean {near}?")),
                None => error.hint("`icefield node list` shows the nodes"),
            })
        }
        response => Ok(response?),
    }
}
