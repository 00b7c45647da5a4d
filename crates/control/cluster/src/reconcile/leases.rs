use icefield_spec::{Name, Timestamp};

use super::controllers::Pass;
use super::{Config, lease};
use crate::observe::Observations;
use crate::state::NodeRecord;
use crate::{Command, State};

/// Returns a command for each node that is to be declared lost now, and for each lost node that is back; see
/// [`super::health`].
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, config, now, .. } = *pass;
    let gone = &seen.health().declare_lost;
    let due = seen.examined(state).filter_map(|(node, record, _)| {
        let (lost, reason) = if record.lost {
            (false, returned(state, seen, config, node, record, now).then(String::new)?)
        } else {
            (true, gone.get(node)?.clone())
        };
        Some(Command::Lease { at: now, node: node.clone(), lost, reason })
    });
    due.collect()
}

/// Returns true if a lost node is back: it sends heartbeats, has its newest generation, and has stopped all replicas
/// that were placed elsewhere. Before that it gets no new replicas. A node that is lost again and again has to wait.
fn returned(
    state: &State,
    seen: &Observations,
    config: &Config,
    node: &Name,
    record: &NodeRecord,
    now: Timestamp,
) -> bool {
    // Only a heartbeat brings a node back, not the time that a new leader gives it.
    let Some(observed) =
        seen.node(node.as_str()).filter(|observed| !observed.leaving && !observed.handing_over && !record.removed)
    else {
        return false;
    };
    let here = seen.heartbeat_age(node.as_str(), now) < Config::suspect_after(lease(seen, config, node.as_str(), now));
    let current = record.hash.is_none() || observed.generation == record.generation;
    let own = |replica| state.placed.get(replica).is_some_and(|assignment| assignment.node == *node);
    here && current && observed.replicas.keys().all(own) && seen.may_record(node, now)
}

#[cfg(test)]
mod tests {
    use icefield_api::{Heartbeat, ReplicaState};
    use icefield_plan::GenerationNumber;

    use super::*;
    use crate::observe::sample::{heartbeat, report};
    use crate::reconcile::health;
    use crate::state::sample::{Sample, name, spec, time};
    use crate::view;

    fn returns(sample: &Sample, seen: &Observations, now: Timestamp) -> bool {
        let commands = Pass::run_alone(due, &sample.state, seen, now);
        assert!(commands.iter().all(|command| matches!(command, Command::Lease { lost: false, .. })), "{commands:?}");
        !commands.is_empty()
    }

    #[test]
    fn a_lost_node_returns_on_a_heartbeat_but_not_on_a_leader_change() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.done(Command::Lease { at: time(0), node: name("n1"), lost: true, reason: String::new() });
        let mut seen = Observations::new(time(9_000));
        assert!(!returns(&sample, &seen, time(9_001)));
        seen.heartbeat(&name("n1"), heartbeat(vec![]), time(9_500));
        assert!(returns(&sample, &seen, time(9_600)));
        assert!(!returns(&sample, &seen, time(10_500)), "that was too long ago");
    }

    #[test]
    fn a_node_that_was_lost_too_often_waits_and_says_until_when() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.done(Command::Lease { at: time(0), node: name("n1"), lost: true, reason: String::new() });
        let mut seen = Observations::new(time(0));
        while seen.may_record(&name("n1"), time(0)) {
            seen.record(&name("n1"), time(0));
        }
        let mut at = |now| {
            seen.heartbeat(&name("n1"), heartbeat(vec![]), time(now));
            health::evaluate(&sample.state, &mut seen, &Config::default(), time(now));
            let until = view::node_status(&sample.state, &seen, &name("n1")).unwrap().returns;
            (returns(&sample, &seen, time(now)), until)
        };
        assert_eq!(at(1_000), (false, Some(time(300_000))));
        assert_eq!(at(300_000), (true, None));
    }

    #[test]
    fn a_lost_node_returns_only_once_it_has_nothing_that_is_not_its_own() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 1)]));
        sample.place("web/0", "n1");
        sample.done(Command::Lease { at: time(0), node: name("n1"), lost: true, reason: String::new() });
        sample.remove("web/0");
        let newest = sample.generation("n1");
        let web = || vec![report("web/0", "a", ReplicaState::Stopping, 0)];
        let cases = [(newest - 1, vec![]), (newest - 1, web()), (newest, web()), (newest, vec![])];
        let returned = cases.map(|(generation, replicas)| {
            let mut seen = Observations::new(time(9_000));
            let generation = GenerationNumber::new(generation);
            seen.heartbeat(&name("n1"), Heartbeat { generation, ..heartbeat(replicas) }, time(9_100));
            returns(&sample, &seen, time(9_200))
        });
        assert_eq!(returned, [false, false, false, true]);
    }
}
