use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Args;
use icefield_api::{ErrorCode, NodeAction, NodeState};
use icefield_client::ClientError;
use icefield_command::CommandError;
use icefield_fleet::local::Site;
use icefield_fleet::pool_image::image_directory;
use icefield_provision::local::{LocalMachine, SeedForm};
use icefield_spec::{Bytes, Name};
use serde::Serialize;

use super::site;
use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::apply::confirmed;
use crate::render::{Table, count};
use crate::{connect, output};

/// Deletes virtual machines with their disks, and removes their nodes from the cluster
#[derive(Debug, Args)]
pub(super) struct DestroyArgs {
    /// The machines
    #[arg(value_name = "NAME", required_unless_present = "all", conflicts_with = "all")]
    names: Vec<Name>,
    /// Delete all machines, their network, and their own cluster if they have one
    #[arg(long)]
    all: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

/// The machines as JSON.
#[derive(Debug, Serialize)]
struct MachinesJson {
    schema: u32,
    machines: Vec<MachineJson>,
}

#[derive(Debug, Serialize)]
struct MachineJson {
    name: Name,
    pool: Name,
    address: Ipv4Addr,
    /// The PID of its QEMU; `None` if it is off.
    pid: Option<i32>,
    /// The node's state; `None` if the cluster is unreachable.
    node: Option<NodeState>,
    cores: u64,
    memory: Bytes,
    seed: SeedForm,
}

pub(super) fn list(json: JsonArgs) -> Result<(), CommandError> {
    let mut machines = Vec::new();
    if let Some(site) = Site::open()? {
        let runtime = connect::runtime()?;
        let client = site::client(&site).map(|client| client.retry_for(Duration::ZERO));
        let nodes = client
            .ok()
            .and_then(|client| runtime.block_on(client.status(None, connect::NO_WAIT)).ok())
            .map(|status| status.nodes);
        machines.extend(site.machines()?.into_iter().map(|machine| MachineJson {
            pid: machine.process().pid(),
            node: nodes.iter().flatten().find(|node| node.name == machine.name).map(|node| node.state),
            address: site.bridge().address(machine.settings.slot).addr(),
            name: machine.name,
            pool: machine.settings.pool,
            cores: machine.settings.cores,
            memory: machine.settings.memory,
            seed: machine.settings.form,
        }));
    }
    if json.json {
        return output::json(&MachinesJson { schema: 1, machines });
    }
    if machines.is_empty() {
        return output::line("no local machines; create some with `icefield machine create POOL --on qemu`");
    }
    let mut table = Table::new(["MACHINE", "POWER", "NODE", "ADDRESS", "CORES", "MEMORY", "PID"]);
    for machine in machines {
        table.row([
            machine.name.to_string(),
            if machine.pid.is_some() { "on" } else { "off" }.into(),
            machine.node.map_or_else(|| "unknown".into(), |state| state.to_string()),
            machine.address.to_string(),
            machine.cores.to_string(),
            machine.memory.to_string(),
            machine.pid.map(|pid| pid.to_string()).unwrap_or_default(),
        ]);
    }
    output::print(&table.render())
}

pub(super) fn stop(name: &Name) -> Result<(), CommandError> {
    let _lock = Site::lock()?;
    let machine = Site::require()?.machine(name)?;
    machine.process().kill()?;
    output::line(&format!("{name} is powered off; start it with `icefield machine start {name}`"))
}

pub(super) fn start(name: &Name) -> Result<(), CommandError> {
    let _lock = Site::lock()?;
    let machine = Site::require()?.machine(name)?;
    let site = site::start(&ClusterArgs::default())?;
    if machine.process().pid().is_some() {
        output::line(&format!("{name} is already running"))
    } else {
        site.power_on(&machine, &output::Terminal)
    }
}

pub(super) fn destroy(arguments: &DestroyArgs) -> Result<(), CommandError> {
    let _lock = Site::lock()?;
    let site = Site::require()?;
    let named: Vec<LocalMachine> = arguments.names.iter().map(|name| site.machine(name)).collect::<Result<_, _>>()?;
    let machines: Vec<LocalMachine> = site
        .machines()?
        .into_iter()
        .filter(|machine| arguments.all || named.iter().any(|one| one.name == machine.name))
        .collect();
    let destroys_cluster = arguments.all && site.has_own_server();
    let question = format!(
        "Delete {} with all data{}?",
        match arguments.all {
            true => count(machines.len() as u64, "machine"),
            false => machines.iter().map(|machine| machine.name.as_str()).collect::<Vec<_>>().join(", "),
        },
        if destroys_cluster { ", and their cluster" } else { "" }
    );
    if !arguments.yes && !confirmed(&question)? {
        return Err(CommandError::new("nothing was deleted"));
    }
    let runtime = connect::runtime()?;
    for machine in machines {
        let name = &machine.name;
        site.destroy(&machine)?;
        output::line(&format!("{name} is deleted"))?;
        if destroys_cluster {
            continue;
        }
        let removed =
            site::client(&site).and_then(|client| match runtime.block_on(client.node(name, NodeAction::ForceRemove)) {
                // The machine never joined the cluster.
                Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => Ok(()),
                response => Ok(response.map(drop)?),
            });
        if let Err(error) = removed {
            output::report(
                &error.hint(format!("its node is still in the cluster; `icefield node remove {name}` removes it")),
            );
        }
    }
    if !arguments.all {
        return Ok(());
    }
    site::delete(site)?;
    let cluster = if destroys_cluster { ", their cluster and your login to it are" } else { " is" };
    output::line(&format!("their network{cluster} deleted; images stay in {}", image_directory()?.display()))
}
