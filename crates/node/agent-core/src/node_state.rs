use std::collections::BTreeMap;
use std::time::Duration;

use icefield_api::{Line, ReplicaReport, ReplicaState};
use icefield_plan::ReplicaId;
use icefield_spec::{Health, Millis, Revision};

use super::replica::{Phase, Replica};
use super::{CheckKind, Event, InitialState, Timings};
use crate::Moment;

/// The state of all replicas on this node, as the agent knows it.
#[derive(Debug, Clone)]
pub struct NodeState {
    pub(crate) replicas: BTreeMap<ReplicaId, Replica>,
    pub(crate) timings: Timings,
    /// The fencing deadline, after which singletons must not start.
    pub(crate) fence: Moment,
    /// The replicas that are blocked from starting, each with the reason.
    pub(crate) waiting: BTreeMap<ReplicaId, String>,
    /// The replicas that must not run for now, each with the reason.
    pub(crate) held: BTreeMap<ReplicaId, String>,
    /// Additional status messages of running replicas.
    messages: BTreeMap<ReplicaId, String>,
}

impl NodeState {
    /// Creates the state of a node without replicas.
    pub const fn new(timings: Timings) -> Self {
        Self {
            replicas: BTreeMap::new(),
            timings,
            fence: Moment::ZERO,
            waiting: BTreeMap::new(),
            held: BTreeMap::new(),
            messages: BTreeMap::new(),
        }
    }

    /// Adds a replica in the state in which a previous agent left it.
    pub fn adopt(&mut self, id: ReplicaId, found: InitialState, now: Moment) {
        self.replicas.insert(id, Replica::from_initial_state(found, now));
    }

    /// Records that the node's lease for singletons has `left` to run.
    pub fn extend_lease(&mut self, left: Duration, now: Moment) {
        // The servers renew the lease only while the node has singletons. One that started on the remainder of an old lease would be fenced
        // before the next renewal, and a job would lose an attempt.
        self.fence = self.fence.max(now + left / 2);
    }

    /// Sets the replicas that cannot be started for now, each with what it waits for. Existing processes keep running, even if they should
    /// be replaced.
    pub fn set_waiting(&mut self, waiting: BTreeMap<ReplicaId, String>) {
        self.waiting = waiting;
    }

    /// Sets the replicas that must not run for now, each with the reason. Those that run are stopped.
    pub fn set_held(&mut self, held: BTreeMap<ReplicaId, String>) {
        self.held = held;
    }

    /// Has a running replica killed without a drain or a grace period.
    pub fn kill(&mut self, id: &ReplicaId, now: Moment) {
        let Some(replica) = self.replicas.get_mut(id) else { return };
        replica.stop(false, &self.timings, now);
        if let Phase::Stopping { kill_at, .. } = &mut replica.phase {
            *kill_at = now;
        }
    }

    /// Returns true if a replica that must stay stopped, for example for a volume transfer, has no process left.
    pub fn is_quiesced(&self, id: &ReplicaId) -> bool {
        self.held.contains_key(id) && self.replicas.get(id).is_none_or(Replica::is_down)
    }

    /// Returns true if a replica has a process of this revision.
    pub fn runs(&self, id: &ReplicaId, revision: &Revision) -> bool {
        self.replicas.get(id).is_some_and(|replica| !replica.is_down()) && self.revision(id).as_ref() == Some(revision)
    }

    /// Returns what a replica waits for, if it cannot be started for now.
    pub fn waiting_reason(&self, id: &ReplicaId) -> Option<&String> {
        self.waiting.get(id)
    }

    /// Returns the revision that a replica runs or ran last; `None` if it is unknown.
    pub fn revision(&self, id: &ReplicaId) -> Option<Revision> {
        Some(self.replicas.get(id)?.incarnation.as_ref()?.revision)
    }

    /// Reports that a running replica needs a restart to read its files again.
    pub fn request_reload(&mut self, id: &ReplicaId) {
        if let Some(replica) = self.replicas.get_mut(id) {
            replica.needs_reload = matches!(replica.phase, Phase::Up { .. });
        }
    }

    /// Sets or clears a message about a running replica.
    pub fn set_message(&mut self, id: &ReplicaId, message: Option<String>) {
        match message {
            Some(message) => {
                self.messages.insert(id.clone(), message);
            }
            None => {
                self.messages.remove(id);
            }
        }
    }

    /// Applies an event to the state of a replica.
    pub fn on_event(&mut self, id: &ReplicaId, event: Event, now: Moment) {
        if let Some(replica) = self.replicas.get_mut(id) {
            replica.on_event(event, &self.timings, now);
        }
    }

    /// Fast path for a passing health check that only changes the time of the next one, which it returns. No reconciliation or report is
    /// needed then.
    pub fn record_repeat_pass(
        &mut self,
        id: &ReplicaId,
        kind: CheckKind,
        check: &Health,
        now: Moment,
    ) -> Option<Moment> {
        match &mut self.replicas.get_mut(id)?.phase {
            Phase::Up { checks, .. } => checks.get_mut(kind).record_repeat_pass(check, now),
            _ => None,
        }
    }

    /// Returns the replica's restart count.
    pub fn restarts(&self, id: &ReplicaId) -> u32 {
        self.replicas.get(id).map_or(0, |replica| replica.restarts)
    }

    /// Returns the replica's number of consecutive failures.
    pub fn failures(&self, id: &ReplicaId) -> u32 {
        self.replicas.get(id).map_or(0, Replica::failures)
    }

    /// True if the replica is healthy.
    pub fn is_healthy(&self, id: &ReplicaId) -> bool {
        self.replicas.get(id).is_some_and(|replica| replica.state() == ReplicaState::Healthy)
    }

    /// Returns the replicas that are healthy.
    pub fn healthy(&self) -> impl Iterator<Item = &ReplicaId> {
        let healthy = self.replicas.iter().filter(|(_, replica)| replica.state() == ReplicaState::Healthy);
        healthy.map(|(id, _)| id)
    }

    /// True if all replicas are healthy or completed, so that only health checks can become due.
    pub fn is_steady(&self) -> bool {
        let is_steady = |replica: &Replica| replica.state() == ReplicaState::Healthy && !replica.is_crash_looping();
        self.replicas.values().all(|replica| is_steady(replica) || replica.is_done())
    }

    /// True if no replica has a process.
    pub fn is_stopped(&self) -> bool {
        self.replicas.values().all(|replica| matches!(replica.phase, Phase::Down { .. }))
    }

    /// Returns each replica's report and last transition time. `ReplicaReport::since` is left at zero.
    pub fn report(&mut self, now: Moment) -> Vec<(Moment, ReplicaReport)> {
        let held = &self.held;
        let waiting = &self.waiting;
        let messages = &self.messages;
        let report = |(id, replica): (&ReplicaId, &mut Replica)| {
            // What the next process waits for must not hide why this one fails its check.
            let waiting_reason =
                held.get(id).or_else(|| waiting.get(id).filter(|_| replica.state() != ReplicaState::Unhealthy));
            let incarnation = replica.incarnation.as_ref().or(replica.waiting_for.as_ref())?;
            let revision = incarnation.revision;
            let restart = incarnation.restart;
            let since = replica.since(now);
            let report = ReplicaReport {
                replica: id.clone(),
                revision,
                restart,
                state: replica.state(),
                pid: replica.pid(),
                since: Millis::default(),
                restarts: replica.restarts,
                crash_loop: replica.is_crash_looping(),
                cannot_start: replica.cannot_start,
                active: replica.is_active(),
                oversized_volume: None,
                unit_failures: None,
                needs_reload: replica.needs_reload,
                secret_versions: None,
                load_error: None,
                message: waiting_reason
                    .or_else(|| messages.get(id))
                    .cloned()
                    .or_else(|| replica.message())
                    .map(Line::from),
                oom_kills: 0,
                exit: replica.exit(),
            };
            Some((since, report))
        };
        self.replicas.iter_mut().filter_map(report).collect()
    }
}
