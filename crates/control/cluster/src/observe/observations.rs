mod analysis;
mod findings;
mod focus;
mod handover;
mod heartbeat_age;
mod relayed_liveness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{Alive, Condition, EventKind, Heartbeat, Line, ReplicaReport, ReplicaState, VolumeInventory};
use icefield_placement::{Exclusion, ReplicaId, Unplaced};
use icefield_spec::{Millis, Name, ServiceName, Timestamp};

use self::analysis::Analysis;
pub use self::analysis::CheckOutcome;
pub use self::findings::FindingSource;
use self::focus::Focus;
use self::relayed_liveness::Session;
use super::budget::Budget;
use super::endpoint_changes::ChangedServices;
use super::health::Health;
use super::log_sinks;
use super::node_observation::NodeObservation;
use super::reachability::Reachability;
use super::recent_gap::RecentGap;
use super::servers::ServerObservations;
use super::transition::{REPLICA_EVENT_RATE, describe};
use crate::rate_limit::RateLimit;
use crate::{Command, State};

/// Everything that the leader has observed since its election.
///
/// A suspended server receives no heartbeats, which is not the nodes' fault. It detects the stall from the delay of its own loop, and does
/// not count that time against any node.
///
/// All times are monotonic: the wall clock at server start, plus the elapsed monotonic time.
#[derive(Debug, Clone)]
pub struct Observations {
    since: Timestamp,
    /// The last tick of this server's loop, its total stall time until then, and its recent scheduling delay.
    last_tick: Timestamp,
    pub(super) stalled_for: Millis,
    scheduling_delay: RecentGap,
    index: u64,
    inventory_revision: u64,
    pub(super) nodes: BTreeMap<Name, NodeObservation>,
    /// The nodes in the order of their last reports, by [`NodeObservation::serial`].
    report_order: BTreeMap<u64, Name>,
    focus: Focus,
    /// The usual gap between heartbeats in the fleet, as last computed by [`Self::measure_gaps`].
    usual: Millis,
    /// The fleet's heartbeat interval.
    pub(crate) heartbeat_interval: Millis,
    /// The sessions of servers that relay node liveness.
    sessions: BTreeMap<u64, Session>,
    pub(crate) reachability: Reachability,
    pub(crate) changed: ChangedServices,
    /// The idle services that are about to scale to zero, and already have no endpoints.
    pub(super) delisted: BTreeSet<ServiceName>,
    pub(crate) returns: super::ReconnectRate,
    health: Health,
    unplaced: BTreeMap<ReplicaId, Arc<Vec<Exclusion>>>,
    event_limits: BTreeMap<ReplicaId, RateLimit>,
    /// The per-node rate limits on Raft log writes, created on first use.
    budgets: BTreeMap<Name, Budget>,
    notes: Vec<Note>,
    findings: BTreeMap<FindingSource, Vec<Condition>>,
    analyses: BTreeMap<ServiceName, Analysis>,
    events: Vec<(EventKind, String, String)>,
    pub(super) watch: ServerObservations,
    /// The CPU that replicas are expected to use, as learned from the history.
    pub loads: super::ExpectedLoads,
    pub(crate) spread_rounds: super::spread_rounds::SpreadRounds,
    pub(crate) released_ports: super::released_ports::ReleasedPorts,
}

/// An event about a replica. It is recorded only if the replica is placed on that node.
#[derive(Debug, Clone)]
struct Note {
    node: Name,
    replica: ReplicaId,
    message: String,
}

impl Observations {
    /// Creates the empty observations of a leader elected at `now`. Each node then has its whole lease to send a heartbeat.
    pub fn new(now: Timestamp) -> Self {
        Self {
            since: now,
            last_tick: now,
            stalled_for: Millis::default(),
            scheduling_delay: RecentGap::default(),
            // Starting from the time makes the index higher than any that an earlier leader has given.
            index: now.millis(),
            inventory_revision: 0,
            nodes: BTreeMap::new(),
            report_order: BTreeMap::new(),
            focus: Focus::default(),
            usual: Millis::default(),
            heartbeat_interval: Millis::default(),
            sessions: BTreeMap::new(),
            reachability: Reachability::default(),
            changed: ChangedServices::default(),
            delisted: BTreeSet::new(),
            returns: super::ReconnectRate::default(),
            health: Health::default(),
            unplaced: BTreeMap::new(),
            event_limits: BTreeMap::new(),
            budgets: BTreeMap::new(),
            notes: Vec::new(),
            findings: BTreeMap::new(),
            analyses: BTreeMap::new(),
            events: Vec::new(),
            watch: ServerObservations::default(),
            loads: super::ExpectedLoads::default(),
            spread_rounds: Default::default(),
            released_ports: super::released_ports::ReleasedPorts::default(),
        }
    }

    /// Returns the nodes whose heartbeat gap has just reached three times the fleet's typical gap.
    pub fn late_nodes(&self, now: Timestamp) -> Vec<Name> {
        let is_late = |observed: &NodeObservation| {
            self.usual.get() > 0 && observed.recent_gap.longest(now) > self.usual.max(self.heartbeat_interval) * 3
        };
        self.nodes.iter().filter(|(_, observed)| is_late(observed)).map(|(node, _)| node.clone()).collect()
    }

    /// Returns a number that increases with every change to [`crate::view::status`]. It is monotonic across leader changes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the time when this server became the leader.
    pub fn since(&self) -> Timestamp {
        self.since
    }

    /// Returns the time of the last tick of this server's loop.
    pub(crate) fn last_tick(&self) -> Timestamp {
        self.last_tick
    }

    /// Stores an agent's heartbeat, and notes the events that follow from it.
    pub fn heartbeat(&mut self, node: &Name, heartbeat: Heartbeat, now: Timestamp) {
        /// The maximum number of replica changes to examine. The node's rate limit would not allow events for more.
        const MAX_NOTES: usize = 200;
        self.catch_up(node);
        let serial = self.report_count() + 1;
        let before = self.nodes.get(node);
        let observed = NodeObservation::new(heartbeat, serial, now, self.stalled_for, before);
        self.changed.note(node, before, &observed);
        if before.and_then(|before| before.inventory.as_ref()) != observed.inventory.as_ref() {
            self.inventory_revision += 1;
        }
        let visible = !before.is_some_and(|before| before.has_same_status(&observed));
        let has_other_demand = before.is_some_and(|before| before.demand != observed.demand);
        let drift = |observed: &NodeObservation| {
            observed.system.as_ref().map(|system| system.drift.clone()).unwrap_or_default()
        };
        let drifted = drift(&observed);
        let mut news = Vec::new();
        if before.is_some_and(|before| drift(before) != drifted) && !drifted.is_empty() {
            let drifted: Vec<&str> = drifted.iter().map(Line::as_str).collect();
            news.push(Line::from(drifted.join("; ")));
        }
        if let Some(before) = before
            && visible
        {
            let changed = observed.replicas.iter().filter_map(|(replica, report)| {
                let message = describe(node, before.replicas.get(replica)?, report)?;
                Some(Note { node: node.clone(), replica: replica.clone(), message })
            });
            self.notes.extend(changed.take(MAX_NOTES));
        }
        let mut news: Vec<(String, String)> =
            news.into_iter().map(|message| (format!("node {node}"), message.into())).collect();
        if let Some(before) = before {
            let others = self.nodes.iter().filter(|(other, _)| *other != node).map(|(_, observed)| observed);
            let of_sinks = log_sinks::events(node, &before.log_sinks, &observed.log_sinks, others);
            news.extend(of_sinks.into_iter().map(|(sink, message)| (format!("log sink {sink}"), message)));
        }
        for (subject, message) in news {
            let budget = self.budgets.entry(node.clone()).or_insert_with(|| Budget::new(now));
            if let Some(message) = budget.admit_event(message, now) {
                self.events.push((EventKind::Node, subject, message));
            }
        }
        if let Some(before) = self.nodes.insert(node.clone(), observed) {
            self.report_order.remove(&before.serial);
        }
        self.report_order.insert(serial, node.clone());
        // The index also wakes the reconcile loop, for which held requests wait.
        if visible || has_other_demand {
            self.bump_index(now);
        }
    }

    /// Returns the number of full reports since the election.
    pub(crate) fn report_count(&self) -> u64 {
        self.report_order.last_key_value().map_or(0, |(serial, _)| *serial)
    }

    /// Returns the nodes that have sent a full report since [`Self::report_count`] was `count`, each once.
    pub(crate) fn reported_since(&self, count: u64) -> impl Iterator<Item = &Name> {
        self.report_order.range(count + 1..).map(|(_, node)| node)
    }

    /// Returns true if a node's record may change again because of its reports; see [`Budget`].
    pub(crate) fn may_record(&self, node: &Name, now: Timestamp) -> bool {
        self.budgets.get(node).is_none_or(|budget| budget.may_record(now))
    }

    /// Returns the time from which a node's record may change again, if it may not at `now`.
    pub(crate) fn next_record(&self, node: &Name, now: Timestamp) -> Option<Timestamp> {
        self.budgets.get(node).filter(|budget| !budget.may_record(now)).map(Budget::next_record)
    }

    /// Counts a change of a node's record.
    pub(crate) fn record(&mut self, node: &Name, now: Timestamp) {
        self.budgets.entry(node.clone()).or_insert_with(|| Budget::new(now)).record(now);
    }

    /// Returns true if a node's clock grade may be raised, that is, it is not flapping.
    pub(crate) fn may_improve_clock(&self, node: &Name, now: Timestamp) -> bool {
        self.budgets.get(node).is_none_or(|budget| budget.clock_downgrades.has(now))
    }

    /// Counts a change of a node's clock to a worse grade.
    pub(crate) fn degrade_clock(&mut self, node: &Name, now: Timestamp) {
        self.budgets.entry(node.clone()).or_insert_with(|| Budget::new(now)).clock_downgrades.take(now);
    }

    /// Records that a node's facts differ from its record. Its agent is asked for them again once [`Self::may_record`] allows it.
    pub(super) fn defer_registration(&mut self, node: &str) {
        if let Some(observed) = self.nodes.get_mut(node) {
            observed.unrecorded = true;
        }
    }

    /// Records a heartbeat that confirms the last full report. Returns false if the agent must resend that report.
    pub fn alive(&mut self, node: &Name, alive: &Alive, now: Timestamp) -> bool {
        self.catch_up(node);
        let known =
            |observed: &&mut NodeObservation| (observed.started, observed.number) == (alive.started, alive.number);
        let Some(observed) = self.nodes.get_mut(node).filter(known) else { return false };
        observed.renew(now, self.stalled_for);
        !(observed.unrecorded && self.may_record(node, now))
    }

    /// Records that a node was granted a singleton lease until `until`.
    pub(crate) fn record_singleton_lease(&mut self, node: &str, until: Timestamp) {
        if let Some(observed) = self.nodes.get_mut(node) {
            observed.lease_expiry = observed.lease_expiry.max(until);
        }
    }

    /// Returns the expiry of the singleton lease that this server granted to a node; [`Timestamp::EPOCH`] if there is none.
    pub(crate) fn lease_expiry(&self, node: &str) -> Timestamp {
        self.nodes.get(node).map_or(Timestamp::EPOCH, |observed| observed.lease_expiry)
    }

    /// Returns the latest assessment of node health.
    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    /// Stores a new assessment of node health.
    pub(crate) fn set_health(&mut self, health: Health, now: Timestamp) {
        if self.health != health {
            self.health = health;
            self.bump_index(now);
        }
    }

    /// Adds an event that is not about a replica.
    pub(crate) fn add_event(&mut self, kind: EventKind, subject: String, message: String) {
        self.events.push((kind, subject, message));
    }

    /// Stores the unschedulable replicas with their reasons.
    pub(crate) fn set_unplaced(&mut self, unplaced: Vec<Unplaced>, now: Timestamp) {
        let unplaced = unplaced.into_iter().map(|one| (one.replica, one.reasons)).collect();
        if self.unplaced != unplaced {
            self.unplaced = unplaced;
            self.bump_index(now);
        }
    }

    pub(super) fn bump_index(&mut self, now: Timestamp) {
        self.index = now.millis().max(self.index + 1);
    }

    /// Returns the latest observation of a node; `None` if it has sent no heartbeat since the election.
    pub(crate) fn node(&self, node: &str) -> Option<&NodeObservation> {
        self.nodes.get(node)
    }

    /// Returns the latest observation of every node, sorted by name.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = (&Name, &NodeObservation)> {
        self.nodes.iter()
    }

    /// Pairs each node with its latest observation. `nodes` must be sorted by name, which allows a merge join instead of thousands of
    /// lookups.
    fn with_observation<'nodes, R>(
        &self,
        nodes: impl Iterator<Item = (&'nodes Name, R)>,
    ) -> impl Iterator<Item = (&'nodes Name, R, Option<&NodeObservation>)> {
        let mut all = self.nodes.iter().peekable();
        nodes.map(move |(node, record)| {
            while all.next_if(|(heard, _)| *heard < node).is_some() {}
            let observed = all.next_if(|(heard, _)| *heard == node).map(|(_, observed)| observed);
            (node, record, observed)
        })
    }

    /// Returns the report of `replica` by `node`. Reports by other nodes do not count: there, the replica is left over.
    pub(crate) fn report(&self, node: &str, replica: &ReplicaId) -> Option<&ReplicaReport> {
        self.nodes.get(node)?.replicas.get(replica)
    }

    /// Returns the reasons why `replica` is unschedulable, if it is.
    pub(crate) fn unplaced(&self, replica: &ReplicaId) -> Option<&[Exclusion]> {
        self.unplaced.get(replica).map(|reasons| reasons.as_slice())
    }

    /// Returns the command that records the events since the last call; `None` if there are none.
    pub fn take_notes(&mut self, state: &State, now: Timestamp) -> Option<Command> {
        let mut notes = std::mem::take(&mut self.events);
        for note in std::mem::take(&mut self.notes) {
            let placed = state.placed.get(&note.replica).is_some_and(|assignment| assignment.node == note.node);
            let new = || RateLimit::new(REPLICA_EVENT_RATE, now);
            if !placed || !self.event_limits.entry(note.replica.clone()).or_insert_with(new).take(now) {
                continue;
            }
            let budget = self.budgets.entry(note.node).or_insert_with(|| Budget::new(now));
            if let Some(message) = budget.admit_event(note.message, now) {
                notes.push((EventKind::Replica, note.replica.to_string(), message));
            }
        }
        self.event_limits.retain(|replica, _| state.placed.get(replica).is_some());
        (!notes.is_empty()).then_some(Command::Note { at: now, notes })
    }

    /// Returns a node's last report of its volumes; `None` if it has sent none to this leader.
    pub(crate) fn inventory(&self, node: &Name) -> Option<&VolumeInventory> {
        self.nodes.get(node)?.inventory.as_deref()
    }

    /// Returns the last reports of all nodes that have sent one.
    pub(crate) fn inventories(&self) -> impl Iterator<Item = (&Name, &VolumeInventory)> {
        self.nodes.iter().filter_map(|(node, observed)| Some((node, observed.inventory.as_deref()?)))
    }

    /// Returns a counter that increases whenever a node's volume inventory changes.
    pub(crate) const fn inventory_revision(&self) -> u64 {
        self.inventory_revision
    }

    /// Returns true if another unexpected change of a node's volumes may be recorded now; see [`Budget`].
    pub(crate) fn may_record_volumes(&self, node: &Name, now: Timestamp) -> bool {
        self.budgets.get(node).is_none_or(|budget| budget.volumes.has(now))
    }

    /// Counts an unexpected change of a node's volumes.
    pub(crate) fn record_volumes(&mut self, node: &Name, now: Timestamp) {
        self.budgets.entry(node.clone()).or_insert_with(|| Budget::new(now)).volumes.take(now);
    }
}

/// Returns true if a report says that the replica serves.
pub(crate) fn is_healthy(report: &ReplicaReport) -> bool {
    report.state == ReplicaState::Healthy
}

#[cfg(test)]
mod tests;
