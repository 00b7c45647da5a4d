use std::collections::BTreeSet;

use icefield_api::{RolloutState, SystemState};
use icefield_spec::Name;

use super::view::{BaseView, Member, NodeProgress};

/// Selection of the next wave of nodes.
///
/// The rules: nodes switch zone by zone, and no more than `max_unavailable` in the whole fleet at once.
/// None switch while nodes are held,
/// because then the network has probably failed. A node without recent heartbeats may still be switching to an earlier
/// system, so it counts against the limit. A node that runs the target system already, or is still switching to an
/// earlier one, can be asked at any time.
impl BaseView<'_> {
    /// Returns up to `most` nodes to switch to the new system in the next wave.
    pub(super) fn next(&self, most: usize) -> Vec<Name> {
        if !self.seen.health().held.is_empty() || self.blocking_base().is_some() {
            return Vec::new();
        }
        let old: Vec<&Member<'_>> = self.members.iter().filter(|member| member.progress == NodeProgress::Old).collect();
        let moving: Vec<&Member<'_>> = self.members.iter().filter(|member| self.may_be_switching(member)).collect();
        let zones: BTreeSet<&str> = moving.iter().map(|member| member.zone.as_str()).collect();
        // Nodes that came back or changed zones may exceed the limit. Then those that are switching must first complete
        // that, or run out of time, before they are asked to switch again.
        let is_few = zones.len() <= 1 && moving.len() <= self.update.max_unavailable as usize;
        let free = old.iter().filter(|member| {
            self.already_runs_target(member)
                || (self.may_be_switching(member) && (is_few || self.is_past_deadline(member)))
        });
        let next: Vec<Name> = free.take(most).map(|member| member.node.clone()).collect();
        if !next.is_empty() || zones.len() > 1 {
            return next;
        }
        // The next zone waits for its nodes without recent heartbeats, until they are back or lost.
        let left =
            self.members.iter().filter(|member| matches!(member.progress, NodeProgress::Old | NodeProgress::Unknown));
        let zone = zones
            .first()
            .copied()
            .or(self.fleet.zones.first().map(String::as_str))
            .or_else(|| left.map(|member| member.zone.as_str()).min());
        let down = |member: &&Member<'_>| member.progress == NodeProgress::Unknown || self.may_be_switching(member);
        let down: BTreeSet<&Name> = self
            .members
            .iter()
            .filter(down)
            .map(|member| member.node)
            .chain(self.fleet.moving.keys().copied())
            .collect();
        let limit = self.fleet.moving.values().copied().fold(self.update.max_unavailable, u32::min);
        let spared = (limit as usize).saturating_sub(down.len()).min(most);
        let mut chosen = Vec::new();
        for member in old.iter().filter(|member| Some(member.zone.as_str()) == zone) {
            if chosen.len() < spared
                && self.keeps_quorum(member.node, &chosen)
                && (self.is_rolling_back() || !self.is_starting_replica(member))
            {
                chosen.push(member.node.clone());
            }
        }
        chosen
    }

    /// Returns true if a node counts against the limits of other bases. One that has failed or is overdue must not stop them for ever.
    pub(super) fn blocks_other_bases(&self, member: &Member<'_>) -> bool {
        let has_failed =
            member.report.is_some_and(|report| matches!(report.state, SystemState::RolledBack | SystemState::Failed));
        let rollout = &self.record.rollout;
        let is_watched = member.progress == NodeProgress::InProgress
            && rollout.state != RolloutState::Failed
            && rollout.paused.is_none();
        is_watched || self.may_be_switching(member) && !has_failed && !self.is_past_deadline(member)
    }

    /// Returns true if a node already runs the target system without a switch request.
    fn already_runs_target(&self, member: &Member<'_>) -> bool {
        let observed = self.seen.node(member.node.as_str());
        let running = observed.and_then(|observed| observed.system.as_ref()).and_then(|system| system.running.as_ref());
        running == Some(&self.record.target)
    }

    /// Returns true if a node may be switching systems: its agent reports that, or has not acknowledged the request yet.
    fn may_be_switching(&self, member: &Member<'_>) -> bool {
        let is_unproven =
            || member.requested_at.is_some_and(|requested_at| !requested_at.progress.is_ready_long_enough());
        match member.progress {
            NodeProgress::InProgress => true,
            NodeProgress::Unknown => is_unproven(),
            NodeProgress::Old => is_unproven() && member.report.is_none_or(|report| !report.state.is_final()),
            _ => false,
        }
    }
}
