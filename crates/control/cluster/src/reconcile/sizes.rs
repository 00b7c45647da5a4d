//! Resizes replicas to the desired size of their service.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::ResizeReason;
use icefield_autoscale::overload::growth_capacity;
use icefield_placement::ReplicaId;
use icefield_spec::{Bytes, Cpu, Name, Service, ServiceName, Size, Unit};

use super::budget::DisruptionBudget;
use super::controllers::Pass;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::MoveKind;
use crate::state::{SizeChange, SizeGrants};
use crate::{Command, State};

/// Returns the command that doubles the memory of services with an OOM-killed replica.
///
/// A node's report is trusted only for the replicas placed on it, and only for their current limit.
pub(super) fn after_oom_kills(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let change = |node: &Name, (replica, limit): &(ReplicaId, Bytes)| {
        let record = state.services.get(&replica.service)?;
        let unit = record.target_unit()?;
        let from = record.desired_size(unit);
        let is_true = state.placed.get(replica)?.node == *node && state.size_of(replica)?.memory == *limit;
        let to = unit.nearest_size(Size { memory: Bytes::new(limit.get().saturating_mul(2)), ..from });
        let service = replica.service.clone();
        let reason = ResizeReason::Killed(*limit);
        (is_true && from.memory <= *limit && to.memory > from.memory).then_some(SizeChange {
            service,
            from,
            to,
            reason,
        })
    };
    let changes = seen
        .examined_reports()
        .flat_map(|(node, observed)| observed.killed.iter().filter_map(|kill| change(node, kill)));
    let changes: BTreeMap<ServiceName, SizeChange> = changes.map(|change| (change.service.clone(), change)).collect();
    let changes: Vec<SizeChange> = changes.into_values().collect();
    (!changes.is_empty()).then_some(Command::Resize { at: now, changes })
}

/// Returns the command that gives the next replicas their sizes, or else the one that moves replicas to nodes with capacity for them.
///
/// A replica grows only into free capacity of its node and its quota; see also [`growth_capacity`]. Replicas that have to restart for it,
/// or to move, do so by the rules of a rollout. Only a replica that waits for memory is moved, never its neighbours. CPU is no limit, so
/// `overload` decides about moves for it.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    if !state.services.values().any(|record| record.sizes.as_ref().is_some_and(|sizes| !sizes.is_settled())) {
        return None;
    }
    let wanted = pass.planner.desired_replicas().clone();
    let mut round = GrantRound {
        state,
        budget: DisruptionBudget::new(state, seen, &wanted, now),
        planner: pass.planner,
        nodes: BTreeMap::new(),
        quotas: BTreeMap::new(),
        short_of_memory: BTreeSet::new(),
    };
    let mut grants = SizeGrants::new();
    for (name, record) in &state.services {
        if record.sizes.as_ref().is_some_and(|sizes| !sizes.is_settled())
            && let Some(service) = state.spec.as_ref()?.services.get(name)
        {
            round.grant(name, service, &mut grants);
        }
    }
    if !grants.is_empty() {
        return Some(Command::GrantSizes { at: now, seen: state.version, grants });
    }
    let short_of_memory = round.short_of_memory;
    if short_of_memory.is_empty() {
        return None;
    }
    let plan = |planner: &mut IncrementalPlanner| planner.with_desired_memory(state, &short_of_memory);
    pass.move_replicas(MoveKind::Resize, (state.version, &short_of_memory), plan).ok()
}

/// True if the cluster may take a replica of `service` with `unit` to another node for its size.
pub(super) fn can_move(service: &Service, unit: &Unit) -> bool {
    !service.daemon && !unit.is_pinned() && !unit.is_singleton()
}

/// One pass over all replicas with a pending resize.
struct GrantRound<'a> {
    state: &'a State,
    budget: DisruptionBudget<'a>,
    planner: &'a mut IncrementalPlanner,
    /// The remaining capacity of each node examined so far.
    nodes: BTreeMap<Name, Size>,
    /// The remaining capacity of each quota examined so far.
    quotas: BTreeMap<Name, Size>,
    /// The replicas that should move, because their nodes have too little memory.
    short_of_memory: BTreeSet<ReplicaId>,
}

impl GrantRound<'_> {
    fn grant(&mut self, name: &ServiceName, service: &Service, grants: &mut SizeGrants) {
        let state = self.state;
        let Some(record) = state.services.get(name) else { return };
        if state.waiting_for_size(name).next().is_none() {
            grants.insert(name.clone(), Vec::new());
        }
        let quota = service.namespace.as_ref().and_then(|namespace| self.planner.free_quota_in(namespace));
        let mut unlimited = Size { cpu: Cpu::from_millis(u64::MAX), memory: Bytes::new(u64::MAX) };
        let quota = quota.map_or(&mut unlimited, |(namespace, left)| self.quotas.entry(namespace).or_insert(left));
        let was_killed = record.sizes.as_ref().is_some_and(|sizes| sizes.killed.is_some());
        let mut waiting: Vec<_> = state.waiting_for_size(name).collect();
        waiting.sort_by_cached_key(|(index, ..)| self.budget.view(&ReplicaId::new(name.clone(), *index)).is_active());
        for (index, node, unit) in waiting {
            let replica = ReplicaId::new(name.clone(), index);
            let room = self.nodes.entry(node.clone()).or_insert_with(|| free_capacity_on(state, self.planner, node));
            let from = record.size_of(index, unit);
            let wanted = record.desired_size(unit);
            let allowed = within(from, wanted, *quota);
            let mut to = within(from, allowed, *room);
            if to.memory != allowed.memory && can_move(service, unit) {
                self.short_of_memory.insert(replica.clone());
            }
            if was_killed && to.memory < wanted.memory {
                to.memory = with_free_memory(from.memory, room.memory.min(quota.memory));
            }
            if to == from {
                continue;
            }
            if unit.resize_needs_restart(from, to) {
                let waits = self.budget.view(&replica).serves() && self.budget.check_no_rollout(name).is_err();
                if waits || self.budget.take(&[replica]).is_err() {
                    continue;
                }
            }
            *room = less_growth(*room, from, to);
            *quota = less_growth(*quota, from, to);
            grants.entry(name.clone()).or_default().push((index, to));
        }
    }
}

/// Returns the capacity that the replicas of a node may grow into.
fn free_capacity_on(state: &State, planner: &mut IncrementalPlanner, node: &Name) -> Size {
    let free = planner.free_capacity_on(node);
    let declared = state.spec.as_ref().and_then(|spec| spec.fleet_node(node.as_str()));
    Size {
        cpu: declared.map_or(free.cpu, |declared| growth_capacity(state.node_size(&declared).cpu, free.cpu)),
        ..free
    }
}

/// Returns `to`, except for the resources whose growth is more than `room`.
fn within(from: Size, to: Size, room: Size) -> Size {
    Size {
        cpu: if to.cpu.millis().saturating_sub(from.cpu.millis()) <= room.cpu.millis() { to.cpu } else { from.cpu },
        memory: if to.memory.get().saturating_sub(from.memory.get()) <= room.memory.get() {
            to.memory
        } else {
            from.memory
        },
    }
}

/// Adds the whole mebibytes that are `free` to `memory`, if they are at least an eighth of it. Less is not worth a restart.
const fn with_free_memory(memory: Bytes, free: Bytes) -> Bytes {
    let more = free.get() >> 20 << 20;
    if more >= memory.get() / 8 { Bytes::new(memory.get() + more) } else { memory }
}

/// Subtracts the growth between two sizes from `room`. Capacity freed by shrinking counts from the next decision on.
const fn less_growth(room: Size, from: Size, to: Size) -> Size {
    Size {
        cpu: Cpu::from_millis(room.cpu.millis() - to.cpu.millis().saturating_sub(from.cpu.millis())),
        memory: Bytes::new(room.memory.get() - to.memory.get().saturating_sub(from.memory.get())),
    }
}
