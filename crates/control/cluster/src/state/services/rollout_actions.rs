use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{RolloutAction, RolloutPhase, RolloutState, StateVersion};
use icefield_placement::ReplicaId;
use icefield_spec::{ReplicaIndex, Revision, Service, ServiceName, Timestamp};

use super::restart::Hold;
use super::rollout::revisions;
use crate::state::event::{EventDetails, RolloutEvent};
use crate::state::{
    Effect, NotFound, Rejection, RolloutRejection, RolloutSubject, RolloutTarget, ServiceRecord, State, VolumeRejection,
};

impl State {
    /// Executes a user's action on a service's rollout.
    pub(in crate::state) fn apply_rollout_action(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        service: &ServiceName,
        action: RolloutAction,
    ) -> Result<Effect, Rejection> {
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(service));
        let replicas = declared.map_or(0, |declared| declared.replicas);
        let placed = revisions(self.placed.placement(), service);
        let decided = self.placed.last_decided(service);
        let back_to = match action {
            RolloutAction::Undo => self.services.get(service).and_then(ServiceRecord::undo_target),
            RolloutAction::UndoTo(to) => Some(to),
            _ => None,
        };
        back_to.map_or(Ok(()), |to| self.check_revision(service, to)).map_err(VolumeRejection::Store)?;
        let record = match self.services.get_mut(service) {
            Some(record) if declared.is_some() => record,
            _ => {
                return Err(NotFound::Service(service.clone()).into());
            }
        };
        let subject = || RolloutSubject::Service(service.clone());
        if !record.rollout.is_in_progress() && !action.is_allowed_when_idle() {
            return Err(RolloutRejection::NotInProgress { subject: subject() }.into());
        }
        let event = match action {
            RolloutAction::Pause if record.rollout.paused.is_some() => return Ok(Effect::Nothing),
            RolloutAction::Pause => {
                record.rollout.paused = Some(at);
                RolloutEvent::Paused
            }
            RolloutAction::Resume => {
                let Some(paused) = record.rollout.paused.take() else { return Ok(Effect::Nothing) };
                // The time of the pause counts neither towards the hold nor towards a deadline.
                record.rollout.since += at - paused;
                record.rollout.stepped = at;
                RolloutEvent::Resumed
            }
            RolloutAction::Promote if record.rollout.phase != RolloutPhase::Held => {
                return Err(RolloutRejection::NotHeld { subject: subject() }.into());
            }
            RolloutAction::Promote => {
                record.rollout.enter_phase(RolloutPhase::Rolling, at);
                RolloutEvent::Promoted
            }
            RolloutAction::Hold(index) => {
                let revision = index.and_then(|index| placed.get(&index).copied()).unwrap_or(record.target);
                return Ok(self.set_hold(service, Some(Hold { index, revision })));
            }
            RolloutAction::Release => return Ok(self.set_hold(service, None)),
            RolloutAction::Restart | RolloutAction::RestartReplica(_) | RolloutAction::ForceRestartReplica(_)
                if record.hold.is_some() =>
            {
                return Ok(self.set_hold(service, None));
            }
            RolloutAction::Restart => return self.restart(at, service),
            RolloutAction::RestartReplica(index) | RolloutAction::ForceRestartReplica(index) => {
                let force = action == RolloutAction::ForceRestartReplica(index);
                return self.restart_replica(version, at, ReplicaId::new(service.clone(), index), force);
            }
            RolloutAction::Retry => {
                let declared = declared.ok_or_else(|| NotFound::Service(service.clone()))?;
                let event = retry(record, service, declared, &placed, at)?;
                record.rollout.start_after(decided);
                event
            }
            RolloutAction::Undo => undo(record, service, None, (replicas, &placed), at)?,
            RolloutAction::UndoTo(to) => undo(record, service, Some(to), (replicas, &placed), at)?,
        };
        if back_to.is_some() {
            self.restart_seed(version, at, service);
        }
        self.forget_versions();
        self.log(at, EventDetails::Rollout { subject: subject(), event });
        Ok(Effect::Basis)
    }
}

impl ServiceRecord {
    /// Returns the good revision before the current one.
    pub(crate) fn undo_target(&self) -> Option<Revision> {
        match self.rollout.outcome() {
            RolloutState::Done => self.previous,
            _ => self.good.filter(|good| *good != self.target),
        }
    }
}

/// Starts another rollout to the declared revision, which has failed or was undone.
fn retry(
    record: &mut ServiceRecord,
    service: &ServiceName,
    declared: &Service,
    placed: &BTreeMap<ReplicaIndex, Revision>,
    at: Timestamp,
) -> Result<RolloutEvent, RolloutRejection> {
    let subject = || RolloutSubject::Service(service.clone());
    if record.rollout.outcome() == RolloutState::Progressing {
        return Err(RolloutRejection::InProgress { subject: subject() });
    }
    // A changed spec is rolled out even if its revision has failed before.
    match record.declare(service, None, declared, placed, at) {
        true => Ok(RolloutEvent::Retried { to: RolloutTarget::Revision(record.target) }),
        false => Err(RolloutRejection::NothingToRetry { subject: subject() }),
    }
}

/// Rolls back to the revision `to`, or to the good revision before the current one. `replicas` is the declared number of
/// replicas, and `placed` has the revisions of the placed ones.
fn undo(
    record: &mut ServiceRecord,
    service: &ServiceName,
    to: Option<Revision>,
    (replicas, placed): (u32, &BTreeMap<ReplicaIndex, Revision>),
    at: Timestamp,
) -> Result<RolloutEvent, RolloutRejection> {
    let undone = record.target;
    let kept = record.rollback_targets();
    let subject = || RolloutSubject::Service(service.clone());
    let to = match (record.rollout.outcome(), to) {
        (RolloutState::RollingBack, _) => return Err(RolloutRejection::RollingBack { subject: subject() }),
        (_, Some(revision)) if revision == undone => {
            return Err(RolloutRejection::AlreadyAt { service: service.clone(), revision });
        }
        (_, Some(revision)) if !kept.contains(&revision) => {
            return Err(RolloutRejection::NotKept { service: service.clone(), revision, kept });
        }
        (_, Some(revision)) => Some(revision),
        (RolloutState::RolledBack, None) => {
            let current = RolloutTarget::Revision(undone);
            return Err(RolloutRejection::AtLastGood { subject: subject(), current });
        }
        (_, None) => record.undo_target(),
    };
    let Some(to) = to else {
        return Err(RolloutRejection::NoRollbackTarget {
            subject: subject(),
            current: RolloutTarget::Revision(undone),
        });
    };
    switch_back(record, replicas, placed, to);
    record.roll_back(to);
    record.rollout.start_rollback("a user ran `rollout undo`".into(), at);
    Ok(RolloutEvent::Undone { version: RolloutTarget::Revision(undone), back_to: RolloutTarget::Revision(to) })
}

/// Reverses the switch of a blue/green rollout: the old replicas become the service's own again if they have the
/// revision `to`. The new ones stay as additional replicas while they are needed.
pub(in crate::state) fn switch_back(
    record: &mut ServiceRecord,
    replicas: u32,
    placed: &BTreeMap<ReplicaIndex, Revision>,
    to: Revision,
) {
    if record.rollout.phase != RolloutPhase::Switched {
        return;
    }
    // Old replicas of another revision would have to be replaced too, and there would be too many additional replicas.
    if !record.rollout.retired.iter().any(|index| placed.get(index) == Some(&to)) {
        record.rollout.retired.clear();
        return;
    }
    let new: BTreeSet<ReplicaIndex> = record.own(replicas).into_iter().collect();
    let mut old = std::mem::take(&mut record.rollout.retired);
    while old.len() > replicas as usize {
        old.pop_last();
    }
    let missing = (replicas as usize).saturating_sub(old.len());
    let free = ReplicaIndex::all().filter(|index| !old.contains(index) && !new.contains(index));
    let further: Vec<ReplicaIndex> = free.take(missing).collect();
    old.extend(further);
    record.rollout.surge = new;
    record.set_own(old, replicas);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{Sample, name, rejection_message, revision, spec, time};
    use crate::state::{Command, RolloutStep};

    /// Returns a state in which "web" has completed a rollout to each of these versions.
    fn gone_through(versions: &[&str]) -> Sample {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", versions[0], 2)]));
        sample.step(versions[0], RolloutStep::Finish);
        for version in &versions[1..] {
            sample.apply(&spec(&["n1"], &[("web", version, 2)]));
            sample.step(version, RolloutStep::Finish);
        }
        sample
    }

    fn back(to: &str) -> Command {
        Command::RolloutAction { at: time(9), service: name("web"), action: RolloutAction::UndoTo(revision(to)) }
    }

    fn ways(sample: &Sample) -> Vec<Revision> {
        sample.state.services["web"].rollback_targets()
    }

    #[test]
    fn an_undo_can_skip_revisions_and_later_undos_continue_from_there() {
        let mut sample = gone_through(&["a", "b", "c", "d"]);
        assert_eq!(ways(&sample), ["c", "b", "a"].map(revision));
        sample.done(back("b"));
        let record = &sample.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("b"), RolloutState::RollingBack));
        assert_eq!(ways(&sample), [revision("a")], "the revisions after it are forgotten");
        sample.step("b", RolloutStep::Finish);
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::RolledBack);
        sample.done(back("a"));
        sample.step("a", RolloutStep::Finish);
        assert!(ways(&sample).is_empty());
        assert_eq!(sample.state.services["web"].units.len(), 1, "the other units are dropped");
    }

    #[test]
    fn only_retained_revisions_are_rollback_targets() {
        let mut sample = gone_through(&["a", "b", "c", "d", "e", "f", "g"]);
        let kept = ["f", "e", "d", "c", "b"].map(revision);
        let gone = revision("a").short();
        assert_eq!(ways(&sample), kept);
        let list = kept.iter().map(Revision::short).collect::<Vec<_>>().join(", ");
        let refused = format!("revision {gone} of web is not retained; available revisions: {list}");
        assert_eq!(rejection_message(sample.command(back("a"))), refused);
        let already = format!("web is already at {}", revision("g").short());
        assert_eq!(rejection_message(sample.command(back("g"))), already);
    }

    fn retry() -> Command {
        Command::RolloutAction { at: time(9), service: name("web"), action: RolloutAction::Retry }
    }

    #[test]
    fn what_has_failed_or_was_undone_is_retried() {
        let mut sample = gone_through(&["a", "b"]);
        let done = "web is up to date; nothing to retry";
        assert_eq!(rejection_message(sample.command(retry())), done);
        sample.done(Command::RolloutAction { at: time(9), service: name("web"), action: RolloutAction::Undo });
        sample.step("a", RolloutStep::Finish);
        sample.done(retry());
        let record = &sample.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("b"), RolloutState::Progressing));
        assert_eq!(record.rollout.from, Some(revision("a")), "there is a way back from it again");
        assert_eq!(rejection_message(sample.command(retry())), "the rollout of web is in progress");
        sample.step("b", RolloutStep::Fail { reason: "web/0 crashed".into() });
        sample.done(retry());
        assert_eq!(sample.state.services["web"].target, revision("b"), "also while it goes back");

        let mut first = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 2)]));
        first.step("a", RolloutStep::Fail { reason: "web/0 crashed".into() });
        first.done(retry());
        let record = &first.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("a"), RolloutState::Progressing));
    }

    #[test]
    fn a_rollout_that_is_in_progress_can_be_undone_past_the_good_revision() {
        let mut sample = gone_through(&["a", "b"]);
        sample.apply(&spec(&["n1"], &[("web", "c", 2)]));
        assert_eq!(ways(&sample), ["b", "a"].map(revision));
        sample.done(back("a"));
        assert_eq!(sample.state.services["web"].target, revision("a"));
        assert!(ways(&sample).is_empty());
    }
}
