use icefield_api::{DrainReport, SCHEMA};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Timestamp};

use super::node_status;
use crate::State;
use crate::observe::Observations;
use crate::reconcile::preview_drain;

/// Returns what draining `node` would do, or what is left to do if it is draining already; `None` if no such node has joined.
pub fn drain_report(state: &State, seen: &Observations, node: &Name, now: Timestamp) -> Option<DrainReport> {
    if !state.nodes.contains_key(node) && !state.is_unseen_node(node) {
        return None;
    }
    let status = node_status(state, seen, node)?;
    let (replicas, others) = preview_drain(state, seen, node, now);
    let is_own = |replica: &ReplicaId| state.placed.get(replica).is_some_and(|assignment| assignment.node == *node);
    let stopped = seen
        .node(node.as_str())
        .is_some_and(|observed| observed.generation >= status.generation && observed.replicas.keys().all(is_own));
    Some(DrainReport { schema: SCHEMA, node: node.clone(), state: status.state, stopped, replicas, others })
}

#[cfg(test)]
mod tests {
    use icefield_api::{DisruptionWait, DrainOutcome, NodeAction, NodeState, PinReason, ReplicaState, RunCause};
    use icefield_placement::{Assignment, Change, ChangeKind};
    use icefield_spec::{Job, Service, Spec, Spread, Volume};

    use super::*;
    use crate::Command;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::JobStep;
    use crate::state::sample::{Sample, name, replica, service, spec, time, unit};

    const NODES: [&str; 2] = ["n1", "n2"];

    fn fates(sample: &Sample, seen: &Observations) -> Vec<(String, DrainOutcome)> {
        let report = drain_report(&sample.state, seen, &name("n1"), time(10_000)).unwrap();
        report.replicas.into_iter().map(|row| (row.replica.to_string(), row.outcome)).collect()
    }

    fn unseen(sample: &Sample) -> Vec<(String, DrainOutcome)> {
        fates(sample, &Observations::new(time(0)))
    }

    fn store(replicas: u32) -> Service {
        let mut store = service("db", replicas);
        store.unit.volumes.insert(name("data"), Volume::default());
        store
    }

    fn spread(declared: &mut Spec, service: &str) {
        let rules = &mut declared.services.get_mut(service).unwrap().rules;
        rules.spread = vec![Spread { max: Some(1), ..Spread::over("node") }];
    }

    #[test]
    fn says_where_each_goes_or_why_it_cannot() {
        let mut declared = spec(&NODES, &[("web", "web", 2), ("api", "api", 1), ("one", "one", 1)]);
        declared.services.insert(name("db"), store(1));
        declared.services.insert(name("log"), Service { daemon: true, ..service("log", 0) });
        declared.services.get_mut("one").unwrap().unit.singleton = true;
        spread(&mut declared, "web");
        let mut sample = Sample::with(&NODES, &declared);
        for (text, node) in
            [("web/0", "n1"), ("web/1", "n2"), ("api/0", "n1"), ("one/0", "n1"), ("db/0", "n1"), ("log/0", "n1")]
        {
            sample.place(text, node);
        }
        let to: Name = name("n2");
        let moves =
            |stops_first| DrainOutcome::Moves { to: to.clone(), stops_first, waits_for: Some(DisruptionWait::Rollout) };
        let fates = unseen(&sample);
        let names: Vec<&str> = fates.iter().map(|(replica, _)| replica.as_str()).collect();
        assert_eq!(names, ["api/0", "db/0", "log/0", "one/0", "web/0"]);
        assert_eq!(fates[0].1, moves(false));
        assert_eq!(
            fates[1].1,
            DrainOutcome::Stops { reason: PinReason::Volumes, waits_for: Some(DisruptionWait::Rollout) }
        );
        assert_eq!(fates[2].1, DrainOutcome::Stops { reason: PinReason::Daemon, waits_for: None });
        assert_eq!(fates[3].1, moves(true));
        let DrainOutcome::Stays { obstacles } = &fates[4].1 else { panic!("{fates:?}") };
        assert_eq!(obstacles.len(), 1, "{obstacles:?}");
        assert_eq!((obstacles[0].rule.as_str(), &obstacles[0].examples), ("spread node max 1", &vec![to]));
        assert!(drain_report(&sample.state, &Observations::new(time(0)), &name("n9"), time(0)).is_none());
    }

    #[test]
    fn a_replica_that_would_preempt_others_stays() {
        let mut declared = spec(&NODES, &[("web", "web", 1), ("api", "api", 1)]);
        for (service, cpu, priority) in [("web", "3", 10), ("api", "3", 0)] {
            let service = declared.services.get_mut(service).unwrap();
            service.unit.cpu = cpu.parse().unwrap();
            service.priority = priority;
        }
        let mut sample = Sample::with(&NODES, &declared);
        sample.place("web/0", "n1");
        sample.place("api/0", "n2");
        let fates = unseen(&sample);
        let DrainOutcome::Stays { obstacles } = &fates[0].1 else { panic!("{fates:?}") };
        assert_eq!(obstacles[0].rule, "cpu");
    }

    #[test]
    fn what_a_service_cannot_spare_now_waits() {
        let declared = spec(&NODES, &[("web", "a", 2)]);
        let mut sample = Sample::with(&NODES, &declared);
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        sample.step("a", crate::state::RolloutStep::Finish);
        sample.done(Command::Node { at: time(0), node: name("n1"), action: NodeAction::Drain });
        let waits_for = |other: ReplicaState| {
            let mut seen = Observations::new(time(0));
            for at in [1_000, 9_000, 9_900] {
                let one = |text, state| heartbeat(vec![report(text, "a", state, at - 500)]);
                seen.heartbeat(&name("n1"), one("web/0", ReplicaState::Healthy), time(at));
                seen.heartbeat(&name("n2"), one("web/1", other), time(at));
            }
            match fates(&sample, &seen).pop().unwrap().1 {
                DrainOutcome::Moves { waits_for, .. } => waits_for,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(waits_for(ReplicaState::Healthy), None);
        assert_eq!(
            waits_for(ReplicaState::Unhealthy),
            Some(DisruptionWait::Unavailable { replica: "web/1".parse().unwrap() })
        );
        let report = drain_report(&sample.state, &Observations::new(time(0)), &name("n1"), time(0)).unwrap();
        assert_eq!((report.state, report.is_done()), (NodeState::Draining, false));
    }

    #[test]
    fn an_attempt_runs_to_its_end_also_if_it_has_volumes() {
        let mut declared = spec(&NODES, &[]);
        let mut unit = unit("move");
        unit.volumes.insert(name("data"), Volume::default());
        declared.jobs.insert(name("move"), Job::new(unit));
        let mut sample = Sample::with(&NODES, &declared);
        let revision = sample.state.jobs["move"].revision;
        for step in [JobStep::Start { cause: RunCause::Manual, revision, next: None }, JobStep::Attempt { run: 1 }] {
            sample.done(Command::Job { at: time(5), job: name("move"), step });
        }
        let to = Assignment { node: name("n1"), revision, ports: Default::default() };
        let change = Change { replica: replica("move/0"), kind: ChangeKind::Place { to }, reason: "new".into() };
        sample.done(Command::Place { at: time(5), seen: sample.state.version, changes: vec![change] });
        assert_eq!(unseen(&sample), [("move/0".to_owned(), DrainOutcome::Completes)]);
        sample.done(Command::Node { at: time(6), node: name("n1"), action: NodeAction::Drain });
        let commands =
            crate::reconcile::reconcile(&sample.state, &Observations::new(time(0)), &Default::default(), time(7));
        assert!(!commands.iter().any(|command| matches!(command, Command::Place { .. })), "{commands:?}");
    }
}
