//! The moves of replicas with `cpu = auto()` away from nodes that are likely to run short of CPU.

use std::collections::BTreeMap;

use icefield_autoscale::overload::{Load, LoadedNode, RebalanceMove, max_daily_moves, rebalance_moves};
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::{Cpu, Name, Service, ServiceName};

use super::controllers::Pass;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::MoveKind;
use crate::observe::ExpectedLoads;
use crate::{Command, State};

/// Returns the command for the best move within the availability limits, unless the daily move budget is exhausted.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let loads = Some(&seen.loads).filter(|loads| now < loads.until)?;
    let plan = |planner: &mut IncrementalPlanner| alternatives(state, loads, planner).unwrap_or_default();
    let command = pass.move_replicas(MoveKind::Overload, (loads.until, loads.moves()), plan).ok()?;
    pass.findings.relief = moved_by(&command);
    Some(command)
}

/// Returns the replica that a command of [`due`] moves, and its new node.
fn moved_by(command: &Command) -> Option<(ReplicaId, Name)> {
    let Command::Place { changes, .. } = command else { return None };
    let Change { replica, kind: ChangeKind::Move { to, .. }, .. } = changes.first()? else { return None };
    Some((replica.clone(), to.node.clone()))
}

/// Returns the cost of moving one replica, in points; `None` if the service is exempt from overload moves.
fn move_cost(service: &Service) -> Option<u32> {
    let may_move = service.unit.auto_cpu().is_some() && super::sizes::can_move(service, &service.unit);
    may_move.then_some(service.rules.move_cost.unwrap_or(0))
}

/// True if a replica waits for more memory. Such a replica is not moved against overload, which could undo its move for memory.
fn lacks_memory(state: &State, replica: &ReplicaId) -> bool {
    let wanted =
        state.services.get(&replica.service).and_then(|record| Some(record.desired_size(record.target_unit()?)));
    wanted.zip(state.size_of(replica)).is_some_and(|(wanted, present)| present.memory < wanted.memory)
}

/// Returns the worthwhile moves, best first; `None` if the daily move budget is exhausted.
fn alternatives(state: &State, loads: &ExpectedLoads, planner: &mut IncrementalPlanner) -> Option<Vec<Change>> {
    let spec = state.spec.as_deref()?;
    let services: Vec<&ServiceName> = loads.by_service.keys().collect();
    let costs: Vec<Option<u32>> = services.iter().map(|name| spec.services.get(*name).and_then(move_cost)).collect();
    let placed = |service: usize| state.placed.placement().service(services[service].as_str());
    let movable_replicas = (0..services.len()).filter(|service| costs[*service].is_some()).flat_map(placed).count();
    if loads.moves() >= max_daily_moves(movable_replicas) {
        return None;
    }
    let cpus: BTreeMap<Name, _> = spec.fleet().map(|node| (node.name.clone(), state.node_size(&node).cpu)).collect();
    let names: Vec<&Name> = cpus.keys().collect();
    let (nodes, replicas): (Vec<LoadedNode>, Vec<Vec<&ReplicaId>>) =
        cpus.iter().map(|(node, cpu)| loaded(state, node, *cpu, &services)).unzip();
    let destinations = |node: usize, at: usize| {
        let good = planner.equally_good_nodes(replicas[node][at]);
        good.iter().filter_map(|name| names.binary_search(&name).ok()).collect()
    };
    let change = |relief: RebalanceMove| {
        let replica = replicas[relief.from][relief.replica].clone();
        let from = names[relief.from].clone();
        let [mean, peak] = relief.load.as_cpu();
        let cpu = nodes[relief.from].cpu;
        let reason = format!("{from} risks overload: its replicas use {mean} of {cpu} cpu, and {peak} at their peak");
        // The ports are chosen when the move is checked.
        let revision = state.placed.get(&replica)?.revision;
        let to = Assignment { node: names[relief.to].clone(), revision, ports: Default::default() };
        Some(Change { replica, kind: ChangeKind::Move { from, to }, reason })
    };
    let loads: Vec<Load> = loads.by_service.values().copied().collect();
    let cost = |node: usize, at: usize| {
        if lacks_memory(state, replicas[node][at]) { None } else { costs[nodes[node].services[at]] }
    };
    let rebalance_moves = rebalance_moves(&loads, &nodes, cost, destinations);
    Some(rebalance_moves.into_iter().filter_map(change).collect())
}

/// Returns a node with its replicas of the `measured` services, and those replicas in the same order. `measured` must be sorted.
fn loaded<'a>(
    state: &'a State,
    node: &'a Name,
    cpu: Cpu,
    measured: &[&ServiceName],
) -> (LoadedNode, Vec<&'a ReplicaId>) {
    let mut services = Vec::new();
    let mut replicas = Vec::new();
    let mut unmeasured = 0_u64;
    for (replica, _) in state.placed.on_node(node.as_str()) {
        if let Ok(service) = measured.binary_search(&&replica.service) {
            services.push(service);
            replicas.push(replica);
        } else {
            unmeasured = unmeasured.saturating_add(state.size_of(replica).map_or(0, |size| size.cpu.millis()));
        }
    }
    (LoadedNode { cpu, services, unmeasured: Cpu::from_millis(unmeasured) }, replicas)
}
