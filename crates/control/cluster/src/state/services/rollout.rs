//! The steps of a service rollout.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{RolloutPhase, RolloutState, StateVersion};
use icefield_placement::{Placement, ReplicaId};
use icefield_spec::{ReplicaIndex, Revision, Service, ServiceName, Strategy, Timestamp, Wait};

use super::record::phase_after_dependencies;
use super::rollout_actions::switch_back;
use crate::state::event::{EventBatch, EventDetails, RolloutEvent};
use crate::state::{
    Effect, NotFound, Rejection, RolloutRejection, RolloutStep, RolloutSubject, RolloutTarget, ServiceRecord, State,
    StoreError,
};

impl State {
    /// Applies one step of a service's rollout to revision `to`.
    pub(in crate::state) fn rollout(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        service: &ServiceName,
        to: Revision,
        step: RolloutStep,
    ) -> Result<Effect, Rejection> {
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(service));
        let replicas = match declared {
            Some(declared) if !declared.daemon => declared.replicas as usize,
            _ => self.placed.placement().service(service.as_str()).count(),
        };
        let placed = revisions(self.placed.placement(), service);
        let good = self.services.get(service).and_then(|record| record.good);
        let obstacle = good.and_then(|good| self.check_revision(service, good).err());
        let record = self.services.get_mut(service).ok_or_else(|| NotFound::Service(service.clone()))?;
        let subject = || RolloutSubject::Service(service.clone());
        if record.target != to {
            return Err(RolloutRejection::OtherTarget { subject: subject(), target: record.target, step: to }.into());
        }
        // A rollout that failed because of its dependencies begins after all when they are ready.
        let may_begin = step == RolloutStep::Begin && record.is_blocked_by_dependencies();
        if step != RolloutStep::Finish && !record.rollout.is_in_progress() && !may_begin {
            return Err(RolloutRejection::Over { subject: subject() }.into());
        }
        let restarts = record.rollout.restart.is_some();
        let mut rolled = RolloutContext { service, record, declared, at };
        let event = match step {
            RolloutStep::Begin => rolled.begin()?,
            RolloutStep::Advance { indexes } => {
                let effect = rolled.advance(&indexes)?;
                if restarts {
                    self.request_restarts(version, at, service, &indexes);
                }
                return Ok(effect);
            }
            RolloutStep::Add { indexes, hidden } => return Ok(rolled.add(&indexes, hidden)?),
            RolloutStep::Drop { indexes } => {
                rolled.drop_additional(&indexes)?;
                return Ok(Effect::Basis);
            }
            RolloutStep::Hold => rolled.hold()?,
            RolloutStep::Proceed => rolled.proceed(),
            RolloutStep::Switch => rolled.switch()?,
            RolloutStep::Finish => rolled.finish(replicas as u64)?,
            RolloutStep::Fail { reason } => rolled.fail(&placed, reason, obstacle),
        };
        if matches!(event, RolloutEvent::Failed { back_to: Some(_), .. }) {
            self.restart_seed(version, at, service);
        }
        let services = [service.clone()].into();
        self.forget_units(&services);
        let mut events = EventBatch::new(at);
        events.add(EventDetails::Rollout { subject: subject(), event });
        self.attach_volumes(version, &services, &mut events);
        self.log_all(events);
        Ok(Effect::Basis)
    }

    /// Checks that a stored revision of a service can run with the declared replica count, on the data that the service has.
    pub(super) fn check_revision(&self, service: &ServiceName, revision: Revision) -> Result<(), StoreError> {
        let store = self.unit(service, revision).and_then(|planned| planned.unit.store.as_ref());
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(service));
        let Some((store, declared)) = store.zip(declared) else { return Ok(()) };
        // A stopped store must be able to start again.
        let least = declared.unit.store.as_ref().and_then(|store| store.replicas.first().copied());
        self.volumes.check_former_store(service, store, declared.replicas.max(least.unwrap_or(0)))
    }

    /// Rejects a step that was decided before the service's spec or its rollout changed.
    pub(in crate::state) fn check_rollout_basis(
        &self,
        service: &ServiceName,
        seen: StateVersion,
    ) -> Result<(), Rejection> {
        check_step(self.services.get(service).map(|record| record.basis).unwrap_or_default(), Some(seen))
    }
}

/// Rejects a step that was decided from an earlier version than `basis`, which changed something that the step depends
/// on.
pub(in crate::state) fn check_step(basis: StateVersion, seen: Option<StateVersion>) -> Result<(), Rejection> {
    match seen {
        Some(seen) if seen < basis => Err(Rejection::Stale { seen, basis }),
        _ => Ok(()),
    }
}

/// Returns the revisions of a service's placed replicas, by index.
pub(in crate::state) fn revisions(placement: &Placement, service: &ServiceName) -> BTreeMap<ReplicaIndex, Revision> {
    placement.service(service.as_str()).map(|(index, assignment)| (index, assignment.revision)).collect()
}

/// The context for applying a rollout step to a service.
pub(in crate::state) struct RolloutContext<'a> {
    /// The service's name.
    pub(in crate::state) service: &'a ServiceName,
    /// The service's record.
    pub(in crate::state) record: &'a mut ServiceRecord,
    /// The service's spec; `None` if it is no longer declared.
    pub(in crate::state) declared: Option<&'a Service>,
    /// The time of the step.
    pub(in crate::state) at: Timestamp,
}

impl RolloutContext<'_> {
    fn subject(&self) -> RolloutSubject {
        RolloutSubject::Service(self.service.clone())
    }

    fn replicas(&self) -> u32 {
        self.declared.map_or(0, |declared| declared.replicas)
    }

    /// Starts the first replicas, because the service's dependencies are ready.
    pub(in crate::state) fn begin(&mut self) -> Result<RolloutEvent, RolloutRejection> {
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
        let phase = self.declared.map_or(RolloutPhase::Rolling, |declared| phase_after_dependencies(from, declared));
        rollout.enter_phase(phase, self.at);
        Ok(RolloutEvent::Begun)
    }

    /// Updates replicas to the new revision.
    pub(in crate::state) fn advance(&mut self, indexes: &[ReplicaIndex]) -> Result<Effect, RolloutRejection> {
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

    /// Adds surge replicas; `hidden` ones are not listed by service discovery.
    pub(in crate::state) fn add(&mut self, indexes: &[ReplicaIndex], hidden: bool) -> Result<Effect, RolloutRejection> {
        let Some(declared) = self.declared.filter(|declared| !declared.daemon) else {
            return Err(RolloutRejection::Daemon { service: self.service.clone() });
        };
        let new: BTreeSet<ReplicaIndex> = indexes.iter().copied().collect();
        let max = declared.update.surge(declared.replicas) as usize;
        let before = if hidden { self.record.rollout.green.len() } else { self.record.rollout.surge.len() };
        if before + new.len() > max {
            let max = max as u64;
            let present = before as u64;
            return Err(RolloutRejection::TooMany { service: self.service.clone(), max, present });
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
                rollout.enter_phase(RolloutPhase::Trial, self.at);
            }
        } else {
            rollout.surge.extend(new);
        }
        rollout.stepped = self.at;
        Ok(Effect::Basis)
    }

    /// Removes surge replicas that are no longer needed.
    pub(in crate::state) fn drop_additional(&mut self, indexes: &[ReplicaIndex]) -> Result<(), RolloutRejection> {
        let rollout = &mut self.record.rollout;
        let mut any = false;
        for index in indexes {
            let mut sets = [&mut rollout.surge, &mut rollout.green, &mut rollout.retired].into_iter();
            any |= sets.any(|set| set.remove(index));
        }
        if any { Ok(()) } else { Err(RolloutRejection::NotAdditional { service: self.service.clone() }) }
    }

    /// Holds the rollout for its bake time or promotion, because the new replicas are healthy.
    pub(in crate::state) fn hold(&mut self) -> Result<RolloutEvent, RolloutRejection> {
        if self.record.rollout.phase == RolloutPhase::Held {
            return Err(RolloutRejection::Held { subject: self.subject() });
        }
        self.record.rollout.enter_phase(RolloutPhase::Held, self.at);
        let wait = self.declared.and_then(|declared| match declared.update.kind {
            Strategy::Canary { wait: Wait::Hold(time), .. } | Strategy::BlueGreen { wait: Wait::Hold(time), .. } => {
                Some(time)
            }
            _ => None,
        });
        Ok(RolloutEvent::Held { wait })
    }

    /// Continues with the remaining replicas after a canary phase.
    pub(in crate::state) fn proceed(&mut self) -> RolloutEvent {
        self.record.rollout.enter_phase(RolloutPhase::Rolling, self.at);
        RolloutEvent::Continued
    }

    /// Cuts a blue/green rollout over to the new replicas, all at once.
    pub(in crate::state) fn switch(&mut self) -> Result<RolloutEvent, RolloutRejection> {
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
        record.rollout.enter_phase(RolloutPhase::Switched, self.at);
        Ok(RolloutEvent::Switched { replicas, revision: record.target })
    }

    /// Completes the rollout or the restart; `replicas` is the number of the service's replicas.
    pub(in crate::state) fn finish(&mut self, replicas: u64) -> Result<RolloutEvent, RolloutRejection> {
        if self.record.rollout.is_over() {
            return Err(RolloutRejection::Over { subject: self.subject() });
        }
        let record = &mut *self.record;
        let version = RolloutTarget::Revision(record.target);
        if record.rollout.restart.is_some() {
            record.rollout.end(record.rollout.outcome(), self.at);
            Ok(RolloutEvent::Restarted { replicas })
        } else if record.rollout.to == record.target {
            record.mark_target_good();
            record.rollout.message = String::new();
            record.rollout.end(RolloutState::Done, self.at);
            Ok(RolloutEvent::Done { count: replicas, version })
        } else {
            record.rollout.end(RolloutState::RolledBack, self.at);
            Ok(RolloutEvent::RolledBack { count: replicas, version })
        }
    }

    /// Fails the rollout or the restart. A rollout rolls back to the good revision if the service declares that;
    /// `placed` has the revisions of its replicas, and `obstacle` says why the good revision cannot run.
    fn fail(
        &mut self,
        placed: &BTreeMap<ReplicaIndex, Revision>,
        mut reason: String,
        obstacle: Option<StoreError>,
    ) -> RolloutEvent {
        let replicas = self.replicas();
        let at = self.at;
        let record = &mut *self.record;
        if record.rollout.restart.take().is_some() {
            // There is nothing to roll back to: the revision is the same.
            let before = std::mem::take(&mut record.rollout.message);
            let before = if before.is_empty() { before } else { format!("{before}; ") };
            record.rollout.fail(format!("{before}its restart failed: {reason}"), at);
            return RolloutEvent::RestartFailed { reason };
        }
        let version = RolloutTarget::Revision(record.target);
        let rolls_back = self.declared.is_some_and(|declared| declared.update.rollback);
        let mut good = record.good.filter(|good| rolls_back && *good != record.target);
        if let Some(obstacle) = obstacle
            && let Some(good) = good.take()
        {
            reason = format!("{reason}; not rolled back to {}: {obstacle}", good.short());
        }
        let message = match record.rollout.state {
            RolloutState::RollingBack => format!("{}; rollback failed: {reason}", record.rollout.message),
            _ => reason.clone(),
        };
        match good {
            Some(good) => {
                switch_back(record, replicas, placed, good);
                record.target = good;
                record.rollout.start_rollback(message, at);
            }
            None => record.rollout.fail(message, at),
        }
        RolloutEvent::Failed { version, reason, back_to: good.map(RolloutTarget::Revision) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_api::RolloutState;
    use icefield_spec::{Millis, ReplicaIndex, Spec, Strategy, Wait};

    use crate::state::sample::{Sample, name, rejection_message, revision, spec, time};
    use crate::state::{Applied, Command, Rejection, RolloutStep};

    fn web(version: &str) -> Spec {
        spec(&["n1"], &[("web", version, 2)])
    }

    fn in_progress() -> Sample {
        let mut sample = Sample::with(&["n1"], &web("a"));
        sample.step("a", RolloutStep::Finish);
        sample.apply(&web("b"));
        sample
    }

    fn fail() -> RolloutStep {
        RolloutStep::Fail { reason: "web/0 crashed".into() }
    }

    fn try_step(sample: &mut Sample, to: &str, step: RolloutStep) -> Applied {
        sample.command(Command::Rollout {
            at: time(50),
            service: name("web"),
            to: revision(to),
            seen: sample.state.version,
            step,
        })
    }

    #[test]
    fn finishing_makes_the_revision_the_good_one() {
        let mut sample = in_progress();
        sample.step("b", RolloutStep::Advance { indexes: [0, 1].map(ReplicaIndex::new).into() });
        sample.step("b", RolloutStep::Finish);
        let record = &sample.state.services["web"];
        assert_eq!((record.good, record.rollout.state), (Some(revision("b")), RolloutState::Done));
        assert_eq!(record.previous, Some(revision("a")));
        assert_eq!(record.units.len(), 2, "there is a way back to the revision before");
        assert_eq!(sample.last_message(), format!("rollout done: 2 replicas at revision {}", revision("b").short()));
        assert!(matches!(try_step(&mut sample, "b", RolloutStep::Finish), Applied::Rejected(_)));
    }

    #[test]
    fn a_failure_rolls_back_to_the_good_revision() {
        let mut sample = in_progress();
        sample.step("b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] });
        sample.step("b", fail());
        let record = &sample.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("a"), RolloutState::RollingBack));
        assert_eq!((record.rollout.to, record.rollout.advanced.len()), (revision("b"), 0));
        assert_eq!(record.rollout.message, "web/0 crashed");
        sample.step("a", RolloutStep::Finish);
        let record = &sample.state.services["web"];
        assert_eq!((record.good, record.rollout.state), (Some(revision("a")), RolloutState::RolledBack));
        assert_eq!(record.rollout.message, "web/0 crashed", "the reason stays, for users to see");
    }

    #[test]
    fn a_failure_without_a_rollback_target_stops_the_rollout() {
        let mut sample = Sample::with(&["n1"], &web("a"));
        sample.step("a", fail());
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Failed);
        sample.step("a", RolloutStep::Finish);
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Done, "it came round after all");

        let mut sample = in_progress();
        let mut stay = web("c");
        stay.services.get_mut("web").unwrap().update.rollback = false;
        sample.apply(&stay);
        sample.step("c", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        sample.step("c", fail());
        let record = &sample.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("c"), RolloutState::Failed));
        assert_eq!(record.desired_revision(ReplicaIndex::new(1), Some(revision("a"))), revision("c"));
        assert_eq!(record.desired_revision(ReplicaIndex::new(0), Some(revision("a"))), revision("a"));
        assert_eq!(
            record.desired_revision(ReplicaIndex::new(0), None),
            revision("a"),
            "nothing new starts at a failed revision"
        );
    }

    #[test]
    fn a_failed_rollback_stops_the_rollout() {
        let mut sample = in_progress();
        sample.step("b", fail());
        sample.step("a", RolloutStep::Fail { reason: "web/1 is not healthy".into() });
        let rollout = &sample.state.services["web"].rollout;
        assert_eq!(rollout.state, RolloutState::Failed);
        assert_eq!(rollout.message, "web/0 crashed; rollback failed: web/1 is not healthy");
    }

    #[test]
    fn rejects_steps_that_no_longer_fit() {
        let mut sample = in_progress();
        assert!(matches!(try_step(&mut sample, "a", fail()), Applied::Rejected(_)));
        let beyond = RolloutStep::Advance { indexes: vec![ReplicaIndex::new(2)] };
        assert_eq!(rejection_message(try_step(&mut sample, "b", beyond)), "web/2 is not declared");
        let unknown = Command::Rollout {
            at: time(1),
            service: name("api"),
            to: revision("a"),
            seen: sample.state.version,
            step: fail(),
        };
        assert_eq!(rejection_message(sample.command(unknown)), "service api not found");
        sample.step("b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        let again = try_step(&mut sample, "b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        assert!(matches!(again, Applied::Unchanged(_)));
        assert_eq!(sample.state.services["web"].rollout.advanced, BTreeSet::from([1].map(ReplicaIndex::new)));
    }

    #[test]
    fn rejects_a_step_decided_before_the_spec_changed() {
        let mut sample = in_progress();
        let seen = sample.state.version;
        sample.apply(&spec(&["n1"], &[("web", "b", 3)]));
        let advance = |seen| {
            let step = RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] };
            Command::Rollout { at: time(50), service: name("web"), to: revision("b"), seen, step }
        };
        let basis = sample.state.services["web"].basis;
        assert_eq!(sample.command(advance(seen)), Applied::Rejected(Rejection::Stale { seen, basis }));
        let seen = sample.state.version;
        assert!(matches!(sample.command(advance(seen)), Applied::Done(_)));
        assert!(matches!(sample.command(advance(seen)), Applied::Rejected(_)), "nor twice from the same");
    }

    #[test]
    fn retired_replicas_serve_again_only_after_a_rollback() {
        let blue_green = |version: &str| {
            let mut spec = web(version);
            let kind = Strategy::BlueGreen { wait: Wait::Hold(Millis::default()), keep: Millis::new(60_000) };
            spec.services.get_mut("web").unwrap().update.kind = kind;
            spec
        };
        let gone_back = |between: &str| {
            let mut sample = Sample::with(&["n1"], &blue_green("a"));
            sample.step("a", RolloutStep::Finish);
            if between != "a" {
                sample.apply(&blue_green(between));
            }
            for replica in ["web/0", "web/1"] {
                sample.place(replica, "n1");
            }
            sample.apply(&blue_green("c"));
            sample.step("c", RolloutStep::Add { indexes: [2, 3].map(ReplicaIndex::new).into(), hidden: true });
            sample.step("c", RolloutStep::Switch);
            sample.step("c", fail());
            let record = &sample.state.services["web"];
            (
                record.own(2).into_iter().map(ReplicaIndex::get).collect(),
                record.rollout.surge.len(),
                record.rollout.retired.len(),
            )
        };
        assert_eq!(gone_back("a"), (vec![0, 1], 2, 0));
        assert_eq!(gone_back("b"), (vec![2, 3], 0, 0), "the good revision is a, and they are of b");
    }
}
