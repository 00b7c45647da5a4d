//! Reports that a new leader gets from the servers that have relayed them, instead of from the agents.
//!
//! A server cannot know if an agent has sent a newer report elsewhere. The agent's next keepalive shows that, so a leader can be wrong
//! for one heartbeat interval, as it can about a node that has just failed. That is too long for decisions about data, so nodes with
//! volumes, backup tasks or singletons must report themselves.

use icefield_api::{Heartbeat, RetainedReport};
use icefield_spec::{Name, Timestamp};

use super::Observations;
use crate::State;
use crate::observe::registration;
use crate::reconcile::Config;

impl Observations {
    /// Stores a report that a server has retained, unless the node has reported since the election or the report may be outdated.
    pub fn take_over(&mut self, state: &State, config: &Config, retained: RetainedReport, now: Timestamp) {
        let RetainedReport { node, report, age, heartbeat_age } = retained;
        let is_recent = heartbeat_age <= config.fleet_heartbeat_interval(state) + config.stall;
        let is_trusted = is_recent && is_current(state, &node, &report, now) && is_stateless(state, &node, &report);
        if !is_trusted || self.nodes.contains_key(&node) {
            return;
        }
        self.heartbeat(&node, report, now);
        if let Some(observed) = self.nodes.get_mut(&node) {
            observed.reported_at = now - age;
            observed.last_seen_at = now - heartbeat_age;
        }
    }
}

/// Returns true if `report` is from the node's registered agent and about its newest generation, and the node is up.
fn is_current(state: &State, node: &Name, report: &Heartbeat, now: Timestamp) -> bool {
    state.nodes.get(node).is_some_and(|record| !record.lost && record.generation == report.generation)
        && registration(state, node, report, now).is_none()
        && !state.unreachable.contains_key(node)
        && !report.leaving
        && !report.returning
}

fn is_stateless(state: &State, node: &Name, report: &Heartbeat) -> bool {
    let has_volumes = |(replica, _)| state.placed_unit(replica).is_some_and(|unit| !unit.volumes.is_empty());
    report.inventory.as_ref().is_none_or(|inventory| inventory.volumes.is_empty() && inventory.replicas.is_empty())
        && report.copies.is_empty()
        && report.standbys.is_empty()
        && report.backups.is_empty()
        && report.archives.is_empty()
        && !state.has_singletons(node.as_str())
        && (state.volumes.is_empty() || !state.placed.on_node(node.as_str()).any(has_volumes))
}

#[cfg(test)]
mod tests {
    use icefield_api::{Alive, ReplicaState};
    use icefield_plan::GenerationNumber;
    use icefield_spec::Millis;

    use super::*;
    use crate::Command;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::sample::{Sample, name, replica, spec, time};

    const ELECTION: u64 = 100_000;

    /// Returns a cluster with one replica, and the report of its node, which was last confirmed a second ago.
    fn cluster(is_singleton: bool) -> (Sample, RetainedReport) {
        let mut spec = spec(&["n1"], &[("web", "a", 1)]);
        spec.services.get_mut("web").unwrap().unit.singleton = is_singleton;
        let mut sample = Sample::with(&["n1"], &spec);
        sample.place("web/0", "n1");
        let replicas = vec![report("web/0", "a", ReplicaState::Healthy, 7)];
        let report = Heartbeat { generation: GenerationNumber::new(sample.generation("n1")), ..heartbeat(replicas) };
        (
            sample,
            RetainedReport { node: name("n1"), report, age: Millis::new(60_000), heartbeat_age: Millis::new(1_000) },
        )
    }

    fn new_leader(sample: &Sample, retained: RetainedReport) -> Observations {
        let mut seen = Observations::new(time(ELECTION));
        seen.take_over(&sample.state, &Config::default(), retained, time(ELECTION));
        seen
    }

    #[test]
    fn a_retained_report_keeps_its_age_and_the_node_gets_a_whole_lease() {
        let (sample, retained) = cluster(false);
        let mut seen = new_leader(&sample, retained);
        let web = seen.report("n1", &replica("web/0")).unwrap();
        assert_eq!(seen.age("n1", web, time(ELECTION)), Millis::new(60_007));
        assert_eq!(seen.age_when_received("n1", web), Millis::new(59_007));
        assert_eq!(seen.heartbeat_age("n1", time(ELECTION + 10)), Millis::new(10));
        assert!(!seen.alive(&name("n1"), &Alive::new(time(1), 2), time(ELECTION)), "a newer report is requested");
        assert!(seen.alive(&name("n1"), &Alive::new(time(1), 1), time(ELECTION)));
    }

    #[test]
    fn a_retained_report_does_not_replace_the_agents_own() {
        let (sample, retained) = cluster(false);
        let mut seen = Observations::new(time(ELECTION));
        seen.heartbeat(&name("n1"), heartbeat(vec![]), time(ELECTION));
        seen.take_over(&sample.state, &Config::default(), retained, time(ELECTION));
        assert_eq!(seen.report("n1", &replica("web/0")), None);
    }

    #[test]
    fn a_report_that_may_be_outdated_is_ignored() {
        let cases: [fn(&mut Sample, &mut RetainedReport); 5] = [
            |_, retained| retained.heartbeat_age = Millis::new(5_000),
            |_, retained| retained.report.started = time(2),
            |_, retained| retained.report.leaving = true,
            |sample, _| sample.remove("web/0"),
            |sample, _| {
                sample.done(Command::Lease { at: time(0), node: name("n1"), lost: true, reason: String::new() });
            },
        ];
        for (case, change) in cases.into_iter().enumerate() {
            let (mut sample, mut retained) = cluster(false);
            change(&mut sample, &mut retained);
            assert!(new_leader(&sample, retained).node("n1").is_none(), "case {case}");
        }
    }

    #[test]
    fn a_node_with_a_singleton_must_report_itself() {
        let (sample, retained) = cluster(true);
        assert!(new_leader(&sample, retained).node("n1").is_none());
    }
}
