use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{RolloutPhase, RolloutState};
use icefield_placement::ReplicaId;
use icefield_spec::{ReplicaIndex, Revision, Service, ServiceName, Strategy, Timestamp, Wait};

use super::event::RolloutEvent;
use super::service_record::begun_phase;
use super::steer::switch_back;
use super::{Effect, RolloutRejection, RolloutSubject, RolloutTarget, ServiceRecord};

/// A service whose rollout takes a step.
pub(super) struct RolledService<'a> {
    /// The service's name.
    pub(super) service: &'a ServiceName,
    /// The service's record.
    pub(super) record: &'a mut ServiceRecord,
    /// The service's declaration; `None` if it is no longer declared.
    pub(super) declared: Option<&'a Service>,
    /// The time of the step.
    pub(super) at: Timestamp,
}

impl RolledService<'_> {
    fn subject(&self) -> RolloutSubject {
        RolloutSubject::Service(self.service.clone())
    }

    fn replicas(&self) -> u32 {
        self.declared.map_or(0, |declared| declared.replicas)
    }

    /// Starts the first replicas, because the service's dependencies are ready.
    pub(super) fn begin(&mut self) -> Result<RolloutEvent, RolloutRejection> {
        let rollout = &mut self.record.rollout;
        if rollout.phase != RolloutPhase::Waiting {
            return Err(RolloutRejection::Begun { service: self.service.clone() });
        }
        if rollout.state == RolloutState::Failed {
            rollout.state = RolloutState::Progressing;
            rollout.message = String::new();
            rollout.ended = None;
        }
        let from = rollout.from;
        let phase = self.declared.map_or(RolloutPhase::Rolling, |declared| begun_phase(from, declared));
        rollout.turn(phase, self.at);
        Ok(RolloutEvent::Begun)
    }

    /// Gives replicas the new revision.
    pub(super) fn advance(&mut self, indexes: &[ReplicaIndex]) -> Result<Effect, RolloutRejection> {
        let is_declared = |index: &ReplicaIndex| {
            self.declared.is_some_and(|declared| declared.daemon || self.record.is_own(*index, declared.replicas))
        };
        if let Some(index) = indexes.iter().find(|index| !is_declared(index)) {
            return Err(RolloutRejection::Undeclared { replica: ReplicaId::new(self.service.clone(), *index) });
        }
        let rollout = &mut self.record.rollout;
        let before = rollout.advanced.len();
        rollout.advanced.extend(indexes);
        if rollout.advanced.len() == before {
            return Ok(Effect::Nothing);
        }
        rollout.stepped = self.at;
        Ok(Effect::Basis)
    }

    /// Adds replicas beside the service's own; `hidden` ones are not listed by discovery.
    pub(super) fn add(&mut self, indexes: &[ReplicaIndex], hidden: bool) -> Result<Effect, RolloutRejection> {
        let Some(declared) = self.declared.filter(|declared| !declared.daemon) else {
            return Err(RolloutRejection::Daemon { service: self.service.clone() });
        };
        let new: BTreeSet<ReplicaIndex> = indexes.iter().copied().collect();
        let most = declared.update.surge(declared.replicas) as usize;
        let before = if hidden { self.record.rollout.green.len() } else { self.record.rollout.surge.len() };
        if before + new.len() > most {
            let most = most as u64;
            let present = before as u64;
            return Err(RolloutRejection::TooMany { service: self.service.clone(), most, present });
        }
        if let Some(index) = new.iter().find(|index| self.record.has(**index, declared.replicas)) {
            return Err(RolloutRejection::Exists { replica: ReplicaId::new(self.service.clone(), *index) });
        }
        if new.is_empty() {
            return Ok(Effect::Nothing);
        }
        let rollout = &mut self.record.rollout;
        if hidden {
            rollout.green.extend(new);
            if before == 0 && rollout.state == RolloutState::Progressing {
                rollout.turn(RolloutPhase::Trial, self.at);
            }
        } else {
            rollout.surge.extend(new);
        }
        rollout.stepped = self.at;
        Ok(Effect::Basis)
    }

    /// Ends additional replicas that are no longer needed.
    pub(super) fn drop_additional(&mut self, indexes: &[ReplicaIndex]) -> Result<(), RolloutRejection> {
        let rollout = &mut self.record.rollout;
        let mut any = false;
        for index in indexes {
            let mut sets = [&mut rollout.surge, &mut rollout.green, &mut rollout.retired].into_iter();
            any |= sets.any(|set| set.remove(index));
        }
        if any { Ok(()) } else { Err(RolloutRejection::NotAdditional { service: self.service.clone() }) }
    }

    /// Holds the rollout, because its trial succeeded.
    pub(super) fn hold(&mut self) -> Result<RolloutEvent, RolloutRejection> {
        if self.record.rollout.phase == RolloutPhase::Held {
            return Err(RolloutRejection::Held { subject: self.subject() });
        }
        self.record.rollout.turn(RolloutPhase::Held, self.at);
        let wait = self.declared.and_then(|declared| match declared.update.kind {
            Strategy::Canary { wait: Wait::Hold(time), .. } | Strategy::BlueGreen { wait: Wait::Hold(time), .. } => {
                Some(time)
            }
            _ => None,
        });
        Ok(RolloutEvent::Held { wait })
    }

    /// Goes on with the remaining replicas after a trial.
    pub(super) fn proceed(&mut self) -> RolloutEvent {
        self.record.rollout.turn(RolloutPhase::Rolling, self.at);
        RolloutEvent::Continued
    }

    /// Makes the new replicas of a blue/green rollout the service's own, all at once.
    pub(super) fn switch(&mut self) -> Result<RolloutEvent, RolloutRejection> {
        let replicas = self.replicas();
        let record = &mut *self.record;
        if record.rollout.green.len() != replicas as usize || replicas == 0 {
            let present = record.rollout.green.len() as u64;
            return Err(RolloutRejection::Incomplete { service: self.service.clone(), present, replicas });
        }
        let before = record.own(replicas);
        let green = std::mem::take(&mut record.rollout.green);
        let surge = std::mem::take(&mut record.rollout.surge);
        record.rollout.retired = before.into_iter().chain(surge).collect();
        record.rollout.advanced.clone_from(&green);
        record.set_own(green, replicas);
        record.rollout.turn(RolloutPhase::Switched, self.at);
        Ok(RolloutEvent::Switched { replicas, revision: record.target })
    }

    /// Completes the rollout or the restart; `replicas` is the number of the service's replicas.
    pub(super) fn finish(&mut self, replicas: u64) -> Result<RolloutEvent, RolloutRejection> {
        if self.record.rollout.is_over() {
            return Err(RolloutRejection::Over { subject: self.subject() });
        }
        let record = &mut *self.record;
        let version = RolloutTarget::Revision(record.target);
        if record.rollout.restart.is_some() {
            record.rollout.end(record.rollout.outcome(), self.at);
            Ok(RolloutEvent::Restarted { replicas })
        } else if record.rollout.to == record.target {
            record.prove();
            record.rollout.message = String::new();
            record.rollout.end(RolloutState::Done, self.at);
            Ok(RolloutEvent::Done { count: replicas, version })
        } else {
            record.rollout.end(RolloutState::RolledBack, self.at);
            Ok(RolloutEvent::RolledBack { count: replicas, version })
        }
    }

    /// Fails the rollout or the restart. A rollout goes back to the good revision if the service declares that;
    /// `placed` has the revisions of its replicas.
    pub(super) fn fail(&mut self, placed: &BTreeMap<ReplicaIndex, Revision>, reason: String) -> RolloutEvent {
        let replicas = self.replicas();
        let at = self.at;
        let record = &mut *self.record;
        if record.rollout.restart.take().is_some() {
            // There is nothing to go back to: the revision is the same.
            let before = std::mem::take(&mut record.rollout.message);
            let before = if before.is_empty() { before } else { format!("{before}; ") };
            record.rollout.fail(format!("{before}its restart failed: {reason}"), at);
            return RolloutEvent::RestartFailed { reason };
        }
        let version = RolloutTarget::Revision(record.target);
        let rolls_back = self.declared.is_some_and(|declared| declared.update.rollback);
        let good = record.good.filter(|good| rolls_back && *good != record.target);
        let message = match record.rollout.state {
            RolloutState::RollingBack => format!("{}; going back failed: {reason}", record.rollout.message),
            _ => reason.clone(),
        };
        match good {
            Some(good) => {
                switch_back(record, replicas, placed, good);
                record.target = good;
                record.rollout.turn_back(message, at);
            }
            None => record.rollout.fail(message, at),
        }
        RolloutEvent::Failed { version, reason, back_to: good.map(RolloutTarget::Revision) }
    }
}
