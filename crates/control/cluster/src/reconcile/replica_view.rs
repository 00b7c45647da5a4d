use icefield_api::{ReplicaReport, ReplicaState, UnitFailures};
use icefield_placement::{Assignment, ReplicaId};
use icefield_spec::{Millis, Timestamp};

use crate::State;
use crate::observe::{Observations, is_healthy};

/// The minimum time for which a replica must have been reported healthy to be ready: one heartbeat interval.
const MIN_OBSERVED_HEALTHY: Millis = Millis::new(500);

/// The health of a declared replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicaHealth {
    /// The replica is unplaced.
    Unplaced,
    /// The health is unknown: the node has not sent a heartbeat yet, or not recently, or not since the last decision
    /// about the replica. The node may also be lost, if the replica cannot run elsewhere.
    Unknown,
    /// The replica does not serve: its node was removed, or its agent has not started it yet, or it is starting,
    /// failed, unhealthy or still of another revision.
    Down,
    /// The replica is healthy, but has not reached the minimum healthy time.
    Healthy,
    /// The replica has been healthy for the minimum healthy time, or has completed.
    Ready,
}

/// A declared replica with its assignment, report and health.
#[derive(Debug)]
pub(super) struct ReplicaView<'a> {
    pub(super) id: ReplicaId,
    pub(super) assignment: Option<&'a Assignment>,
    /// The report of its node, if it is about the assigned revision.
    pub(super) report: Option<&'a ReplicaReport>,
    pub(super) health: ReplicaHealth,
}

impl<'a> ReplicaView<'a> {
    pub(super) fn new(
        state: &'a State,
        seen: &'a Observations,
        replica: ReplicaId,
        healthy_for: Millis,
        now: Timestamp,
    ) -> Self {
        let assignment = state.placed.get(&replica);
        let (health, report) = match assignment {
            None => (ReplicaHealth::Unplaced, None),
            Some(assignment) => evaluate(state, seen, &replica, assignment, healthy_for, now),
        };
        Self { id: replica, assignment, report, health }
    }

    /// Returns the systemd units that do not work, if it is a NixOS container with any.
    pub(super) fn unit_failures(&self) -> Option<&'a UnitFailures> {
        self.report?.unit_failures.as_deref()
    }

    /// Returns the time for which the replica has been in its reported state.
    pub(super) fn age(&self, seen: &Observations, now: Timestamp) -> Option<Millis> {
        Some(seen.age(self.assignment?.node.as_str(), self.report?, now))
    }

    /// Returns true if the replica passes its `active` check, like the primary of a database.
    pub(super) fn is_active(&self) -> bool {
        self.report.is_some_and(|report| report.active == Some(true))
    }

    /// Returns true if the replica serves.
    pub(super) fn serves(&self) -> bool {
        matches!(self.health, ReplicaHealth::Healthy | ReplicaHealth::Ready)
    }
}

fn evaluate<'a>(
    state: &State,
    seen: &'a Observations,
    replica: &ReplicaId,
    assignment: &Assignment,
    healthy_for: Millis,
    now: Timestamp,
) -> (ReplicaHealth, Option<&'a ReplicaReport>) {
    let node = assignment.node.as_str();
    let Some(record) = state.nodes.get(node).filter(|record| !record.removed && state.declares(node)) else {
        return (ReplicaHealth::Down, None);
    };
    let Some(observed) = seen.node(node) else {
        return (ReplicaHealth::Unknown, None);
    };
    if record.lost || seen.health().is_suspect(node) {
        return (ReplicaHealth::Unknown, None);
    }
    // Its agent may not know yet that it has to stop.
    if state.is_stopped_for_volumes(replica) {
        return (ReplicaHealth::Down, None);
    }
    // A report from before a restart is about the old process.
    let restart = state.restart_of(replica);
    let report = seen.report(node, replica);
    let report = report.filter(|report| report.revision == assignment.revision && report.restart == restart);
    // A report from before the last decision may be about an earlier process of the same revision.
    let decided = state.placed.decision(replica).map_or(Timestamp::EPOCH, |decision| decision.at);
    let is_behind = record.generation != observed.generation;
    if is_behind && report.is_some_and(|report| now - seen.age(node, report, now) < decided) {
        return (ReplicaHealth::Unknown, None);
    }
    if report.is_some() && !state.has_endpoint_in(replica, node, observed.generation) {
        return (ReplicaHealth::Unknown, None);
    }
    let has_lasted = |report| {
        let by_now = seen.age(node, report, now) >= healthy_for;
        // One report is not enough: the replica may have brought its node down since.
        by_now && seen.age_when_received(node, report) >= healthy_for.min(MIN_OBSERVED_HEALTHY)
    };
    let health = match report {
        Some(report) if report.state == ReplicaState::Completed => ReplicaHealth::Ready,
        Some(report) if is_healthy(report) && has_lasted(report) => ReplicaHealth::Ready,
        Some(report) if is_healthy(report) => ReplicaHealth::Healthy,
        // The replica may have become healthy since the last heartbeat.
        _ if seen.is_outdated(node, now) => ReplicaHealth::Unknown,
        _ => ReplicaHealth::Down,
    };
    (health, report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::sample::{Sample, name, replica, spec, time};

    #[test]
    fn a_single_healthy_report_is_not_enough_for_readiness() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
        sample.place("web/0", "n1");
        let health = |seen: &Observations, now| {
            ReplicaView::new(&sample.state, seen, replica("web/0"), Millis::new(500), now).health
        };
        let mut seen = Observations::new(time(0));
        let healthy = |since| heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, since)]);
        seen.heartbeat(&name("n1"), healthy(0), time(1_000));
        assert_eq!(health(&seen, time(1_600)), ReplicaHealth::Healthy, "its node may be gone");
        seen.heartbeat(&name("n1"), healthy(450), time(1_450));
        assert_eq!(health(&seen, time(1_600)), ReplicaHealth::Healthy);
        seen.heartbeat(&name("n1"), healthy(500), time(1_500));
        assert_eq!(health(&seen, time(1_600)), ReplicaHealth::Ready);
    }

    #[test]
    fn a_stale_unhealthy_report_is_inconclusive() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
        sample.place("web/0", "n1");
        let mut seen = Observations::new(time(0));
        let starting = report("web/0", "a", ReplicaState::Starting, 0);
        seen.heartbeat(&name("n1"), heartbeat(vec![starting]), time(1_000));
        let health = |now| ReplicaView::new(&sample.state, &seen, replica("web/0"), Millis::new(100), now).health;
        assert_eq!(health(time(1_900)), ReplicaHealth::Down);
        assert_eq!(health(time(2_100)), ReplicaHealth::Unknown);
    }
}
