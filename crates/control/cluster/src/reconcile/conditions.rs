//! The conditions of servers and nodes that need an operator's attention.

use icefield_api::{NodeCondition, NodeConditionKind};
use icefield_pki::Identity;
use icefield_spec::{Millis, Timestamp};

use super::controllers::Pass;
use crate::observe::Observations;
use crate::state::{Enrollment, NodeConditionStep, NodeConditions};
use crate::{Command, State};

/// The remaining validity at which to warn. By then, renewal is a week overdue.
const EXPIRY_WARNING: Millis = Millis::new(7 * 24 * 3_600_000);

/// Finds the current conditions of all machines, and stores them in `seen`.
pub(super) fn evaluate(state: &State, seen: &mut Observations, now: Timestamp) {
    let mut found: Vec<(Identity, Timestamp, NodeConditionKind)> = Vec::new();
    for (server, observed) in seen.servers() {
        let silent = observed.unreachable_since().map(|since| (since, NodeConditionKind::Unreachable));
        let full = observed.disk.clone().map(|disk| (now, NodeConditionKind::FullDisk(disk)));
        found.extend(
            silent.into_iter().chain(full).map(|(since, kind)| (Identity::Server(server.clone()), since, kind)),
        );
    }
    for (node, observed) in seen.examined_reports() {
        let runaway = observed.runaway_ppm.map(|ppm| NodeConditionKind::RunawayClock { ppm });
        let unreadable =
            observed.unreadable_config.clone().map(|reason| NodeConditionKind::UnreadableConfig { reason });
        for kind in observed.disk.clone().map(NodeConditionKind::FullDisk).into_iter().chain(runaway).chain(unreadable)
        {
            if state.nodes.get(node).is_some_and(|record| !record.removed) {
                found.push((Identity::Node(node.clone()), now, kind));
            }
        }
    }
    let all = seen.is_sweep().then(|| state.trust.enrolled.iter());
    let expiring = seen.node_conditions().all().iter().filter_map(|known| match known.kind {
        NodeConditionKind::CertificateExpiring { .. } if !seen.is_sweep() => {
            state.trust.enrolled.get_key_value(&known.machine)
        }
        _ => None,
    });
    for (machine, enrollment) in all.into_iter().flatten().chain(expiring) {
        let ends = enrollment.certificate_expiry();
        if ends - now < EXPIRY_WARNING && !is_renewed(state, seen, machine, ends, now) {
            found.push((
                machine.clone(),
                ends - EXPIRY_WARNING,
                NodeConditionKind::CertificateExpiring { expires: ends },
            ));
        }
    }
    let node_conditions = found.into_iter().map(|(machine, since, kind)| {
        let known =
            state.node_conditions.find(&machine, &kind).or_else(|| seen.node_conditions().find(&machine, &kind));
        NodeCondition { since: known.map_or(since, |known| known.since), machine, kind }
    });
    let node_conditions = NodeConditions::new(node_conditions.collect());
    seen.set_node_conditions(node_conditions, now);
}

/// Returns true if a machine needs no renewal, or has certainly had one that is not recorded.
fn is_renewed(state: &State, seen: &Observations, machine: &Identity, ends: Timestamp, now: Timestamp) -> bool {
    match machine {
        // A server that was off for long issues itself a certificate.
        Identity::Server(server) => {
            ends <= now && seen.servers().get(server).is_none_or(|observed| observed.unreachable_since().is_none())
        }
        // Nobody needs a lost node that is not declared.
        Identity::Node(node) => {
            !state.declares(node.as_str()) && state.nodes.get(node).is_none_or(|record| record.lost)
        }
    }
}

/// Returns the commands that record raised and cleared conditions, so that each emits exactly one event.
///
/// Returns none without a quorum.
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let servers = seen.servers();
    let voters = servers.values().filter(|server| server.is_voter);
    if voters.clone().filter(|server| server.can_write()).count() <= voters.count() / 2 {
        return Vec::new();
    }
    let begun =
        seen.node_conditions().all().iter().filter(|node_condition| {
            state.node_conditions.find(&node_condition.machine, &node_condition.kind).is_none()
        });
    let begun = begun.map(|node_condition| (node_condition, NodeConditionStep::Begin));
    let over = state
        .node_conditions
        .all()
        .iter()
        .filter_map(|node_condition| Some((node_condition, clearing_step(state, seen, node_condition)?)));
    let steps = begun.chain(over).filter(|(node_condition, _)| seen.may_record_condition(&node_condition.machine, now));
    steps
        .map(|(node_condition, step)| Command::Condition { at: now, node_condition: node_condition.clone(), step })
        .collect()
}

/// Returns the step that clears a recorded condition, if it no longer holds.
fn clearing_step(state: &State, seen: &Observations, node_condition: &NodeCondition) -> Option<NodeConditionStep> {
    if seen.node_conditions().find(&node_condition.machine, &node_condition.kind).is_some() {
        return None;
    }
    if let NodeConditionKind::CertificateExpiring { expires: ends } = node_condition.kind {
        let newest =
            state.trust.enrolled.get(&node_condition.machine).map_or(Timestamp::EPOCH, Enrollment::certificate_expiry);
        return Some(if newest > ends { NodeConditionStep::End } else { NodeConditionStep::Forget });
    }
    match &node_condition.machine {
        Identity::Server(server) => match seen.servers().get(server) {
            None => Some(NodeConditionStep::Forget),
            // The disk of an unreachable server may still be full.
            Some(observed) => observed.is_responding().then_some(NodeConditionStep::End),
        },
        Identity::Node(node) => match state.nodes.get(node).filter(|record| !record.removed) {
            None => Some(NodeConditionStep::Forget),
            // A new leader knows nothing of the node before its first heartbeat.
            Some(_) => seen.node(node.as_str()).map(|_| NodeConditionStep::End),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_api::{ClusterVersion, FullDisk, Heartbeat, ServerHealth};
    use icefield_placement::ChangeKind;

    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::reconcile::{Config, Reconciler};
    use crate::state::sample::{Sample, name, spec, time};

    /// A cluster of three servers and two nodes, seen by its leader.
    struct Case {
        sample: Sample,
        seen: Observations,
        now: Timestamp,
    }

    impl Case {
        fn new() -> Self {
            let sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]));
            Self { sample, seen: Observations::new(time(0)), now: time(0) }
        }

        /// Lets a second pass, in which s2 and s3 respond or not.
        fn pass(&mut self, s2: bool, s3: bool) {
            self.now += Millis::new(1_000);
            let servers = [("s1", true), ("s2", s2), ("s3", s3)];
            let presence = || ServerHealth { supports: ClusterVersion::FIRST, disk: None };
            self.seen.record_probes(
                servers.map(|(server, responds)| (name(server), true, responds.then(presence))),
                self.now,
            );
            let mut reconciler = Reconciler::new();
            for _ in 0..10 {
                for command in reconciler.reconcile(&self.sample.state, &mut self.seen, &Config::default(), self.now) {
                    self.sample.done(command);
                }
            }
        }

        fn full(&mut self, node: &str, free: Option<u64>) {
            let disk = free.map(|free| FullDisk::new(free << 20, "/data".as_ref()));
            self.seen.heartbeat(&name(node), Heartbeat { disk, ..heartbeat(vec![]) }, self.now);
        }

        fn messages(&self, subject: &str) -> Vec<String> {
            let events = self.sample.state.events.iter().filter(|event| event.subject() == subject);
            events.map(|event| event.message()).collect()
        }
    }

    #[test]
    fn an_unreachable_server_is_reported_once_across_leaders() {
        let mut case = Case::new();
        case.pass(true, true);
        (0..9).for_each(|_| case.pass(true, false));
        assert_eq!(case.messages("server s3"), ["not responding"]);
        case.seen = Observations::new(case.now);
        (0..9).for_each(|_| case.pass(true, false));
        assert_eq!(case.seen.node_conditions().all()[0].since, time(2_000), "the new leader knows since when");
        case.pass(true, true);
        assert_eq!(case.messages("server s3"), ["not responding", "responding again after 18 s"]);
        assert!(case.seen.node_conditions().is_empty());
    }

    #[test]
    fn nothing_is_recorded_without_quorum() {
        let mut case = Case::new();
        (0..9).for_each(|_| case.pass(false, false));
        assert_eq!((case.seen.node_conditions().all().len(), case.messages("server s3").len()), (2, 0));
    }

    #[test]
    fn events_of_a_flapping_node_are_rate_limited() {
        let mut case = Case::new();
        for turn in 0..200 {
            case.full("n1", (turn % 2 == 0).then_some(1));
            case.pass(true, true);
        }
        let reported = case.messages("node n1").iter().filter(|message| message.contains("disk")).count();
        assert!((10..30).contains(&reported), "{reported}");
    }

    #[test]
    fn replicas_pending_on_a_full_disk_are_rescheduled() {
        let mut case = Case::new();
        case.full("n1", None);
        case.full("n2", None);
        let on_n1 = |case: &Case| case.sample.state.placed.on_node("n1").count();
        case.pass(true, true);
        assert_eq!(on_n1(&case), 1);
        case.full("n1", Some(0));
        case.pass(true, true);
        assert_eq!(on_n1(&case), 1, "it may just be starting");
        for _ in 0..6 {
            case.full("n1", Some(0));
            case.full("n2", None);
            case.pass(true, true);
        }
        assert_eq!(on_n1(&case), 0);
        assert_eq!(case.sample.state.placed.on_node("n2").count(), 2);
        let removed = case.messages("web/0").into_iter().chain(case.messages("web/1"));
        assert!(removed.into_iter().any(|message| message.contains("cannot start on n1, whose disk is full")));
        let solution = crate::reconcile::solve(&case.sample.state, crate::reconcile::UnjoinedNodes::Absent);
        assert!(!solution.changes.iter().any(|change| matches!(change.kind, ChangeKind::Move { .. })));
    }

    #[test]
    fn an_unrenewed_certificate_is_reported_a_week_before_expiry() {
        const DAY: u64 = 24 * 3_600_000;
        let mut case = Case::new();
        let fingerprint =
            icefield_pki::CertificateAuthority::create(&name("test"), time(1_700_000_000_000)).unwrap().fingerprint();
        let enrollment = serde_json::json!({ "since": 0, "starts": 0, "newest": 0, "authority": fingerprint });
        let enrollment: Enrollment = serde_json::from_value(enrollment).unwrap();
        Arc::make_mut(&mut case.sample.state.trust).enrolled.insert("node/n1".parse().unwrap(), enrollment);
        case.now = time(20 * DAY);
        case.pass(true, true);
        assert!(case.seen.node_conditions().is_empty());
        case.now = time(24 * DAY);
        case.pass(true, true);
        let last = |case: &Case| case.messages("node n1").pop().unwrap();
        assert_eq!(last(&case), "certificate was not renewed and expires in 6 days");
        let machine = case.sample.state.trust.enrolled.keys().next().unwrap().clone();
        let record = Arc::make_mut(&mut case.sample.state.trust).enrolled.get_mut(&machine).unwrap();
        record.newest = case.now;
        case.pass(true, true);
        assert_eq!(last(&case), "certificate renewed");
    }
}
