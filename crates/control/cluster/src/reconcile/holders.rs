use icefield_placement::{Change, ChangeKind};
use icefield_plan::GenerationNumber;
use icefield_spec::{Millis, Name, Timestamp};

use super::controllers::Pass;
use super::{Config, health};
use crate::observe::Observations;
use crate::{Command, State};

/// Returns a release command for each singleton that is guaranteed to have stopped on its last holder.
///
/// This is certain once the node's agent reports it and has a generation without the singleton. It is also certain once all leases granted
/// to the node have expired, because its supervisors have then fenced the singleton. Leases granted by earlier leaders have expired once
/// this server has been the leader for the longest lease.
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, config, now, .. } = *pass;
    let inherited = config.inherited_lease(state, now);
    let mut commands = Vec::new();
    for (replica, node) in state.holders.iter() {
        if state.placed.get(replica).is_some_and(|assignment| assignment.node == *node) {
            continue;
        }
        let newest = state.nodes.get(node).map_or(GenerationNumber::NONE, |record| record.generation);
        let observed = seen.node(node.as_str());
        let has_stopped = observed
            .is_some_and(|observed| observed.generation == newest && !observed.replicas.contains_key(replica))
            && !may_run_elsewhere(seen, config, node, now);
        let reason = if has_stopped {
            "the replica has stopped"
        } else if now >= config.guaranteed_expiry(latest_lease_expiry(seen, inherited, node.as_str()), inherited) {
            "the lease expired"
        } else {
            continue;
        };
        let replica = replica.clone();
        let node = node.clone();
        commands.push(Command::Release { at: now, replica, node, reason: reason.into() });
    }
    commands
}

/// Returns the latest possible expiry of a node's singleton lease.
pub(super) fn latest_lease_expiry(seen: &Observations, inherited: Millis, node: &str) -> Timestamp {
    seen.lease_expiry(node).max(seen.since() + inherited)
}

/// Returns true if an earlier agent of `node` may still run singletons that the current one does not know of.
fn may_run_elsewhere(seen: &Observations, config: &Config, node: &Name, now: Timestamp) -> bool {
    seen.predecessor_lease_expiry(node.as_str())
        .is_some_and(|until| now < config.guaranteed_expiry(until, config.longest_lease))
}

/// Grants a singleton lease to `node`, which has just sent a heartbeat, and returns its duration. Returns `None` if the node lacks its
/// newest generation: it may be about to start a singleton that has since moved. The same holds while an earlier agent of the node may run
/// singletons on another machine or from another data directory.
///
/// `state` must come from a linearizable read after the heartbeat. Otherwise another server may be the leader, and start its fencing wait
/// earlier.
pub fn grant_singleton_lease(
    state: &State,
    seen: &mut Observations,
    config: &Config,
    node: &Name,
    now: Timestamp,
) -> Option<Millis> {
    let record = state.nodes.get(node).filter(|record| !record.lost)?;
    let observed = seen.node(node.as_str()).filter(|observed| observed.generation == record.generation)?;
    if !state.has_singletons(node.as_str()) || may_run_elsewhere(seen, config, node, now) {
        return None;
    }
    let lease = match observed.handing_over {
        true => config.handover_grace_period(true),
        false => health::lease(seen, config, node.as_str(), now).min(config.longest_lease),
    };
    seen.record_singleton_lease(node.as_str(), now + lease);
    Some(lease)
}

/// Returns the part of `changes` that is allowed now. A singleton moves in two steps: it is removed first, and placed once its holder has
/// released it.
pub(super) fn permitted_changes(state: &State, changes: Vec<Change>) -> Vec<Change> {
    let permitted_changes = changes.into_iter().filter_map(|change| match &change.kind {
        ChangeKind::Move { from, .. } if state.is_singleton(&change.replica) => {
            let kind = ChangeKind::Remove { from: from.clone() };
            Some(Change { kind, ..change })
        }
        ChangeKind::Place { to } if state.holders.get(&change.replica).is_some_and(|node| *node != to.node) => None,
        _ => Some(change),
    });
    permitted_changes.collect()
}

#[cfg(test)]
mod tests {
    use icefield_api::{Heartbeat, ReplicaState};

    use super::*;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::sample::{Sample, name, replica, spec, time};

    /// Returns a state with a singleton on n1.
    fn removed() -> Sample {
        let mut spec = spec(&["n1", "n2"], &[("web", "a", 1)]);
        spec.services.get_mut("web").unwrap().unit.singleton = true;
        let mut sample = Sample::with(&["n1", "n2"], &spec);
        sample.place("web/0", "n1");
        sample
    }

    fn released(sample: &Sample, seen: &Observations, now: Timestamp) -> Option<String> {
        let command = Pass::run_alone(due, &sample.state, seen, now).pop()?;
        let Command::Release { reason, .. } = command else { panic!("{command:?}") };
        Some(reason)
    }

    fn hear(sample: &Sample, seen: &mut Observations, behind: u64, has_it: bool, now: Timestamp) -> Option<Millis> {
        let replicas = has_it.then(|| report("web/0", "a", ReplicaState::Healthy, 0)).into_iter().collect();
        let generation = GenerationNumber::new(sample.generation("n1") - behind);
        seen.heartbeat(&name("n1"), Heartbeat { generation, ..heartbeat(replicas) }, now);
        grant_singleton_lease(&sample.state, seen, &Config::default(), &name("n1"), now)
    }

    #[test]
    fn a_singleton_is_released_when_its_holder_reports_it_stopped() {
        let mut sample = removed();
        let mut seen = Observations::new(time(0));
        assert_eq!(hear(&sample, &mut seen, 0, true, time(10_000)), Some(Millis::new(2_000)));
        assert_eq!(released(&sample, &seen, time(10_100)), None, "it is placed there");
        sample.remove("web/0");
        assert_eq!(hear(&sample, &mut seen, 1, false, time(10_500)), None, "it goes by what was before");
        assert_eq!(released(&sample, &seen, time(10_500)), None);
        assert_eq!(hear(&sample, &mut seen, 0, true, time(10_600)), None, "it does not belong there any more");
        assert_eq!(released(&sample, &seen, time(10_600)), None, "and has not stopped it yet");
        hear(&sample, &mut seen, 0, false, time(10_700));
        assert_eq!(released(&sample, &seen, time(10_700)).unwrap(), "the replica has stopped");
    }

    #[test]
    fn an_unreachable_holder_is_released_when_all_its_leases_expire() {
        let mut sample = removed();
        let mut seen = Observations::new(time(0));
        hear(&sample, &mut seen, 0, true, time(10_000));
        sample.remove("web/0");
        assert_eq!(released(&sample, &seen, time(12_619)), None);
        assert_eq!(released(&sample, &seen, time(12_620)).unwrap(), "the lease expired");
        let other = Observations::new(time(12_000));
        assert_eq!(released(&sample, &other, time(18_619)), None, "the promises of the leader before are unknown");
        assert_eq!(released(&sample, &other, time(18_620)).unwrap(), "the lease expired");
    }

    #[test]
    fn an_agent_with_a_new_data_directory_neither_acquires_nor_releases_its_predecessors_singletons() {
        let mut sample = removed();
        let mut seen = Observations::new(time(0));
        let hear = |sample: &Sample, seen: &mut Observations, agent: u64, now| {
            let generation = GenerationNumber::new(sample.generation("n1"));
            let report =
                Heartbeat { generation, started: time(agent), directory: Some([1, agent]), ..heartbeat(Vec::new()) };
            seen.heartbeat(&name("n1"), report, time(now));
            grant_singleton_lease(&sample.state, seen, &Config::default(), &name("n1"), time(now)).is_some()
        };
        let promised = [(1, 10_000), (2, 10_100), (2, 12_619), (2, 12_620), (3, 12_700)];
        assert_eq!(
            promised.map(|(agent, now)| hear(&sample, &mut seen, agent, now)),
            [true, false, false, true, false]
        );
        sample.remove("web/0");
        hear(&sample, &mut seen, 3, 12_800);
        assert_eq!(released(&sample, &seen, time(15_239)), None);
        assert!(released(&sample, &seen, time(19_240)).is_some(), "no lease is longer than six seconds");
    }

    #[test]
    fn a_granted_lease_never_exceeds_the_fencing_wait() {
        let sample = removed();
        let mut seen = Observations::new(time(0));
        let config = Config::default();
        let mut now = 0;
        for gap in [500, 3_000, 500, 9_000, 700, 500] {
            now += gap;
            let lease = hear(&sample, &mut seen, 0, true, time(now)).unwrap();
            assert!(lease <= config.longest_lease);
            assert!(latest_lease_expiry(&seen, config.longest_lease, "n1") >= time(now) + lease);
        }
    }

    #[test]
    fn a_singleton_is_removed_before_it_is_placed_elsewhere() {
        let mut sample = removed();
        let to = crate::state::sample::assignment("n2", "a");
        let kinds = |state: &State, kind| {
            let change = Change { replica: replica("web/0"), kind, reason: String::new() };
            permitted_changes(state, vec![change]).into_iter().map(|change| change.kind).collect::<Vec<_>>()
        };
        let moved = kinds(&sample.state, ChangeKind::Move { from: name("n1"), to: to.clone() });
        assert_eq!(moved, [ChangeKind::Remove { from: name("n1") }]);
        sample.remove("web/0");
        assert_eq!(kinds(&sample.state, ChangeKind::Place { to: to.clone() }), []);
        let node = name("n1");
        sample.done(Command::Release { at: time(0), replica: replica("web/0"), node, reason: String::new() });
        assert_eq!(kinds(&sample.state, ChangeKind::Place { to: to.clone() }), [ChangeKind::Place { to }]);
    }
}
