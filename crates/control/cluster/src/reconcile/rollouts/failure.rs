use icefield_api::{ReplicaState, RolloutPhase, RolloutState};
use icefield_spec::{Millis, ReplicaIndex, ServiceName, Timestamp};

use super::view::RolloutView;
use crate::reconcile::awaits_driver;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::state::ServiceRecord;

/// The number of crashes tolerated while a new replica's dependencies come up.
const MAX_CRASHES: u32 = 3;

/// The number of crashes tolerated if nothing else is starting. With the default backoff, they take less than two seconds.
const MAX_LONE_CRASHES: u32 = 5;

/// The divisor of the step deadline that gives the crash loop grace period.
const CRASH_GRACE_DIVISOR: u64 = 4;

/// The longest such period. A deadline of hours is meant for a slow start, not for one that crashes.
const MAX_CRASH_GRACE: Millis = Millis::new(120_000);

/// The longest time for downloading and unpacking a revision that does not count towards the step deadline.
const MAX_PREPARATION: Millis = Millis::new(30 * 60_000);

impl RolloutView<'_> {
    /// Returns the reason why the rollout has failed, if its replicas or its analysis show a failure.
    pub(super) fn failure(&self) -> Option<String> {
        let own = self.own.iter().find_map(|replica| {
            let advanced = self.is_advanced(replica);
            self.failure_of(replica, advanced, advanced)
        });
        let needs_more = self.service.update.requires_surge();
        let beside = || {
            let mut beside = self.surge.iter().chain(&self.green);
            beside.find_map(|replica| Some(self.failure_of(replica, true, needs_more)? + self.overlap_hint(replica)))
        };
        let analysis = || {
            let violation = self.seen.analysis(self.name, &self.record.rollout)?.failure()?;
            Some(format!("the canary analysis failed: {violation}"))
        };
        own.or_else(beside).or_else(analysis)
    }

    /// Returns a hint if `extra` may have failed only because the old replica on its node listens on an undeclared port.
    fn overlap_hint(&self, extra: &ReplicaView<'_>) -> &'static str {
        let node = |replica: &ReplicaView<'_>| replica.assignment.map(|assignment| assignment.node.clone());
        let shares_node = self.own.iter().any(|replica| node(replica) == node(extra));
        if self.optional_surge().is_some()
            && self.service.unit.ports.is_empty()
            && !self.service.unit.run.has_own_network()
            && shares_node
        {
            "; it ran alongside the old replica, so if it listens on a fixed port, declare that in `ports`"
        } else {
            ""
        }
    }

    /// Returns the reason why `replica` makes the rollout fail, if it does. `advanced` is true if this rollout
    /// started the replica, and `needs_capacity` if the rollout cannot continue without a node for it.
    fn failure_of(&self, replica: &ReplicaView<'_>, advanced: bool, needs_capacity: bool) -> Option<String> {
        // The rollout is not to blame if the node does not respond.
        if matches!(replica.health, ReplicaHealth::Ready | ReplicaHealth::Unknown) {
            return None;
        }
        let waits_for_capacity = needs_capacity && replica.health == ReplicaHealth::Unplaced;
        if !self.is_new(replica) && !waits_for_capacity {
            return None;
        }
        if advanced && self.record.rollout.state == RolloutState::Progressing {
            let early = self.missing_driver(replica).or_else(|| self.cannot_start(replica));
            let early = early.or_else(|| self.crashes(replica)).or_else(|| self.failed_units(replica));
            if early.is_some() {
                return early;
            }
        }
        self.overdue(replica)
    }

    fn missing_driver(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let assignment = replica.assignment?;
        let report = replica.report?;
        if report.state != ReplicaState::Failed {
            return None;
        }
        let kind = self.record.units.get(&assignment.revision)?.unit.run.driver();
        let node = &assignment.node;
        let has = self.state.nodes.get(node)?.drivers.iter().any(|driver| driver == kind);
        (!has).then(|| format!("{} cannot start on {node}: its agent has no driver for {kind}", replica.id))
    }

    /// Returns the reason if the agent cannot start a new revision, and waiting would not help.
    fn cannot_start(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let report = replica.report.filter(|report| report.cannot_start && !self.is_retried(replica))?;
        // The same apply may install the program with the node's system.
        if self.state.bases.values().any(|base| base.rollout.state == RolloutState::Progressing) {
            return None;
        }
        let because = report.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
        Some(format!("{} cannot start on {}{because}", replica.id, replica.assignment?.node))
    }

    /// Returns true if the rollout is a retry, and `replica` is from before it.
    fn is_retried(&self, replica: &ReplicaView<'_>) -> bool {
        self.record.rollout.from.is_none() && self.decided(replica) < self.record.rollout.started
    }

    /// Returns true if another service of the namespace is rolling out, or has been within `time`. A service can depend on it without
    /// saying so, and a database without a health check counts as ready long before it is.
    fn has_starting_neighbour(&self, time: Millis) -> bool {
        self.state.services.iter().any(|(name, record)| {
            let is_recent =
                record.rollout.state == RolloutState::Progressing || self.now - record.rollout.stepped < time;
            name != self.name && is_recent && (name.namespace() == self.name.namespace() || self.uses(name))
        })
    }

    fn uses(&self, name: &ServiceName) -> bool {
        let Some(spec) = &self.state.spec else { return false };
        let mut candidates = self.service.unit.peers().into_iter().filter(|peer| peer.literal().name() == name.name());
        candidates.any(|peer| spec.find_service(&peer, self.name.namespace()) == Ok(name))
    }

    /// Returns a service that this one uses, and whose rollout has overlapped this one. It may have come up only recently, or not yet
    /// if it has no health check, and the backoff may be long by now.
    fn awaited_service(&self) -> Option<&ServiceName> {
        let overlaps = |record: &ServiceRecord| {
            record.rollout.is_in_progress() || record.rollout.ended >= Some(self.record.rollout.started)
        };
        let mut services = self.state.services.iter();
        let awaited = services.find(|(name, record)| *name != self.name && overlaps(record) && self.uses(name));
        awaited.map(|(name, _)| name)
    }

    /// Returns the reason if systemd has given up on a unit of a new revision. Waiting would not help.
    fn failed_units(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let units = replica.unit_failures().filter(|units| !units.failed.is_empty())?;
        let is_untried = self.record.good != Some(self.record.target);
        let node = &replica.assignment?.node;
        (is_untried && !self.is_retried(replica)).then(|| format!("{} on {node} has {units}", replica.id))
    }

    /// Returns the reason if `replica` has taken longer than one step may take.
    fn overdue(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let deadline = self.service.update.deadline;
        if self.time_since(self.started(replica).max(self.stopped_serving(replica))) < deadline {
            return None;
        }
        let Some(assignment) = replica.assignment else {
            // The revision is not to blame for a lack of capacity while nodes are missing.
            let missing =
                self.state.nodes.iter().any(|(node, record)| record.lost && self.state.declares(node.as_str()))
                    || !self.seen.health().suspects.is_empty()
                    || self.state.holders.get(&replica.id).is_some()
                    || awaits_driver(self.state, &self.service.unit);
            return (!missing).then(|| format!("{} fits on no node", replica.id));
        };
        let what = match replica.report {
            // The agent keeps the old process while it cannot start the new one, and says why.
            None => {
                match self.seen.report(assignment.node.as_str(), &replica.id).and_then(|old| old.message.as_ref()) {
                    Some(message) => format!("its agent has not started it: {message}"),
                    None => "its agent has not applied the new revision".to_owned(),
                }
            }
            Some(_) if let Some(units) = replica.unit_failures() => units.to_string(),
            Some(_) if replica.serves() => "healthy, but not for long enough".to_owned(),
            Some(report) => match &report.message {
                Some(message) => format!("{}: {message}", report.state),
                None => report.state.to_string(),
            },
        };
        let health = self.record.units.get(&assignment.revision).and_then(|planned| planned.unit.health.as_ref());
        let has_started =
            replica.report.is_some_and(|report| report.state != ReplicaState::Starting || report.pid.is_some());
        let advice = match health {
            Some(_) if replica.serves() || !has_started => "",
            Some(health) if health.grace > deadline => {
                "; if it is only slow to start, raise the `deadline` of its update"
            }
            Some(_) => {
                "; if it is only slow to start, raise the `grace` of its health check (`start_period` in Compose)"
            }
            None => "",
        };
        let has_crashed = replica.report.is_some_and(|report| report.restarts > 0);
        let advice = match self.awaited_service().filter(|_| has_crashed) {
            Some(used) => format!("; if it only needs {used} to be healthy first, add after = [\"{}\"]", used.name()),
            None => advice.to_owned(),
        };
        Some(format!("{} on {} did not become ready within {deadline} ({what}){advice}", replica.id, assignment.node))
    }

    /// Returns the start of the readiness deadline of `replica`.
    fn started(&self, replica: &ReplicaView<'_>) -> Timestamp {
        let requested = self.record.rollout.stepped.max(self.decided(replica));
        let node = replica.assignment.and_then(|assignment| self.seen.node(assignment.node.as_str()));
        let prepared = node.and_then(|node| node.last_preparing(&replica.id, self.now));
        prepared.map_or(requested, |prepared| prepared.clamp(requested, requested + MAX_PREPARATION))
    }

    fn time_since(&self, start: Timestamp) -> Millis {
        // The clock of an earlier leader may have been ahead. Then the time counts from the start of this server's
        // leadership.
        let start = if start > self.now { Timestamp::EPOCH } else { start }.max(self.seen.since());
        self.now - start
    }

    /// Returns when a replica stopped serving while the rollout was only waiting on a timer. It was healthy before, so it gets a full
    /// deadline again. Returns [`Timestamp::EPOCH`] in other phases.
    fn stopped_serving(&self, replica: &ReplicaView<'_>) -> Timestamp {
        let waits = matches!(self.record.rollout.phase, RolloutPhase::Held | RolloutPhase::Switched);
        let Some((assignment, report)) = replica.assignment.zip(replica.report) else {
            return Timestamp::EPOCH;
        };
        if !waits {
            return Timestamp::EPOCH;
        }
        let age = self.seen.age(assignment.node.as_str(), report, self.now);
        self.now - age
    }

    /// Returns a replica that had already failed before this retry. It is restarted at once, because its agent may have stopped restarting
    /// it, or be in a long backoff.
    pub(super) fn replicas_to_retry(&self) -> Option<ReplicaIndex> {
        let rollout = &self.record.rollout;
        if rollout.state != RolloutState::Progressing || rollout.is_inactive() {
            return None;
        }
        let failed_before = |replica: &&ReplicaView<'_>| {
            let is_failed = replica.report.is_some_and(|report| report.state == ReplicaState::Failed)
                || replica.unit_failures().is_some() && self.record.good != Some(self.record.target);
            is_failed && self.is_new(replica) && self.decided(replica) < rollout.started
        };
        self.own.iter().chain(&self.surge).chain(&self.green).find(failed_before).map(|replica| replica.id.index)
    }

    /// Returns the time of the last decision about the replica.
    fn decided(&self, replica: &ReplicaView<'_>) -> Timestamp {
        self.state.placed.decision(&replica.id).map_or(Timestamp::EPOCH, |decision| decision.at)
    }

    /// Returns the reason if `replica` has exceeded its restart policy, or is in a crash loop. A process that exits because its database is
    /// not up yet has not failed, so it gets a fraction of the step's deadline while other services start, and all of it for one that it
    /// uses. A retry ignores earlier crashes: such replicas get the full deadline.
    fn crashes(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let assignment = replica.assignment?;
        let report = replica.report?;
        if report.state != ReplicaState::Failed || self.is_retried(replica) {
            return None;
        }
        let policy =
            self.record.units.get(&assignment.revision).map(|planned| planned.unit.restart).unwrap_or_default();
        let grace = (self.service.update.deadline / CRASH_GRACE_DIVISOR).min(MAX_CRASH_GRACE);
        let had_its_chance = report.restarts >= MAX_CRASHES && self.time_since(self.started(replica)) >= grace
            || report.restarts >= MAX_LONE_CRASHES && !self.has_starting_neighbour(grace);
        if (!had_its_chance || self.awaited_service().is_some()) && !policy.is_exhausted(report.restarts) {
            return None;
        }
        let because = report.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
        Some(format!("{} exited {} times on {}{because}", replica.id, report.restarts, assignment.node))
    }
}
