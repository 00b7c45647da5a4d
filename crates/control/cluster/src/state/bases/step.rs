//! The steps of a base rollout, which switches nodes to a new system.

use icefield_api::{RolloutAction, RolloutPhase, RolloutState, StateVersion};
use icefield_plan::PlannedSystem;
use icefield_spec::{Base, Millis, Name, Revision, Spec, StorePath, Timestamp, Wait};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, RolloutEvent, SystemEvent};
use crate::state::services::rollout::check_step;
use crate::state::{
    BaseNode, BaseRecord, Effect, NodeRejection, NotFound, Rejection, RolloutRejection, RolloutSubject, RolloutTarget,
    State, SwitchProgress,
};

/// A step of a base's rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum BaseStep {
    /// Switches nodes to the target system.
    Advance {
        /// The nodes that this rollout step applies to.
        nodes: Vec<Name>,
    },
    /// Drains a node that must be rebooted for its system.
    Drain {
        /// The node that this rollout step applies to.
        node: Name,
    },
    /// Permits the reboot of a node without replicas.
    AllowReboot {
        /// The node that this rollout step applies to.
        node: Name,
    },
    /// Lets a node that was drained for its reboot take replicas again, which must then prove its system.
    Uncordon {
        /// The node that this rollout step applies to.
        node: Name,
    },
    /// Records that a node runs its system and was healthy for long enough.
    MarkReady {
        /// The node that this rollout step applies to.
        node: Name,
    },
    /// Skips a node that failed after the rollout had finished.
    Skip {
        /// The node that this rollout step applies to.
        node: Name,
        /// The reason for the failure.
        reason: String,
    },
    /// Makes nodes that were switched manually follow the base again, like nodes that have just joined.
    Reclaim {
        /// The nodes that this rollout step applies to.
        nodes: Vec<Name>,
    },
    /// Holds the rollout for its bake time or promotion, because the canaries are healthy.
    Hold,
    /// Continues with the remaining nodes.
    Proceed,
    /// Completes the rollout: every node runs the target system and is healthy.
    Finish,
    /// Fails the rollout. It rolls back if the base declares that, and otherwise stops where it is.
    Fail {
        /// The reason for the failure.
        reason: String,
    },
    /// Applies a user's rollout action, such as pause, promote or undo.
    RolloutAction {
        /// The action that the user requested.
        action: RolloutAction,
    },
}

impl State {
    /// Updates the records of bases after a spec was applied. A base without a system leaves its nodes alone.
    pub(in crate::state) fn declare_bases(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        before: Option<&Spec>,
        events: &mut EventBatch,
    ) {
        let Some(spec) = self.spec.clone() else { return };
        for (name, base) in &spec.bases {
            let Some(system) = &base.system else { continue };
            let declared_before = before.and_then(|before| before.bases.get(name));
            let starts = match self.bases.get_mut(name) {
                Some(record) => {
                    if declared_before != Some(base) {
                        record.basis = version;
                    }
                    let starts = record.declare(declared_before, base, system, at);
                    if starts {
                        record.batch = version;
                        record.start_after_requests();
                    }
                    starts
                }
                None => {
                    self.bases.insert(name.clone(), BaseRecord::first(version, base, system, at));
                    true
                }
            };
            if starts {
                let to = RolloutTarget::System(system.clone());
                events.add(rollout(name, RolloutEvent::Started { from: None, to }));
            }
        }
        let is_managed = |name: &Name| spec.bases.get(name).is_some_and(|base| !base.unmanaged);
        for (name, record) in &mut self.bases {
            let is_of = |node: &Name| {
                is_managed(name)
                    && spec
                        .fleet_node(node.as_str())
                        .is_some_and(|declared| declared.machine.base.as_ref() == Some(name))
            };
            let gone: Vec<Name> = record.nodes.keys().filter(|node| !is_of(node)).cloned().collect();
            for node in gone {
                let should_uncordon = record.nodes.remove(&node).is_some_and(|left| left.progress.should_uncordon());
                if let Some(known) = self.nodes.get_mut(&node)
                    && should_uncordon
                {
                    known.draining = false;
                }
            }
        }
        self.bases.retain(|name, _| is_managed(name));
    }

    /// Clears a removed node's assigned system. It is reassigned if the node rejoins.
    pub(in crate::state) fn forget_node_of_bases(&mut self, node: &Name) {
        for record in self.bases.values_mut() {
            record.nodes.remove(node);
        }
    }

    /// Revokes the permission to reboot `node`, because it was uncordoned. Returns true if it had that permission.
    pub(in crate::state) fn forbid_restart(&mut self, node: &Name) -> bool {
        for requested_at in self.bases.values_mut().filter_map(|record| record.nodes.get_mut(node)) {
            if let SwitchProgress::MayReboot { uncordon } = requested_at.progress {
                requested_at.progress = SwitchProgress::Draining { uncordon };
                return true;
            }
        }
        false
    }

    /// Rejects a step that was decided before the base's spec or its rollout changed.
    pub(in crate::state) fn check_base_basis(&self, base: &Name, seen: Option<StateVersion>) -> Result<(), Rejection> {
        check_step(self.bases.get(base).map(|record| record.basis).unwrap_or_default(), seen)
    }

    /// Returns a node's assigned system, if it has one.
    pub(crate) fn planned_system(&self, node: &Name) -> Option<PlannedSystem> {
        let spec = self.spec.as_deref()?;
        let name = spec.fleet_node(node.as_str())?.machine.base.clone()?;
        let base = spec.bases.get(&name)?;
        let requested_at = self.bases.get(&name)?.nodes.get(node)?;
        let update = base.update();
        Some(PlannedSystem {
            path: requested_at.system.clone(),
            requested_at: requested_at.requested_at,
            reboot: base.reboot,
            drained: requested_at.progress.may_reboot(),
            healthy_for: update.healthy_for,
            confirm: update.deadline,
            health: base.health.clone(),
        })
    }

    pub(in crate::state) fn base(
        &mut self,
        at: Timestamp,
        name: &Name,
        to: Option<Revision>,
        step: BaseStep,
    ) -> Result<Effect, Rejection> {
        let spec = self.spec.clone().ok_or(NotFound::Spec)?;
        let (Some(base), Some(record)) = (spec.bases.get(name), self.bases.get_mut(name)) else {
            return Err(NotFound::Base(name.clone()).into());
        };
        let rolled = || RolloutSubject::Base(name.clone());
        if let Some(step) = to.filter(|to| *to != record.revision()) {
            return Err(RolloutRejection::OtherTarget { subject: rolled(), target: record.revision(), step }.into());
        }
        let is_in_progress = record.rollout.is_in_progress();
        let event = match step {
            BaseStep::Advance { nodes } => return self.advance_nodes(at, name, nodes),
            BaseStep::Drain { node } => return self.drain_node(at, name, node),
            BaseStep::AllowReboot { node } => {
                let requested_at = of(record, &node)?;
                requested_at.progress = SwitchProgress::MayReboot { uncordon: requested_at.progress.should_uncordon() };
                requested_at.since = at;
                self.refresh_node_configs([&node]);
                return Ok(Effect::Basis);
            }
            BaseStep::Uncordon { node } => {
                let requested_at = of(record, &node)?;
                let was_drained = requested_at.progress.should_uncordon();
                requested_at.progress = requested_at.progress.uncordoned();
                requested_at.since = at;
                if let Some(known) = self.nodes.get_mut(&node).filter(|_| was_drained) {
                    known.draining = false;
                }
                self.log(at, system(&node, SystemEvent::Uncordoned));
                return Ok(Effect::Basis);
            }
            BaseStep::MarkReady { node } => return self.mark_node_ready(at, name, node),
            BaseStep::Skip { node, reason } => return self.skip_node(at, name, node, &reason),
            BaseStep::Reclaim { nodes } => {
                record.nodes.retain(|node, requested_at| {
                    !(nodes.contains(node) && requested_at.progress.is_ready_long_enough())
                });
                let event = RolloutEvent::Retried { to: RolloutTarget::System(record.target.clone()) };
                self.refresh_node_configs(&nodes);
                event
            }
            BaseStep::RolloutAction { action } => {
                let Some(event) = apply_rollout_action(record, base, name, action, at)? else {
                    return Ok(Effect::Nothing);
                };
                if action == RolloutAction::Retry {
                    record.start_after_requests();
                }
                event
            }
            // The fault of a system may show only when the nodes of other bases are drained onto it.
            BaseStep::Fail { reason } if record.rollout.state == RolloutState::Done => {
                record.good = record.previous.take();
                fail(record, base, &reason, at)
            }
            _ if !is_in_progress => return Err(RolloutRejection::Over { subject: rolled() }.into()),
            BaseStep::Hold if record.rollout.phase == RolloutPhase::Held => {
                return Err(RolloutRejection::Held { subject: rolled() }.into());
            }
            BaseStep::Hold => {
                record.rollout.enter_phase(RolloutPhase::Held, at);
                let wait = match base.update().kind {
                    icefield_spec::Strategy::Canary { wait: Wait::Hold(time), .. } => Some(time),
                    _ => None,
                };
                RolloutEvent::Held { wait }
            }
            BaseStep::Proceed => {
                record.rollout.enter_phase(RolloutPhase::Rolling, at);
                RolloutEvent::Continued
            }
            BaseStep::Finish => finish(record, at),
            BaseStep::Fail { reason } => fail(record, base, &reason, at),
        };
        self.log(at, rollout(name, event));
        Ok(Effect::Basis)
    }

    fn advance_nodes(&mut self, at: Timestamp, name: &Name, nodes: Vec<Name>) -> Result<Effect, Rejection> {
        let spec = self.spec.clone().ok_or(NotFound::Spec)?;
        let declared = |node: &Name| {
            spec.fleet_node(node.as_str()).is_some_and(|declared| declared.machine.base.as_ref() == Some(name))
        };
        if let Some(node) = nodes.iter().find(|node| !declared(node) || !self.nodes.contains_key(*node)) {
            return Err(NodeRejection::OtherBase { node: node.clone(), base: name.clone() }.into());
        }
        let record = self.bases.get_mut(name).ok_or_else(|| NotFound::Base(name.clone()))?;
        if record.rollout.state == RolloutState::Failed {
            return Err(RolloutRejection::Failed { subject: RolloutSubject::Base(name.clone()) }.into());
        }
        for node in &nodes {
            let before = record.nodes.get(node);
            let requested_at = BaseNode {
                system: record.target.clone(),
                // Request timestamps must increase, even if this leader's clock is behind its predecessor's.
                requested_at: before
                    .map_or(at, |before| at.max(before.requested_at + Millis::new(1)))
                    .max(record.rollout.started),
                since: at,
                progress: SwitchProgress::Requested {
                    uncordon: before.is_some_and(|before| before.progress.should_uncordon()),
                },
                held: false,
            };
            record.nodes.insert(node.clone(), requested_at);
        }
        record.rollout.stepped = at;
        let mut events = EventBatch::new(at);
        for node in &nodes {
            events.add(system(node, SystemEvent::Requested { system: record.target.clone() }));
        }
        self.refresh_node_configs(&nodes);
        self.log_all(events);
        Ok(Effect::Basis)
    }

    fn drain_node(&mut self, at: Timestamp, name: &Name, node: Name) -> Result<Effect, Rejection> {
        let known = self.nodes.get_mut(&node).ok_or_else(|| NotFound::Node(node.clone()))?;
        let record = self.bases.get_mut(name).ok_or_else(|| NotFound::Base(name.clone()))?;
        let requested_at = of(record, &node)?;
        requested_at.progress =
            SwitchProgress::Draining { uncordon: requested_at.progress.should_uncordon() || !known.draining };
        requested_at.since = at;
        known.forced &= known.draining;
        known.draining = true;
        self.log(at, system(&node, SystemEvent::Draining));
        Ok(Effect::Basis)
    }

    fn mark_node_ready(&mut self, at: Timestamp, name: &Name, node: Name) -> Result<Effect, Rejection> {
        let record = self.bases.get_mut(name).ok_or_else(|| NotFound::Base(name.clone()))?;
        let requested_at = of(record, &node)?;
        let proven = requested_at.system.clone();
        requested_at.progress = SwitchProgress::Ready { rebooted: requested_at.progress.may_reboot() };
        requested_at.since = at;
        self.log(at, system(&node, SystemEvent::Ready { system: proven }));
        Ok(Effect::Basis)
    }

    fn skip_node(&mut self, at: Timestamp, name: &Name, node: Name, reason: &str) -> Result<Effect, Rejection> {
        let record = self.bases.get_mut(name).ok_or_else(|| NotFound::Base(name.clone()))?;
        let requested_at = of(record, &node)?;
        let uncordon = requested_at.progress.should_uncordon();
        requested_at.progress = requested_at.progress.uncordoned();
        requested_at.held = true;
        requested_at.since = at;
        if let Some(known) = self.nodes.get_mut(&node)
            && uncordon
        {
            known.draining = false;
        }
        self.log(at, system(&node, SystemEvent::Skipped { reason: reason.to_owned() }));
        Ok(Effect::Basis)
    }

    /// Rolls a node back to its previous known-good system, and pins it there until its base changes.
    pub(in crate::state) fn roll_back_node(&mut self, at: Timestamp, node: &Name) -> Result<Effect, Rejection> {
        let bases = self.bases.iter_mut();
        let Some((base, record)) = bases.into_iter().find(|(_, record)| record.nodes.contains_key(node)) else {
            return Err(NodeRejection::NoSystem { node: node.clone() }.into());
        };
        let mut passed = record.abandoned_revisions();
        let requested_at = of(record, node)?;
        passed.insert(Revision::of(&requested_at.system));
        let past = self.systems.get(node).into_iter().flatten().rev();
        let mut well = past.filter(|entry| entry.outcome == icefield_api::SystemState::Active);
        let Some(entry) = well.find(|entry| !passed.contains(&Revision::of(&entry.system))) else {
            return Err(NodeRejection::NoGoodSystem { node: node.clone() }.into());
        };
        *requested_at = BaseNode {
            system: entry.system.clone(),
            requested_at: at.max(requested_at.requested_at + Millis::new(1)),
            since: at,
            progress: SwitchProgress::Requested { uncordon: requested_at.progress.should_uncordon() },
            held: true,
        };
        let event = SystemEvent::Returned { system: entry.system.clone(), base: base.clone() };
        record.systems.insert(Revision::of(&entry.system), entry.system.clone());
        self.refresh_node_configs([node]);
        self.log(at, system(node, event));
        Ok(Effect::Basis)
    }
}

fn rollout(base: &Name, event: RolloutEvent) -> EventDetails {
    EventDetails::Rollout { subject: RolloutSubject::Base(base.clone()), event }
}

fn system(node: &Name, event: SystemEvent) -> EventDetails {
    EventDetails::System { node: node.clone(), event }
}

fn of<'a>(record: &'a mut BaseRecord, node: &Name) -> Result<&'a mut BaseNode, NodeRejection> {
    record.nodes.get_mut(node).ok_or_else(|| NodeRejection::NoSystem { node: node.clone() })
}

fn finish(record: &mut BaseRecord, at: Timestamp) -> RolloutEvent {
    let proven = record
        .nodes
        .values()
        .filter(|node| node.progress.is_ready_long_enough() && node.system == record.target)
        .count() as u64;
    let version = RolloutTarget::System(record.target.clone());
    if record.rollout.to == record.revision() {
        if proven > 0 {
            record.previous = record.good.take().filter(|good| *good != record.target).or(record.previous.take());
            record.good = Some(record.target.clone());
        }
        record.rollout.message = String::new();
        record.rollout.end(RolloutState::Done, at);
        RolloutEvent::Done { count: proven, version }
    } else {
        record.rollout.end(RolloutState::RolledBack, at);
        RolloutEvent::RolledBack { count: proven, version }
    }
}

fn fail(record: &mut BaseRecord, base: &Base, reason: &str, at: Timestamp) -> RolloutEvent {
    let version = RolloutTarget::System(record.target.clone());
    let message = match record.rollout.state {
        RolloutState::RollingBack => format!("{}; rollback failed: {reason}", record.rollout.message),
        _ => reason.to_owned(),
    };
    let is_back = record.rollout.state == RolloutState::RollingBack;
    let good = record.good.clone().filter(|good| base.update().rollback && *good != record.target && !is_back);
    let back_to = good.clone().map(RolloutTarget::System);
    match good {
        Some(good) => go_to(record, good, message, at),
        None => {
            record.rollout.stepped = at;
            record.rollout.message = message;
            record.rollout.state = RolloutState::Failed;
            record.rollout.ended = Some(at);
        }
    }
    RolloutEvent::Failed { version, reason: reason.to_owned(), back_to }
}

fn go_to(record: &mut BaseRecord, system: StorePath, message: String, at: Timestamp) {
    record.target = system;
    record.rollout.start_rollback(message, at);
}

/// Executes a user's action on a rollout. Returns `None` if it changes nothing.
fn apply_rollout_action(
    record: &mut BaseRecord,
    base: &Base,
    name: &Name,
    action: RolloutAction,
    at: Timestamp,
) -> Result<Option<RolloutEvent>, RolloutRejection> {
    let subject = || RolloutSubject::Base(name.clone());
    if !record.rollout.is_in_progress() && !action.is_allowed_when_idle() {
        return Err(RolloutRejection::NotInProgress { subject: subject() });
    }
    let event = match action {
        RolloutAction::Pause if record.rollout.paused.is_some() => return Ok(None),
        RolloutAction::Pause => {
            record.rollout.paused = Some(at);
            RolloutEvent::Paused
        }
        RolloutAction::Resume => {
            let Some(paused) = record.rollout.paused.take() else { return Ok(None) };
            // The time of the pause counts neither towards the hold nor towards a deadline.
            record.rollout.since += at - paused;
            record.rollout.stepped = at;
            for node in record.nodes.values_mut().filter(|node| !node.progress.is_ready_long_enough()) {
                node.since = at;
            }
            RolloutEvent::Resumed
        }
        RolloutAction::Promote if record.rollout.phase != RolloutPhase::Held => {
            return Err(RolloutRejection::NotHeld { subject: subject() });
        }
        RolloutAction::Promote => {
            record.rollout.enter_phase(RolloutPhase::Rolling, at);
            RolloutEvent::Promoted
        }
        RolloutAction::Retry => retry(record, base, name, at)?,
        RolloutAction::Undo => undo(record, name, at)?,
        RolloutAction::UndoTo(_) => return Err(RolloutRejection::ChosenSystem { base: name.clone() }),
        RolloutAction::Restart
        | RolloutAction::RestartReplica(_)
        | RolloutAction::ForceRestartReplica(_)
        | RolloutAction::Hold(_)
        | RolloutAction::Release => {
            return Err(RolloutRejection::RestartedBase { base: name.clone() });
        }
    };
    Ok(Some(event))
}

/// Starts another rollout to the declared system, which has failed or was undone.
fn retry(record: &mut BaseRecord, base: &Base, name: &Name, at: Timestamp) -> Result<RolloutEvent, RolloutRejection> {
    if record.rollout.state == RolloutState::Progressing {
        return Err(RolloutRejection::InProgress { subject: RolloutSubject::Base(name.clone()) });
    }
    // A changed spec is rolled out even if its system has failed before.
    match &base.system {
        Some(system) if record.declare(None, base, system, at) => {
            Ok(RolloutEvent::Retried { to: RolloutTarget::System(system.clone()) })
        }
        _ => Err(RolloutRejection::NothingToRetry { subject: RolloutSubject::Base(name.clone()) }),
    }
}

fn undo(record: &mut BaseRecord, name: &Name, at: Timestamp) -> Result<RolloutEvent, RolloutRejection> {
    let subject = || RolloutSubject::Base(name.clone());
    let current = RolloutTarget::System(record.target.clone());
    let to = match record.rollout.state {
        RolloutState::RollingBack => return Err(RolloutRejection::RollingBack { subject: subject() }),
        RolloutState::RolledBack => return Err(RolloutRejection::AtLastGood { subject: subject(), current }),
        RolloutState::Done => record.previous.take(),
        RolloutState::Progressing | RolloutState::Failed | RolloutState::Superseded => {
            record.good.clone().filter(|good| *good != record.target)
        }
    };
    let Some(to) = to else { return Err(RolloutRejection::NoRollbackTarget { subject: subject(), current }) };
    let back_to = RolloutTarget::System(to.clone());
    record.good = Some(to.clone());
    go_to(record, to, "a user ran `rollout undo`".into(), at);
    Ok(RolloutEvent::Undone { version: current, back_to })
}

#[cfg(test)]
mod tests;
