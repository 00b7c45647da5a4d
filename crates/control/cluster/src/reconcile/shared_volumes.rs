//! Places the users of shared volumes that do not exist yet.
//!
//! The engine knows only pins. A group that has any volume is pinned to its node. For a new group, the engine places a *probe*: one of its
//! replicas, with the requests and constraints of all of them. That includes those that still wait for their dependencies.

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::{ChangeKind, Demand, Engine, ReplicaId, Solution};
use icefield_spec::{Amount, Bytes, Cpu, Job, Name, ServiceName};

use super::demands::Demands;
use super::desired_replicas::DesiredReplicas;
use super::job_demands::JobInputs;
use crate::State;
use crate::state::{ServiceRecord, VolumeGroup};

/// The demands of a service or job.
struct GroupMember {
    name: ServiceName,
    /// Those with shared volumes, and with replicas that nothing pins yet.
    unpinned: Vec<Demand>,
    others: Vec<Demand>,
}

/// Pins the unpinned users of shared volumes in an engine that is in sync with `state`. If no node fits a group, its probe stays in their
/// place, and explains why. Returns the services and jobs whose demands were changed.
pub(super) fn place_groups(
    engine: &mut Engine,
    state: &State,
    demands: Demands,
    wanted: &DesiredReplicas,
) -> BTreeSet<ServiceName> {
    let mut changed = BTreeSet::new();
    let mut probed = Vec::new();
    for group in state.volume_groups() {
        if group.shared.iter().all(|volume| state.volumes.pin(volume).is_some()) {
            continue;
        }
        let members: Vec<GroupMember> =
            group.users.iter().filter_map(|user| GroupMember::of(state, demands, wanted, user)).collect();
        let Some(first) = members.iter().find(|member| !member.unpinned.is_empty()) else { continue };
        changed.extend(members.iter().map(|member| member.name.clone()));
        if let Some(node) = state.volumes.group_pin(&group) {
            pin_members(engine, members, node);
            continue;
        }
        // The probe replaces the replicas of older revisions too, which would otherwise count twice.
        for member in &members {
            engine.set_service(member.name.clone(), Vec::new());
        }
        let probe = probe(state, demands, &group, &first.unpinned[0]);
        engine.set_service(first.name.clone(), vec![probe.clone()]);
        probed.push((ReplicaId::new(first.name.clone(), probe.indexes[0]), probe, members));
    }
    if probed.is_empty() {
        return changed;
    }
    let solution = engine.solve();
    let nodes = new_nodes(&solution);
    for (replica, probe, members) in probed {
        if let Some(node) = nodes.get(&replica) {
            pin_members(engine, members, node);
            continue;
        }
        for GroupMember { name, mut others, .. } in members {
            if name == replica.service {
                others.push(probe.clone());
            }
            engine.set_service(name, others);
        }
    }
    changed
}

/// Returns the node that each unit of a service with shared volumes is pinned to.
pub(super) fn shared_pins(state: &State, name: &ServiceName, record: &ServiceRecord) -> Vec<Option<Name>> {
    let sharing = record.units.values().filter(|planned| planned.unit.shared_volumes().next().is_some());
    sharing.map(|planned| state.volumes.shared_pin(name, &planned.unit).cloned()).collect()
}

/// Pins the replicas of `demand` that have no pin yet.
pub(super) fn pin_remaining(demand: &mut Demand, node: &Name) {
    for index in &demand.indexes {
        demand.pins.entry(*index).or_insert_with(|| node.clone());
    }
}

impl GroupMember {
    /// Returns `None` if the service or job is no longer declared.
    fn of(state: &State, demands: Demands, wanted: &DesiredReplicas, name: &ServiceName) -> Option<Self> {
        let spec = state.spec.as_deref()?;
        let all = match spec.services.get(name) {
            Some(service) => demands.make(state, wanted, name, service, state.services.get(name)?),
            None => JobInputs::of(state, name)?.demands(demands, state, name, spec.jobs.get(name)?),
        };
        let (unpinned, others): (Vec<_>, _) = all.into_iter().partition(|demand| {
            let shares =
                state.unit(name, demand.revision).is_some_and(|planned| planned.unit.shared_volumes().next().is_some());
            shares && demand.pins.len() < demand.indexes.len()
        });
        Some(Self { name: name.clone(), unpinned, others })
    }
}

fn pin_members(engine: &mut Engine, members: Vec<GroupMember>, node: &Name) {
    for GroupMember { name, mut unpinned, others } in members {
        unpinned.iter_mut().for_each(|demand| pin_remaining(demand, node));
        engine.set_service(name, [others, unpinned].concat());
    }
}

fn new_nodes(solution: &Solution) -> BTreeMap<&ReplicaId, &Name> {
    let placed = solution.changes.iter().filter_map(|change| match &change.kind {
        ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => {
            Some((&change.replica, &to.node))
        }
        ChangeKind::Remove { .. } => None,
    });
    placed.collect()
}

/// Returns the demand of the first replica of `first`, enlarged to that of the whole group.
pub(super) fn probe(state: &State, demands: Demands, group: &VolumeGroup, first: &Demand) -> Demand {
    let mut probe =
        Demand { cpu: Cpu::from_millis(0), memory: Bytes::default(), resources: BTreeMap::new(), ..first.clone() };
    probe.indexes.truncate(1);
    // An affinity to another member cannot hold while the probe stands in for it.
    probe.rules.affinity.clear();
    let Some(spec) = state.spec.as_deref() else { return probe };
    for user in &group.users {
        let Some(service) = spec.services.get(user).cloned().or_else(|| spec.jobs.get(user).map(Job::as_service))
        else {
            continue;
        };
        let count = if state.is_job(user) { 1 } else { service.replicas };
        if count > 0 {
            enlarge(&mut probe, demands.demand(first.revision, &service.unit, &service, Vec::new(), None), count);
        }
    }
    probe
}

/// Adds the requests and constraints of `count` replicas to `probe`.
fn enlarge(probe: &mut Demand, member: Demand, count: u32) {
    let add = |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(count.into())).min(Amount::MAX);
    probe.cpu = Cpu::from_millis(add(probe.cpu.millis(), member.cpu.millis()));
    probe.memory = Bytes::new(add(probe.memory.get(), member.memory.get()));
    for (resource, amount) in member.resources {
        let sum = probe.resources.entry(resource).or_insert(amount.with_value(0));
        *sum = sum.with_value(add(sum.get(), amount.get()));
    }
    for port in member.ports.into_values() {
        if let Some(number) = port.number()
            && probe.ports.values().all(|own| own.number() != Some(number))
            && let Ok(name) = Name::new(&format!("port-{number}"))
        {
            probe.ports.insert(name, port);
        }
    }
    for (label, condition) in member.rules.require {
        probe.rules.require.entry(label).or_insert(condition);
    }
    probe.rules.tolerate.retain(|taint| member.rules.tolerate.contains(taint));
    probe.driver = probe.driver.take().or(member.driver);
    probe.systems = probe.systems.take().into_iter().chain(member.systems).reduce(|own, other| &own & &other);
    probe.privileges.retain(|privilege| !member.privileges.contains(privilege));
    probe.privileges.extend(member.privileges);
}
