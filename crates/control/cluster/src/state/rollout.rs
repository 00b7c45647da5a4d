use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::Placement;
use icefield_spec::{ReplicaIndex, Revision, ServiceName, Timestamp};

use super::event::{EventBatch, EventDetails};
use super::rollout_steps::RolledService;
use super::{Effect, Rejection, RolloutRejection, RolloutStep, RolloutSubject, State, Unknown};

impl State {
    /// Takes a step of a service's rollout to the revision `to`.
    pub(super) fn rollout(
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
        let record = self.services.get_mut(service).ok_or_else(|| Unknown::Service(service.clone()))?;
        let subject = || RolloutSubject::Service(service.clone());
        if record.target != to {
            return Err(RolloutRejection::OtherTarget { subject: subject(), target: record.target, step: to }.into());
        }
        // A rollout that failed because of its dependencies begins after all when they are ready.
        let may_begin = step == RolloutStep::Begin && record.is_held_back();
        if step != RolloutStep::Finish && !record.rollout.is_under_way() && !may_begin {
            return Err(RolloutRejection::Over { subject: subject() }.into());
        }
        let restarts = record.rollout.restart.is_some();
        let mut rolled = RolledService { service, record, declared, at };
        let event = match step {
            RolloutStep::Begin => rolled.begin()?,
            RolloutStep::Advance { indexes } => {
                let effect = rolled.advance(&indexes)?;
                if restarts {
                    self.renew(version, at, service, &indexes);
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
            RolloutStep::Fail { reason } => rolled.fail(&placed, reason),
        };
        let services = [service.clone()].into();
        self.forget_units(&services);
        let mut events = EventBatch::new(at);
        events.add(EventDetails::Rollout { subject: subject(), event });
        self.attach_volumes(version, &services, &mut events);
        self.log_all(events);
        Ok(Effect::Basis)
    }

    /// Refuses a step that was decided before the service's declaration or its rollout changed.
    pub(super) fn check_rollout_basis(&self, service: &ServiceName, seen: StateVersion) -> Result<(), Rejection> {
        check_step(self.services.get(service).map(|record| record.basis).unwrap_or_default(), Some(seen))
    }
}

/// Refuses a step that was decided from an earlier version than `basis`, which changed something that the step depends
/// on.
pub(super) fn check_step(basis: StateVersion, seen: Option<StateVersion>) -> Result<(), Rejection> {
    match seen {
        Some(seen) if seen < basis => Err(Rejection::Stale { seen, basis }),
        _ => Ok(()),
    }
}

/// Returns the revisions of a service's placed replicas, by index.
pub(super) fn revisions(placement: &Placement, service: &ServiceName) -> BTreeMap<ReplicaIndex, Revision> {
    placement.service(service.as_str()).map(|(index, assignment)| (index, assignment.revision)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_api::RolloutState;
    use icefield_spec::{Millis, ReplicaIndex, Spec, Strategy, Wait};

    use crate::state::sample::{Sample, name, refusal, revision, spec, time};
    use crate::state::{Applied, Command, Rejection, RolloutStep};

    fn web(version: &str) -> Spec {
        spec(&["n1"], &[("web", version, 2)])
    }

    fn under_way() -> Sample {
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
        let mut sample = under_way();
        sample.step("b", RolloutStep::Advance { indexes: [0, 1].map(ReplicaIndex::new).into() });
        sample.step("b", RolloutStep::Finish);
        let record = &sample.state.services["web"];
        assert_eq!((record.good, record.rollout.state), (Some(revision("b")), RolloutState::Done));
        assert_eq!(record.previous, Some(revision("a")));
        assert_eq!(record.units.len(), 2, "there is a way back to the revision before");
        assert_eq!(sample.last_message(), format!("rollout done: 2 replicas at revision {}", revision("b").short()));
        assert!(matches!(try_step(&mut sample, "b", RolloutStep::Finish), Applied::Refused(_)));
    }

    #[test]
    fn failing_goes_back_to_the_good_revision() {
        let mut sample = under_way();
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
    fn failing_stays_where_there_is_no_way_back() {
        let mut sample = Sample::with(&["n1"], &web("a"));
        sample.step("a", fail());
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Failed);
        sample.step("a", RolloutStep::Finish);
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Done, "it came round after all");

        let mut sample = under_way();
        let mut stay = web("c");
        stay.services.get_mut("web").unwrap().update.rollback = false;
        sample.apply(&stay);
        sample.step("c", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        sample.step("c", fail());
        let record = &sample.state.services["web"];
        assert_eq!((record.target, record.rollout.state), (revision("c"), RolloutState::Failed));
        assert_eq!(record.wanted(ReplicaIndex::new(1), Some(revision("a"))), revision("c"));
        assert_eq!(record.wanted(ReplicaIndex::new(0), Some(revision("a"))), revision("a"));
        assert_eq!(record.wanted(ReplicaIndex::new(0), None), revision("a"), "nothing new starts at a failed revision");
    }

    #[test]
    fn going_back_can_fail_too_and_then_stays() {
        let mut sample = under_way();
        sample.step("b", fail());
        sample.step("a", RolloutStep::Fail { reason: "web/1 is not healthy".into() });
        let rollout = &sample.state.services["web"].rollout;
        assert_eq!(rollout.state, RolloutState::Failed);
        assert_eq!(rollout.message, "web/0 crashed; going back failed: web/1 is not healthy");
    }

    #[test]
    fn refuses_steps_that_no_longer_fit() {
        let mut sample = under_way();
        assert!(matches!(try_step(&mut sample, "a", fail()), Applied::Refused(_)));
        let beyond = RolloutStep::Advance { indexes: vec![ReplicaIndex::new(2)] };
        assert_eq!(refusal(try_step(&mut sample, "b", beyond)), "web/2 is not declared");
        let unknown = Command::Rollout {
            at: time(1),
            service: name("api"),
            to: revision("a"),
            seen: sample.state.version,
            step: fail(),
        };
        assert_eq!(refusal(sample.command(unknown)), "there is no service api");
        sample.step("b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        let again = try_step(&mut sample, "b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        assert!(matches!(again, Applied::Unchanged(_)));
        assert_eq!(sample.state.services["web"].rollout.advanced, BTreeSet::from([1].map(ReplicaIndex::new)));
    }

    #[test]
    fn refuses_a_step_that_was_decided_before_the_service_was_declared_anew() {
        let mut sample = under_way();
        let seen = sample.state.version;
        sample.apply(&spec(&["n1"], &[("web", "b", 3)]));
        let advance = |seen| {
            let step = RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] };
            Command::Rollout { at: time(50), service: name("web"), to: revision("b"), seen, step }
        };
        let basis = sample.state.services["web"].basis;
        assert_eq!(sample.command(advance(seen)), Applied::Refused(Rejection::Stale { seen, basis }));
        let seen = sample.state.version;
        assert!(matches!(sample.command(advance(seen)), Applied::Done(_)));
        assert!(matches!(sample.command(advance(seen)), Applied::Refused(_)), "nor twice from the same");
    }

    #[test]
    fn what_was_switched_from_serves_again_only_if_it_is_gone_back_to() {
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
