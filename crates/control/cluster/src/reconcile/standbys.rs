//! Chooses the nodes of standbys, and decides when they take over.

use std::collections::BTreeSet;

use icefield_api::{OrphanReason, StandbyReport, StateVersion, VolumeRemoval};
use icefield_placement::{Demand, ReplicaId, Schedulability};
use icefield_plan::StandbyId;
use icefield_spec::{Millis, Name, Prefer, Revision, Service, Size, Timestamp};

use super::controllers::Pass;
use super::demands::Demands;
use super::holders::latest_lease_expiry;
use super::host::schedulability;
use super::shared_volumes::probe;
use crate::observe::Observations;
use crate::state::{Outage, Standby, StandbyCapacity, StandbyGroup, SwitchProgress, VolumeStep};
use crate::{Command, State};

/// The time for which a standby stays on a lost node. A reboot should not cost a full copy.
const NODE_PATIENCE: Millis = Millis::new(600_000);
/// The time after an aborted switchover before the next. Each may stop the replicas.
const RETRY_DELAY: Millis = Millis::new(300_000);

/// The results that hold until the state changes.
#[derive(Debug, Default)]
pub(super) struct StandbyCache {
    basis: Option<StateVersion>,
    groups: Vec<StandbyGroup>,
    /// The nodes that were suspect, and those that standbys had to leave, when all standbys were last found to be in place.
    settled: Option<[BTreeSet<Name>; 2]>,
}

impl StandbyCache {
    fn update(&mut self, state: &State) {
        if self.basis != Some(state.basis) {
            *self = Self { basis: Some(state.basis), groups: state.standby_groups(), settled: None };
        }
    }
}

/// The reason why a standby does not take over from a lost node by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailoverObstacle {
    /// Its node has reported no complete copy.
    NoCopy,
    /// The lost node has shut down in order.
    Announced,
    /// More would be lost than the user accepts.
    Loss,
    /// The replicas could not start on its node, or might go on writing on the lost one.
    Unsafe,
}

/// Returns the report of a standby's node about it, and the time of its copy.
pub(crate) fn standby_report<'a>(
    seen: &'a Observations,
    id: StandbyId,
    standby: &Standby,
) -> Option<(&'a StandbyReport, Option<Timestamp>)> {
    seen.node(standby.node.as_str())?.standby(id)
}

/// Returns the most that a failover during `outage` would lose, if there is a copy, and the reason to wait.
pub(crate) fn judge_failover(
    state: &State,
    seen: &Observations,
    group: &StandbyGroup,
    (id, standby): (StandbyId, &Standby),
    outage: Outage,
) -> (Option<Millis>, Option<FailoverObstacle>) {
    let report = standby_report(seen, id, standby);
    let copy = report.and_then(|(report, time)| report.copy.as_ref().zip(time));
    let Some((copy, time)) = copy.filter(|(copy, _)| group.volumes.iter().all(|id| copy.epochs.contains_key(id)))
    else {
        return (None, Some(FailoverObstacle::NoCopy));
    };
    let loss = outage.writes_until - time;
    // With other epochs, an operator may have chosen other data since.
    let is_of_this_data = copy.epochs == state.planned_standby(id, standby).epochs();
    let obstacle = if outage.is_announced {
        Some(FailoverObstacle::Announced)
    } else if group.policy.max_loss.is_none_or(|max_loss| loss > max_loss) {
        Some(FailoverObstacle::Loss)
    } else {
        let is_safe = is_of_this_data
            && can_take_over(state, standby)
            && state.unfenced_user(&group.owners).is_none()
            && state.check_failover(group.owner()).is_ok();
        (!is_safe).then_some(FailoverObstacle::Unsafe)
    };
    (Some(loss), obstacle)
}

/// True if the replicas of `standby` could start on its node now.
pub(crate) fn can_take_over(state: &State, standby: &Standby) -> bool {
    let is_ready = |record| schedulability(state, &standby.node, record) == Schedulability::Ready;
    standby.capacity.is_some() && state.nodes.get(&standby.node).is_some_and(is_ready)
}

/// True if a drain would switch over to `standby`.
pub(crate) fn can_switch_over(
    state: &State,
    seen: &Observations,
    id: StandbyId,
    standby: &Standby,
    now: Timestamp,
) -> bool {
    can_take_over(state, standby)
        && standby.aborted_at.is_none_or(|at| now - at >= RETRY_DELAY)
        && seen.node(standby.node.as_str()).is_some_and(|observed| !observed.departing)
        && standby_report(seen, id, standby).is_none_or(|(report, _)| report.failure.is_none())
}

fn set(state: &State, id: StandbyId, standby: Option<Standby>) -> VolumeStep {
    VolumeStep::SetStandby { seen: state.version, id, standby: standby.map(Box::new) }
}

/// Returns the next step towards a failover from a lost node, or towards a switchover from one that is drained or shuts down.
pub(super) fn take_over(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, config, now, .. } = *pass;
    let cache = &mut pass.memory.standbys;
    let step = state.standbys.iter().find_map(|(id, standby)| {
        let (source, observed) = (state.nodes.get(&standby.from)?, seen.node(standby.from.as_str()));
        if !source.lost && !source.draining && !observed.is_some_and(|observed| observed.departing) {
            return None;
        }
        cache.update(state);
        let group = cache.groups.iter().find(|group| group.volumes == standby.volumes && group.from == standby.from)?;
        let (owner, running) = (group.owner().clone(), state.move_of(group.owner()));
        if !source.lost {
            let is_due = running.is_none()
                && can_switch_over(state, seen, *id, standby, now)
                && state.check_move(&owner, &standby.node).is_ok();
            return is_due.then(|| VolumeStep::Move { owner, node: standby.node.clone() });
        }
        let Some(outage) = standby.outage else {
            let writes_until = latest_lease_expiry(seen, config.inherited_lease(state, now), standby.from.as_str());
            let is_announced = observed.is_some_and(|observed| observed.leaving || observed.departing);
            let outage = Some(Outage { writes_until, is_announced });
            return Some(set(state, *id, Some(Standby { outage, ..standby.clone() })));
        };
        let is_due = running.is_none_or(|running| !running.is_failover)
            && judge_failover(state, seen, group, (*id, standby), outage).1.is_none();
        is_due.then_some(VolumeStep::FailOver { seen: state.version, owner })
    })?;
    Some(Command::Volume { at: now, step })
}

/// Returns the next command that gives a group its standby, or removes what is no longer needed.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    // Until the recovery has ended, the state may not know which copy is the last one.
    if state.recovery.is_some() {
        return None;
    }
    let step = superseded_original(state, seen).or_else(|| {
        let unfit = state.standbys.values().filter(|standby| must_leave(state, seen, standby, now));
        let inputs = [seen.health().suspects.clone(), unfit.map(|standby| standby.node.clone()).collect()];
        pass.memory.standbys.update(state);
        if pass.memory.standbys.settled.as_ref() == Some(&inputs) {
            return None;
        }
        let groups = pass.memory.standbys.groups.clone();
        let step = unused(state, &groups).or_else(|| groups.iter().find_map(|group| provide(pass, group)));
        pass.memory.standbys.settled = step.is_none().then_some(inputs);
        step
    })?;
    Some(Command::Volume { at: now, step })
}

/// Returns the removal of an original that a switchover has left, once a new standby has its role, or needs its space.
fn superseded_original(state: &State, seen: &Observations) -> Option<VolumeStep> {
    state.standbys.iter().find_map(|(id, standby)| {
        let mut records =
            standby.owners.iter().flat_map(|owner| state.volumes.of(owner).iter().map(move |one| (owner, one)));
        let (owner, record) = records.find(|(_, record)| {
            record.orphan_reason() == Some(OrphanReason::SwitchedOver)
                && standby.volumes.contains(&record.id)
                && !state.is_last_copy(standby)
                && (record.node == standby.node
                    || standby_report(seen, *id, standby).is_some_and(|(_, time)| time.is_some()))
        })?;
        Some(VolumeStep::Remove(VolumeRemoval { owner: owner.clone(), node: record.node.clone(), id: Some(record.id) }))
    })
}

/// Returns the step that drops a standby which nothing needs, or frees its capacity if it must stay.
fn unused(state: &State, groups: &[StandbyGroup]) -> Option<VolumeStep> {
    let wanted: BTreeSet<_> = groups.iter().flat_map(|group| &group.volumes).collect();
    let mut others = state.standbys.iter().filter(|(_, one)| !one.volumes.iter().any(|id| wanted.contains(id)));
    others.find_map(|(id, standby)| {
        let is_only_stopped = standby.owners.iter().any(|owner| {
            let service = state.spec.as_ref().and_then(|spec| spec.services.get(&owner.service));
            service.is_some_and(|service| service.standby.is_some())
                && state.volumes.of(owner).iter().any(|one| one.is_current() && standby.volumes.contains(&one.id))
        });
        if state.moves.values().any(|running| running.standby == Some(*id)) {
            None
        } else if is_only_stopped || state.is_last_copy(standby) {
            standby.capacity.is_some().then(|| set(state, *id, Some(Standby { capacity: None, ..standby.clone() })))
        } else {
            Some(set(state, *id, None))
        }
    })
}

/// True if another node would be better for `standby`, because its own will not take over any time soon.
fn must_leave(state: &State, seen: &Observations, standby: &Standby, now: Timestamp) -> bool {
    let node = &standby.node;
    let Some(record) = state.nodes.get(node).filter(|record| !record.removed && state.declares(node.as_str())) else {
        return true;
    };
    let is_rebooting = state
        .bases
        .values()
        .filter_map(|base| base.nodes.get(node))
        .any(|own| matches!(own.progress, SwitchProgress::Draining { .. } | SwitchProgress::MayReboot { .. }));
    let is_needed_now = state.nodes.get(&standby.from).is_some_and(|source| source.draining);
    match schedulability(state, node, record) {
        Schedulability::Ready => false,
        _ if is_needed_now => true,
        _ if record.lost => seen.heartbeat_age(node.as_str(), now) >= NODE_PATIENCE,
        _ => !is_rebooting,
    }
}

/// Returns the step that gives `group` a standby, or brings the one that it has up to date.
fn provide(pass: &mut Pass<'_>, group: &StandbyGroup) -> Option<VolumeStep> {
    let Pass { state, seen, now, .. } = *pass;
    let current = state.standby_with(&group.volumes).filter(|(_, standby)| standby.node != group.from);
    let is_reachable = |owner| state.volumes.attached(owner).all(|record| record.fault.is_none());
    // Nothing could fill a new standby, and the current one may be the last copy.
    let is_fed = state.is_available(&group.from) && group.owners.iter().all(is_reachable);
    if state.move_of(group.owner()).is_some() || current.is_none() && !is_fed {
        return None;
    }
    let spec = state.spec.as_deref()?;
    let on = |node: &Name, capacity| Standby {
        owners: group.owners.clone(),
        volumes: group.volumes.clone(),
        from: group.from.clone(),
        node: node.clone(),
        since: current.filter(|(_, standby)| standby.node == *node).map_or(now, |(_, standby)| standby.since),
        max_age: group.policy.max_lag() - spec.failure_detection_time(),
        capacity,
        outage: current.filter(|(_, standby)| standby.from == group.from).and_then(|(_, standby)| standby.outage),
        aborted_at: current.filter(|(_, standby)| standby.node == *node).and_then(|(_, standby)| standby.aborted_at),
    };
    // A first copy is made only under a config that fences all writers.
    let needs =
        StandbyNeeds::of(pass, group).filter(|_| current.is_some() || state.unfenced_user(&group.owners).is_none());
    let mut capacity = current.and_then(|(_, standby)| standby.capacity.clone());
    if let Some(needs) = needs {
        let is_staying = current.is_some_and(|(_, standby)| !must_leave(state, seen, standby, now));
        if let Some((id, Standby { node, .. })) = current {
            let wanted = needs.capacity_on(state, node);
            if capacity.as_ref() != Some(&wanted) {
                capacity =
                    needs.place(pass, Some(id), |other| other.any_of = Some(vec![node.to_string()])).map(|_| wanted);
            }
        }
        let taken = current.map(|(_, standby)| standby.node.to_string());
        if is_fed
            && (!is_staying || capacity.is_none() && current.is_some_and(|(_, one)| state.is_available(&one.node)))
            && let Some(node) = needs.place(pass, None, |other| other.none_of.extend(taken))
        {
            let standby = on(&node, Some(needs.capacity_on(state, &node)));
            return Some(set(state, StandbyId::derive(&(state.version, now, &group.volumes)), Some(standby)));
        }
    }
    let (id, before) = current?;
    let standby = on(&before.node, capacity);
    (standby != *before).then(|| set(state, id, Some(standby)))
}

/// The replicas of a group, as one demand on the placement engine.
struct StandbyNeeds {
    /// The replica that stands for all.
    replica: ReplicaId,
    users: BTreeSet<ReplicaId>,
    demand: Demand,
    from: Name,
}

impl StandbyNeeds {
    /// Returns `None` while no replica of the group is placed.
    fn of(pass: &Pass<'_>, group: &StandbyGroup) -> Option<Self> {
        let (state, spec) = (pass.state, pass.state.spec.as_deref()?);
        let mut users = state.volume_users(&group.owners);
        users.retain(|user| spec.services.contains_key(&user.service));
        let replica = users.first()?.clone();
        let (name, demands) = (&replica.service, Demands::of(spec));
        let all =
            demands.make(state, pass.planner.desired_replicas(), name, &spec.services[name], state.services.get(name)?);
        let mut demand = all.into_iter().find(|demand| demand.indexes.contains(&replica.index))?;
        if group.owner().shared {
            demand = probe(state, demands, &state.volume_group(group.owner())?, &demand);
        }
        demand.indexes = vec![replica.index];
        demand.pins.clear();
        demand.rules.talks_to.clear();
        // A standby takes only capacity that is free.
        demand.priority = *Service::PRIORITY_RANGE.start();
        let zone = spec.fleet_node(group.from.as_str()).and_then(|node| node.machine.labels.get("zone").cloned());
        demand.rules.prefer.extend(zone.map(|value| Prefer { label: "zone".into(), value, weight: -100 }));
        Some(Self { replica, users, demand, from: group.from.clone() })
    }

    fn capacity_on(&self, state: &State, node: &Name) -> StandbyCapacity {
        let Demand { revision, cpu, memory, resources, rules, .. } = &self.demand;
        let machine = state.spec.as_deref().and_then(|spec| spec.fleet_node(node.as_str())).map(|node| node.machine);
        let checked = Revision::of(&(revision, rules, machine));
        StandbyCapacity { size: Size { cpu: *cpu, memory: *memory }, resources: resources.clone(), checked }
    }

    /// Returns the best node for the replicas, of those whose names `restrict` admits. The capacity of the standby `own` counts as free.
    fn place(
        &self,
        pass: &mut Pass<'_>,
        own: Option<StandbyId>,
        restrict: impl FnOnce(&mut icefield_spec::Condition),
    ) -> Option<Name> {
        let mut demand = self.demand.clone();
        let names = demand.rules.require.entry("node".into()).or_default();
        let declared = names.clone();
        restrict(names);
        names.none_of.push(self.from.to_string());
        let node = pass.planner.place_instead(pass.state, &self.users, &self.replica, demand, own)?;
        declared.any_of.is_none_or(|allowed| allowed.iter().any(|name| node == **name)).then_some(node)
    }
}
