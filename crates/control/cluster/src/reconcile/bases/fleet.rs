//! The limits that hold across bases, so that a fleet with one base per host rolls out as carefully as a pool.
//!
//! The bases that one apply has changed are a *batch*. A failure or a pause of one stops the others.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use icefield_api::{RolloutPhase, RolloutState, StateVersion};
use icefield_spec::{FleetNode, Name, Strategy, Timestamp};

use super::view::{BaseView, NodeProgress};
use crate::State;
use crate::observe::Observations;

/// The state of all bases together.
#[derive(Debug, Default)]
pub(super) struct FleetRollout<'a> {
    /// The nodes that may be switching, each with its base's `max_unavailable`.
    pub(super) moving: BTreeMap<&'a Name, u32>,
    /// The zones of the nodes that may be switching systems.
    pub(super) zones: BTreeSet<String>,
    batches: BTreeMap<StateVersion, Batch<'a>>,
}

#[derive(Debug, Default)]
struct Batch<'a> {
    /// A base that has failed, is paused or is held.
    blocking_base: Option<&'a Name>,
    /// A base that has failed.
    failed_base: Option<&'a Name>,
    /// True if any base is still rolling out.
    is_progressing: bool,
    /// The shared canary phase of the bases that are too small for their own.
    canary_phase: CanaryPhase<'a>,
}

/// The canary phase of one base, or of several.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CanaryPhase<'a> {
    /// The number of nodes that can take part in the canary phase.
    pub(super) nodes: usize,
    pub(super) through: usize,
    pub(super) in_progress: usize,
    /// The number of nodes that still have to switch.
    pub(super) left: usize,
    /// The first base with an updated node. Its hold applies to the whole batch.
    pub(super) leader: Option<&'a Name>,
    pub(super) has_passed: bool,
}

impl<'a> CanaryPhase<'a> {
    fn add(&mut self, view: &BaseView<'a>) {
        let through = view.count(NodeProgress::Updated);
        self.nodes += view.switchable_count();
        self.through += through;
        self.in_progress += view.count(NodeProgress::InProgress);
        self.left += view.count(NodeProgress::Old) + view.count(NodeProgress::Unknown);
        if through > 0 {
            self.leader = self.leader.or(Some(view.name));
            self.has_passed |= !view.is_canary_phase() && !view.has_failed();
        }
    }
}

/// Returns a view of each base that has a system, by name.
pub(crate) fn base_views<'a>(state: &'a State, seen: &'a Observations, now: Timestamp) -> Vec<BaseView<'a>> {
    let Some(spec) = state.spec.as_deref() else { return Vec::new() };
    if state.bases.is_empty() {
        return Vec::new();
    }
    let mut nodes = BTreeMap::<&Name, Vec<FleetNode<'_>>>::new();
    for node in spec.fleet() {
        if let Some(base) = &node.machine.base {
            nodes.entry(base).or_default().push(node);
        }
    }
    let view = |name| BaseView::new(state, seen, name, nodes.get(name).map_or(&[], Vec::as_slice), now);
    let mut views: Vec<BaseView<'a>> = spec.bases.keys().filter_map(view).collect();
    let mut fleet = FleetRollout::default();
    for view in &views {
        for member in view.members.iter().filter(|member| view.blocks_other_bases(member)) {
            fleet.moving.insert(member.node, view.update.max_unavailable);
            fleet.zones.insert(member.zone.clone());
        }
        let batch = fleet.batches.entry(view.record.batch).or_default();
        let rollout = &view.record.rollout;
        let is_inactive = rollout.is_in_progress() && (rollout.paused.is_some() || rollout.phase == RolloutPhase::Held);
        if view.has_failed() || is_inactive && batch.blocking_base.is_none() {
            batch.blocking_base = Some(view.name);
        }
        batch.failed_base = batch.failed_base.or(view.has_failed().then_some(view.name));
        batch.is_progressing |= rollout.state == RolloutState::Progressing;
        if view.shares_canary_phase() {
            batch.canary_phase.add(view);
        }
    }
    let fleet = Rc::new(fleet);
    views.iter_mut().for_each(|view| view.fleet = Rc::clone(&fleet));
    views
}

impl<'a> BaseView<'a> {
    fn has_failed(&self) -> bool {
        matches!(self.record.rollout.state, RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack)
    }

    /// True if the base is so small that all its nodes would be canaries, so it shares a canary phase with other bases.
    fn shares_canary_phase(&self) -> bool {
        let able = u32::try_from(self.switchable_count()).unwrap_or(u32::MAX);
        matches!(self.update.kind, Strategy::Canary { share, .. } if share.of(able) >= able)
    }

    /// Returns the canary phase that this base takes part in.
    pub(super) fn canaries(&self) -> CanaryPhase<'a> {
        if self.shares_canary_phase() {
            return self.fleet.batches[&self.record.batch].canary_phase;
        }
        let mut own = CanaryPhase::default();
        own.add(self);
        own
    }

    /// Returns the other base in this batch that blocks this rollout, if any.
    pub(crate) fn blocking_base(&self) -> Option<&'a Name> {
        let other = self.fleet.batches[&self.record.batch].blocking_base?;
        (other != self.name && self.record.rollout.state == RolloutState::Progressing).then_some(other)
    }

    /// Returns another base of this batch that has failed while this one is still rolling out.
    pub(super) fn failed_sibling(&self) -> Option<&'a Name> {
        self.blocking_base().and(self.fleet.batches[&self.record.batch].failed_base)
    }

    /// True if a fault of an updated node still fails this rollout: until the whole batch is done, or has stopped.
    pub(super) fn is_on_trial(&self) -> bool {
        let batch = &self.fleet.batches[&self.record.batch];
        match self.record.rollout.state {
            RolloutState::Progressing => true,
            RolloutState::Done => batch.is_progressing && batch.failed_base.is_none(),
            _ => false,
        }
    }

    /// True if the servers keep their quorum while `node` and the `chosen` ones switch. A server runs on the node with its name.
    pub(super) fn keeps_quorum(&self, node: &Name, chosen: &[Name]) -> bool {
        let voters: BTreeMap<_, _> = self.seen.servers().iter().filter(|(_, server)| server.is_voter).collect();
        // The new system may be what repairs a server.
        if !voters.get(node).is_some_and(|server| server.is_responding()) {
            return true;
        }
        let stays = |name: &Name| name != node && !self.fleet.moving.contains_key(name) && !chosen.contains(name);
        let available = voters.iter().filter(|(name, server)| server.is_responding() && stays(name)).count();
        // One or two servers cannot keep quorum anyway, so they switch one at a time.
        available >= (voters.len() / 2 + 1).min(voters.len() - 1)
    }
}
