use icefield_api::{RolloutPhase, SystemEntry, SystemState};
use icefield_placement::ReplicaId;
use icefield_spec::{Strategy, Wait};

use super::base_views;
use super::view::{BaseView, Member, NodeProgress};
use crate::Command;
use crate::reconcile::controllers::Pass;
use crate::state::{BaseStep, SwitchProgress};

/// Returns the new outcomes of nodes' systems, and the next step of each base that can continue.
pub(in crate::reconcile) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let mut commands = Vec::new();
    // Without a rollout, only nodes that join or return can need a step.
    if !seen.is_sweep() && state.bases.values().all(|record| !record.rollout.is_in_progress()) {
        return commands;
    }
    let mut has_advanced = false;
    for view in base_views(state, seen, now) {
        commands.extend(view.members.iter().filter_map(|member| view.outcome(member)));
        if let Some(step) = view.step() {
            // The other bases must first count the nodes that this step takes.
            if matches!(step, BaseStep::Advance { .. }) && std::mem::replace(&mut has_advanced, true) {
                continue;
            }
            let seen = Some(state.version);
            commands.push(Command::Base { at: now, base: view.name.clone(), to: Some(view.target()), seen, step });
        }
    }
    commands
}

impl BaseView<'_> {
    /// Returns the command that records an outcome of a node's system, if one is not recorded yet.
    fn outcome(&self, member: &Member<'_>) -> Option<Command> {
        let last = self.state.systems.get(member.node).and_then(|known| known.back());
        let missed = self.seen.node(member.node.as_str())?.system.as_ref()?.last_failure.as_ref();
        let entry = match missed.filter(|failure| last.is_none_or(|last| last.requested_at < failure.requested_at)) {
            Some(failure) => SystemEntry {
                generation: failure.generation,
                system: failure.system.clone(),
                requested_at: failure.requested_at,
                at: self.now,
                outcome: if failure.rolled_back { SystemState::RolledBack } else { SystemState::Failed },
                message: failure.message.to_string(),
            },
            None => {
                let report = member.report.filter(|report| report.state.is_final())?;
                SystemEntry {
                    generation: report.generation,
                    system: report.system.clone()?,
                    requested_at: report.requested_at,
                    at: self.now,
                    outcome: report.state,
                    message: report.message.to_string(),
                }
            }
        };
        let is_known =
            last.is_some_and(|last| (last.requested_at, last.outcome) == (entry.requested_at, entry.outcome));
        (!is_known && self.seen.may_record(member.node, self.now)).then(|| Command::System {
            at: self.now,
            node: member.node.clone(),
            entry,
        })
    }

    fn step(&self) -> Option<BaseStep> {
        let rollout = &self.record.rollout;
        if rollout.paused.is_some() {
            return None;
        }
        // Nodes that have started to switch finish doing so, even if the rollout has failed.
        if let Some(step) = self.members.iter().find_map(|member| self.member_step(member)) {
            return Some(step);
        }
        if self.is_on_trial()
            && let Some(reason) = self.members.iter().find_map(|member| self.rejected_replica(member))
        {
            return Some(BaseStep::Fail { reason });
        }
        if !rollout.is_in_progress() {
            return if rollout.is_over() { self.catch_up_step() } else { None };
        }
        let in_progress = || self.members.iter().filter(|member| member.progress == NodeProgress::InProgress);
        if let Some(reason) = in_progress().find_map(|member| self.failure(member)) {
            return Some(BaseStep::Fail { reason });
        }
        // Its drain may never end, and would keep the failed base from rolling back.
        if let Some(other) = self.failed_sibling()
            && in_progress().any(|member| {
                member.requested_at.is_some_and(|node| matches!(node.progress, SwitchProgress::Draining { .. }))
            })
        {
            return Some(BaseStep::Fail { reason: format!("base {other} has failed, before this one switched") });
        }
        if self.is_complete() {
            return Some(BaseStep::Finish);
        }
        if self.is_canary_phase() { self.canary_step() } else { self.advance(usize::MAX) }
    }

    /// Returns the next step of a node that was told to run a system. It does not depend on the state of the rollout.
    fn member_step(&self, member: &Member<'_>) -> Option<BaseStep> {
        let progress = member.requested_at?.progress;
        if progress.is_ready_long_enough() {
            return None;
        }
        let node = || member.node.clone();
        if progress.should_uncordon() && member.report.is_some_and(|report| report.state == SystemState::Active) {
            return Some(BaseStep::Uncordon { node: node() });
        }
        if self.has_become_ready(member) {
            return Some(BaseStep::MarkReady { node: node() });
        }
        let waits = member.report.is_some_and(|report| report.state == SystemState::NeedsReboot);
        match progress {
            _ if !waits => return None,
            SwitchProgress::Requested { .. } => return Some(BaseStep::Drain { node: node() }),
            SwitchProgress::Draining { .. } => {}
            SwitchProgress::MayReboot { .. } | SwitchProgress::Ready { .. } => return None,
        }
        let (record, observed) = (self.state.nodes.get(member.node)?, self.seen.node(member.node.as_str())?);
        // The only node of a cluster cannot be drained. On others, the drain also stops the replicas with volumes, within their budget.
        let must_stay = |replica: &ReplicaId| {
            self.state
                .spec
                .as_deref()
                .is_some_and(|spec| spec.node_count() == 1 && spec.services.contains_key(&replica.service))
        };
        // An operator may have uncordoned the node since. And after a report about an older generation, it may have started a replica.
        let is_empty = record.draining
            && observed.generation == record.generation
            && self.state.placed.on_node(member.node.as_str()).all(|(replica, _)| must_stay(replica))
            && observed.replicas.keys().all(must_stay);
        is_empty.then(|| BaseStep::AllowReboot { node: node() })
    }

    /// Returns the reason why the rollout has failed on this node, if it has.
    fn failure(&self, member: &Member<'_>) -> Option<String> {
        let node = member.node;
        let because = |message: &str| if message.is_empty() { String::new() } else { format!(": {message}") };
        if let Some(report) = member.report {
            match report.state {
                SystemState::RolledBack => {
                    return Some(format!("{node} rolled back automatically{}", because(&report.message)));
                }
                SystemState::Failed => return Some(format!("{node} failed to switch{}", because(&report.message))),
                _ => {}
            }
        }
        self.is_past_deadline(member).then(|| {
            let stands = match member.report {
                None => "its agent has not applied the new system".to_owned(),
                Some(report) => format!("{}{}", report.state, because(&report.message)),
            };
            let within = self.readiness_deadline();
            let unhealthy_replica =
                self.unhealthy_replica(member).map_or(String::new(), |replica| format!("; {replica} is unhealthy"));
            format!("{node} did not become ready within {within} ({stands}{unhealthy_replica})")
        })
    }

    /// Returns true if every node runs the target system, or cannot or must not switch to it now.
    fn is_complete(&self) -> bool {
        let passed = |member: &Member<'_>| {
            matches!(
                member.progress,
                NodeProgress::Updated | NodeProgress::Lost | NodeProgress::Unsupported | NodeProgress::Held
            )
        };
        let is_any = self.members.iter().any(|member| member.progress != NodeProgress::Lost);
        let has_passed = match self.record.rollout.phase {
            // A held rollout is only complete if it had no canaries.
            RolloutPhase::Held => self.count(NodeProgress::Updated) == 0,
            // Its nodes may be the canaries of other bases.
            RolloutPhase::Trial => {
                let canary_phase = self.canaries();
                self.count(NodeProgress::Updated) == 0 || canary_phase.left + canary_phase.in_progress == 0
            }
            _ => true,
        };
        self.members.iter().all(passed) && (is_any || self.declared == 0) && has_passed
    }

    fn canary_step(&self) -> Option<BaseStep> {
        let canary_phase = self.canaries();
        let (share, wait) = match self.update.kind {
            Strategy::Canary { share, wait } if !self.is_rolling_back() && !canary_phase.has_passed => {
                (share.of(u32::try_from(canary_phase.nodes).unwrap_or(u32::MAX)) as usize, wait)
            }
            _ => return Some(BaseStep::Proceed),
        };
        let tried = canary_phase.through + canary_phase.in_progress;
        if tried < share {
            return self.advance(share - tried);
        }
        if canary_phase.in_progress > 0 || share == 0 || canary_phase.leader != Some(self.name) {
            return None;
        }
        match (self.record.rollout.phase, wait) {
            (RolloutPhase::Held, Wait::Hold(time)) => {
                self.has_passed(self.record.rollout.since, time).then_some(BaseStep::Proceed)
            }
            (RolloutPhase::Held, Wait::Promotion) => None,
            (_, Wait::Hold(time)) if time.get() == 0 => Some(BaseStep::Proceed),
            _ => Some(BaseStep::Hold),
        }
    }

    /// Starts the switch to the target system on up to `most` more nodes, within the rollout limits.
    fn advance(&self, most: usize) -> Option<BaseStep> {
        let nodes = self.next(most);
        (!nodes.is_empty()).then_some(BaseStep::Advance { nodes })
    }

    /// Returns the next step after the rollout has finished: nodes that join or return later catch up, and one that fails is skipped.
    fn catch_up_step(&self) -> Option<BaseStep> {
        let mut in_progress = self.members.iter().filter(|member| member.progress == NodeProgress::InProgress);
        let failed = in_progress.find_map(|member| Some((member.node.clone(), self.failure(member)?)));
        match failed {
            Some((node, reason)) => Some(BaseStep::Skip { node, reason }),
            None => self.advance(usize::MAX),
        }
    }
}
