use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{NodeState, NodeStatus};
use icefield_plan::GenerationNumber;
use icefield_spec::{Bytes, Cpu, FleetNode, Name};

use crate::State;
use crate::observe::Observations;
use crate::state::NodeRecord;

/// Returns every node that is declared, has joined or has registered, sorted by name; see [`listed_node`].
pub(super) fn nodes(state: &State, seen: &Observations) -> Vec<NodeStatus> {
    node_names(state).iter().filter_map(|name| listed_node(state, seen, name)).collect()
}

/// Returns the names of all nodes that the status may list.
pub(super) fn node_names(state: &State) -> BTreeSet<Name> {
    let declared = state.spec.iter().flat_map(|spec| spec.fleet()).map(|node| node.name);
    state.nodes.keys().chain(state.unseen_nodes()).cloned().chain(declared).collect()
}

/// Returns a node as the status lists it. A lost, undeclared node is listed only while replicas are placed on it.
pub(super) fn listed_node(state: &State, seen: &Observations, name: &Name) -> Option<NodeStatus> {
    let is_there = |record: &&NodeRecord| !record.lost || state.placed.on_node(name.as_str()).next().is_some();
    let listed = match state.spec.as_deref().and_then(|spec| spec.fleet_node(name.as_str())) {
        Some(declared) => Some(declared_node(state, seen, &declared)),
        None => state.nodes.get(name).filter(is_there).map(|record| undeclared_node(state, seen, name, record)),
    };
    if !state.is_unseen_node(name) {
        return listed;
    }
    let message = Some("has a certificate, but its agent has not sent a heartbeat yet".into());
    Some(NodeStatus { enrolled: true, message, ..listed.unwrap_or_else(|| unseen_node(name)) })
}

/// Returns one node; `None` if it is neither declared nor has ever joined.
pub fn node_status(state: &State, seen: &Observations, name: &Name) -> Option<NodeStatus> {
    if let Some(declared) = state.spec.as_deref().and_then(|spec| spec.fleet_node(name.as_str())) {
        return Some(declared_node(state, seen, &declared));
    }
    let known = state.nodes.get(name).map(|record| undeclared_node(state, seen, name, record));
    known.or_else(|| state.is_unseen_node(name).then(|| unseen_node(name)))
}

/// Returns the status of a node of which only the name is known.
pub fn unseen_node(name: &Name) -> NodeStatus {
    NodeStatus {
        name: name.clone(),
        state: NodeState::Joining,
        labels: BTreeMap::from([("node".to_owned(), name.to_string())]),
        address: None,
        enrolled: false,
        started: None,
        cpu: Cpu::default(),
        cpu_used: Cpu::default(),
        memory: Bytes::default(),
        memory_used: Bytes::default(),
        replicas: 0,
        generation: GenerationNumber::NONE,
        applied: None,
        info: Default::default(),
        system: None,
        returns: None,
        risk: None,
        clock: None,
        log_sinks: Vec::new(),
        problems: Vec::new(),
        message: None,
    }
}

fn declared_node(state: &State, seen: &Observations, declared: &FleetNode<'_>) -> NodeStatus {
    let record = state.nodes.get(&declared.name);
    let progress = match record {
        None => NodeState::Joining,
        Some(record) if record.removed => NodeState::Joining,
        Some(record) if record.lost => NodeState::Lost,
        Some(_) if seen.health().is_suspect(declared.name.as_str()) => NodeState::Suspect,
        Some(record) if record.draining => NodeState::Draining,
        Some(record) if record.cordoned => NodeState::Cordoned,
        Some(_) => NodeState::Ready,
    };
    let size = state.node_size(declared);
    let node = NodeStatus {
        state: progress,
        labels: state.labels(declared),
        address: declared.address.map(str::to_owned),
        cpu: size.cpu,
        memory: size.memory,
        ..unseen_node(&declared.name)
    };
    let mut node = seen_node(state, seen, record, node);
    if record.is_some_and(|record| record.removed) {
        node.message = Some("was removed but is still declared; waiting for a machine to join under its name".into());
    }
    node
}

fn undeclared_node(state: &State, seen: &Observations, name: &Name, record: &NodeRecord) -> NodeStatus {
    let node = NodeStatus {
        state: NodeState::Undeclared,
        cpu: record.capacity.cpu,
        memory: record.capacity.memory,
        ..unseen_node(name)
    };
    seen_node(state, seen, Some(record), node)
}

/// Adds what the state and the heartbeats know of the node beyond its spec.
fn seen_node(state: &State, seen: &Observations, record: Option<&NodeRecord>, mut node: NodeStatus) -> NodeStatus {
    let mut cpu = 0_u64;
    let mut memory = 0_u64;
    for (replica, _) in state.placed.on_node(node.name.as_str()) {
        node.replicas += 1;
        if let Some(size) = state.size_of(replica)
            && state.services.contains_key(&replica.service)
        {
            cpu = cpu.saturating_add(size.cpu.millis());
            memory = memory.saturating_add(size.memory.get());
        }
    }
    node.risk = state.risks.get(&node.name).copied();
    node.cpu_used = Cpu::from_millis(cpu);
    node.memory_used = Bytes::new(memory);
    node.enrolled = state.is_enrolled(&node.name);
    if let Some(record) = record {
        node.started = Some(record.started);
        node.address = Some(record.address.clone());
        node.generation = record.generation;
        node.info.clone_from(&record.info);
    }
    if let Some(observed) = seen.node(node.name.as_str()) {
        node.applied = Some(observed.generation);
        node.message = observed.handing_over.then(|| "agent exited for a handover; waiting for the new agent".into());
        node.problems.clone_from(&observed.problems);
        node.clock = observed.clock.as_deref().cloned();
        node.system = observed.system.clone();
        node.log_sinks.clone_from(&observed.log_sinks);
    }
    node.returns = seen.health().flapping.get(&node.name).copied();
    if state.unreachable.contains_key(&node.name) || seen.reachability.is_unreachable(&node.name) {
        node.message = Some("unreachable: the machine does not respond".into());
    }
    if seen.health().held.contains_key(&node.name) {
        node.message =
            Some("suspected network partition: failover is held, so its replicas are not rescheduled yet".into());
    }
    node
}
