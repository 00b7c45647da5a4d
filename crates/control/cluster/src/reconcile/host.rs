use icefield_api::{DriverCheck, NodeInfo, RolloutState};
use icefield_placement::{Host, Schedulability};
use icefield_spec::{Amount, CLOCK_LABEL, ClusterNetwork, FleetNode, Machine, Name, Nanos, Size, Spec, Unit};

use super::demands::ADDRESS_RESOURCE;
use crate::State;
use crate::state::placement::reservations::add;
use crate::state::{BaseRecord, NodeRecord};

/// The treatment of nodes that are declared and have not joined yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnjoinedNodes {
    /// The scheduler ignores nodes that have not joined.
    Absent,
    /// They count as if they had joined without replicas, to show the placement after they have joined. Clocks that
    /// were not graded yet count as perfect, and nodes have the drivers that a pending system brings.
    Expected,
}

/// Describes a declared node for the placement engine. Returns `None` if the node has not joined, or was removed.
pub(super) fn host(state: &State, node: &FleetNode<'_>, joining: UnjoinedNodes) -> Option<Host> {
    let spec = state.spec.as_deref()?;
    let Some(record) = state.nodes.get(&node.name).filter(|record| !record.removed) else {
        return (joining == UnjoinedNodes::Expected).then(|| declared_host(spec, node));
    };
    let mut host = ready_host(node);
    Size { cpu: host.cpu, memory: host.memory } = state.node_size(node);
    if let Some(ports) = record.capacity.ports {
        host.ports = ports;
    }
    host.labels = state.labels(node);
    host.labels.extend(
        state.avoided_risk_level(&node.name).map(|level| (super::risks::RISK_LABEL.to_owned(), level.to_string())),
    );
    let is_expected =
        joining == UnjoinedNodes::Expected && record.clock.is_none() && spec.time_source_of(node).is_some();
    let clock = if is_expected { Some(Nanos::default()) } else { state.clock_error(&node.name) };
    host.labels.extend(clock.map(clock_label));
    host.drivers = Some(record.drivers.iter().cloned().collect());
    let is_unproven = |check: &DriverCheck| match check {
        DriverCheck::Passed => false,
        DriverCheck::Pending => joining == UnjoinedNodes::Absent,
        DriverCheck::Failed(_) => true,
    };
    let unproven = record.info.driver_checks.iter().filter(|(_, check)| is_unproven(check));
    host.unproven_drivers = unproven.map(|(driver, _)| driver.to_string()).collect();
    if joining == UnjoinedNodes::Expected {
        for driver in pending_drivers(state, node) {
            host.unproven_drivers.remove(driver);
            host.drivers.get_or_insert_default().insert(driver.clone());
        }
    }
    // Nothing that is built for one architecture runs on a node that has another one than it declares.
    let is_mismatch = architecture_mismatch(node.machine, &record.info).is_some();
    host.system = Some(if is_mismatch { "" } else { node.machine.actual_system(&record.info.system) }.to_owned());
    host.has_server = state.is_server(&node.name);
    host.schedulability = schedulability(state, &node.name, record);
    let mut reserve = Size { cpu: host.reserve.cpu, memory: host.reserve.memory };
    for standby in state.standby_capacity(&node.name) {
        reserve = add(reserve, standby.size);
        for (resource, taken) in &standby.resources {
            host.resources
                .entry(resource.clone())
                .and_modify(|all| *all = all.with_value(all.get().saturating_sub(taken.get())));
        }
    }
    Size { cpu: host.reserve.cpu, memory: host.reserve.memory } = add(reserve, state.reservations.on(&node.name));
    Some(host)
}

/// Returns the drivers of a system that `node` is yet to switch to.
pub(crate) fn pending_drivers<'a>(state: &'a State, node: &FleetNode<'_>) -> &'a [String] {
    let pending = || {
        let name = node.machine.base.as_ref()?;
        let record = state.bases.get(name)?;
        let has_switched = record
            .nodes
            .get(&node.name)
            .is_some_and(|own| own.system == record.target && own.progress.is_ready_long_enough());
        let base = state.spec.as_deref()?.bases.get(name)?;
        (!has_switched && base.system.as_ref() == Some(&record.target)).then_some(base.drivers.as_slice())
    };
    pending().unwrap_or_default()
}

/// Returns true while a base rolls out that has the driver of `unit`.
pub(crate) fn awaits_driver(state: &State, unit: &Unit) -> bool {
    let is_rolling_out = |record: &BaseRecord| record.rollout.state == RolloutState::Progressing;
    // The failure of one base may hold up the others for ever.
    let is_stuck = |record: &BaseRecord| !is_rolling_out(record) && record.rollout.state != RolloutState::Done;
    let mut bases = state.spec.iter().flat_map(|spec| &spec.bases);
    !state.bases.values().any(is_stuck)
        && bases.any(|(name, base)| {
            state.bases.get(name).is_some_and(is_rolling_out)
                && base.drivers.iter().any(|driver| driver == unit.run.driver())
        })
}

/// Returns the declared system type of a node whose agent has reported another one.
pub(crate) fn architecture_mismatch<'a>(machine: &'a Machine, info: &NodeInfo) -> Option<&'a str> {
    (!info.system.is_empty() && machine.actual_system(&info.system) != info.system.as_str()).then_some(&machine.system)
}

/// Describes a node that is known only from its spec. If it has a time source, its clock is assumed to be perfect.
pub(super) fn declared_host(spec: &Spec, node: &FleetNode<'_>) -> Host {
    let mut host = ready_host(node);
    host.labels.extend(spec.time_source_of(node).map(|_| clock_label(Nanos::default())));
    host
}

fn ready_host(node: &FleetNode<'_>) -> Host {
    let mut host = Host::ready(node);
    host.resources.insert(ADDRESS_RESOURCE.into(), Amount::Count(ClusterNetwork::REPLICA_OCTETS.len() as u64));
    host
}

fn clock_label(error: Nanos) -> (String, String) {
    (CLOCK_LABEL.to_owned(), error.get().to_string())
}

/// Returns the schedulability of a registered node.
///
/// The engine does not move the replicas of a draining node: they leave step by step, see [`super::drain`]. If the node
/// is lost as well, its replicas serve nobody, and all leave at once.
pub(super) fn schedulability(state: &State, node: &Name, record: &NodeRecord) -> Schedulability {
    if record.lost && record.draining {
        Schedulability::Evicting
    } else if record.lost {
        Schedulability::Lost
    } else if record.draining {
        Schedulability::Draining
    } else if record.cordoned {
        Schedulability::Cordoned
    } else if state.node_conditions.has_full_disk(node) {
        Schedulability::Full
    } else if state.node_conditions.has_unreadable_config(node) {
        Schedulability::Incompatible
    } else {
        Schedulability::Ready
    }
}
