//! The steps of job runs and their attempts.

use std::collections::BTreeSet;

use icefield_api::{AttemptOutcome, RunCause, RunOutcome, StateVersion};
use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::PlannedUnit;
use icefield_spec::{Millis, ReplicaIndex, Revision, ServiceName, Spec, StackName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, JobEvent};
use crate::state::{Effect, JobRecord, JobRejection, NotFound, Rejection, State};

/// A step of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum JobStep {
    /// Sets the time of the next scheduled run.
    Next {
        /// The scheduled time.
        due: Timestamp,
        /// The reason why a run that was due is skipped; `None` if none was.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        skips: Option<String>,
    },
    /// Begins a run.
    Start {
        /// The trigger of the run.
        cause: RunCause,
        /// The revision of the run. The step is rejected if another one is declared by now.
        revision: Revision,
        /// The time of the next scheduled run; `None` if this one was not scheduled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next: Option<Timestamp>,
    },
    /// Begins an attempt of the run in progress. The step is rejected while a node may still run an earlier one.
    Attempt {
        /// The run number.
        run: u64,
    },
    /// Records the result of an attempt, as reported by its node.
    Ended {
        /// The index of the attempt that finished.
        index: ReplicaIndex,
        /// True if it succeeded.
        succeeded: bool,
        /// The exit code, if it had one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exit_code: Option<i32>,
        /// The duration of the attempt.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        took: Option<Millis>,
        /// The termination message.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        message: Option<String>,
    },
    /// Cancels the current run and its attempt, at a user's request.
    Cancel {
        /// The run number.
        run: u64,
    },
    /// Fails the run in progress and ends its attempt.
    Fail {
        /// The run number.
        run: u64,
        /// The reason why the run failed.
        reason: String,
    },
}

impl State {
    pub(in crate::state) fn job(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        name: &ServiceName,
        step: JobStep,
    ) -> Result<Effect, Rejection> {
        let Some(record) = self.jobs.get_mut(name) else { return Err(NotFound::Job(name.clone()).into()) };
        let declared = self.spec.as_ref().and_then(|spec| spec.jobs.get(name));
        let Some(declared) = declared else { return Err(JobRejection::Undeclared { job: name.clone() }.into()) };
        let same_run = |run: u64| record.run.as_ref().is_some_and(|own| own.number == run);
        match step {
            JobStep::Next { due, skips } => {
                record.next = Some(due);
                if let Some(reason) = skips {
                    self.log_job(at, name, JobEvent::Skipped { reason });
                }
                Ok(Effect::Noted)
            }
            JobStep::Start { cause, revision, next } => {
                if let Some(run) = &record.run {
                    return Err(JobRejection::InProgress { job: name.clone(), run: run.number }.into());
                }
                if record.revision != revision {
                    let job = name.clone();
                    let declared = record.revision;
                    return Err(JobRejection::OtherRevision { job, declared, revision }.into());
                }
                record.next = next.or(record.next);
                let run = record.begin(cause, at);
                self.log_job(at, name, JobEvent::Begun { run, cause, revision });
                Ok(Effect::Basis)
            }
            JobStep::Attempt { run } => {
                if !same_run(run) || record.open().is_some() {
                    return Err(JobRejection::NoAttempt { job: name.clone(), run }.into());
                }
                if let Some((replica, node)) = self.holders.of_service(name).next() {
                    return Err(JobRejection::Held { attempt: replica.clone(), node: node.clone() }.into());
                }
                if self.placed.has_service(name.as_str()) {
                    return Err(JobRejection::StillPlaced { job: name.clone() }.into());
                }
                record.attempt(ReplicaIndex::new(self.attempts), at);
                self.attempts += 1;
                Ok(Effect::Basis)
            }
            JobStep::Ended { index: attempt, succeeded, exit_code, took, message } => {
                let retries = declared.retries;
                let run = record.run.as_mut();
                let known = run.and_then(|run| run.attempts.last_mut().filter(|last| last.index == attempt));
                // The attempt may have succeeded on a node that was lost in the meantime.
                let open = known.filter(|last| match last.outcome {
                    None => true,
                    Some(AttemptOutcome::Lost) => succeeded,
                    Some(_) => false,
                });
                let Some(last) = open else {
                    return Err(JobRejection::AttemptEnded { attempt: ReplicaId::new(name.clone(), attempt) }.into());
                };
                let was_lost = last.outcome.is_some();
                let outcome = if succeeded { AttemptOutcome::Succeeded } else { AttemptOutcome::Failed };
                last.outcome = Some(outcome);
                last.ended = Some(at);
                last.exit_code = exit_code;
                last.took = took;
                last.message = message.clone();
                let replica = ReplicaId::new(name.clone(), attempt);
                self.unplace_attempt(version, &replica);
                let summary = message.unwrap_or_else(|| outcome.to_string());
                if succeeded {
                    self.end_run(at, name, RunOutcome::Succeeded, String::new());
                } else if !was_lost {
                    self.fail_attempt(at, name, &format!("{name}/{attempt} {summary}"), retries);
                }
                Ok(Effect::Basis)
            }
            JobStep::Fail { run, .. } | JobStep::Cancel { run } if !same_run(run) => {
                Err(JobRejection::RunEnded { job: name.clone(), run }.into())
            }
            JobStep::Fail { reason, .. } => {
                self.end_run(at, name, RunOutcome::Failed, reason);
                Ok(Effect::Basis)
            }
            JobStep::Cancel { .. } => {
                self.end_run(at, name, RunOutcome::Stopped, "cancelled".into());
                Ok(Effect::Basis)
            }
        }
    }

    /// Removes a finished attempt from its node immediately.
    fn unplace_attempt(&mut self, version: StateVersion, replica: &ReplicaId) {
        self.holders.forget(replica);
        if let Some(node) = self.placed.get(replica).map(|assignment| assignment.node.clone()) {
            self.placed.remove(version, replica);
            self.refresh_node_configs([&node]);
        }
    }

    /// Counts a failed attempt, and ends the run if it was the last one.
    fn fail_attempt(&mut self, at: Timestamp, name: &ServiceName, reason: &str, retries: u32) {
        let Some(run) = self.jobs.get_mut(name).and_then(|record| record.run.as_mut()) else { return };
        run.failures += 1;
        if run.failures > retries {
            let attempts = crate::count::count(run.failures.into(), "attempt");
            self.end_run(at, name, RunOutcome::Failed, format!("{reason}, after {attempts}"));
        } else {
            let left = retries + 1 - run.failures;
            self.log_job(at, name, JobEvent::AttemptFailed { reason: reason.to_owned(), left });
        }
    }

    /// Ends the run in progress together with its attempt, which placement then takes off its node.
    fn end_run(&mut self, at: Timestamp, name: &ServiceName, outcome: RunOutcome, reason: String) {
        let Some(record) = self.jobs.get_mut(name) else { return };
        let Some(run) = &mut record.run else { return };
        if let Some(open) = run.attempts.last_mut().filter(|last| last.outcome.is_none()) {
            open.outcome = Some(AttemptOutcome::Stopped);
            open.ended = Some(at);
        }
        let number = run.number;
        record.end(outcome, reason.clone(), at);
        self.log_job(at, name, JobEvent::Ended { run: number, outcome, reason });
        if let Some(run) = self.jobs.get(name).and_then(|record| record.history.back()).cloned() {
            self.split_off_routine(name, &run);
        }
        self.tidy_job(name);
    }

    fn log_job(&mut self, at: Timestamp, job: &ServiceName, event: JobEvent) {
        self.log(at, EventDetails::Job { job: job.clone(), event });
    }

    /// Records the node of a replica that is placed, if it is an attempt of a job.
    pub(in crate::state) fn note_attempt(&mut self, replica: &ReplicaId, to: &Assignment) {
        let record = self.jobs.get_mut(&replica.service);
        let last = record.and_then(|record| record.run.as_mut()?.attempts.last_mut());
        if let Some(last) = last.filter(|last| last.index == replica.index) {
            last.node = Some(to.node.clone());
        }
    }

    /// Records that a replica was removed from its node: an attempt that had not ended is lost.
    pub(in crate::state) fn lose_attempt(&mut self, at: Timestamp, replica: &ReplicaId, reason: &str) {
        let name = &replica.service;
        let Some(record) = self.jobs.get_mut(name) else { return };
        let last = record.run.as_mut().and_then(|run| run.attempts.last_mut());
        let open = last.filter(|last| last.index == replica.index && last.outcome.is_none());
        if let Some(open) = open {
            open.outcome = Some(AttemptOutcome::Lost);
            open.ended = Some(at);
            open.message = Some(reason.to_owned());
            let retries = self.spec.as_ref().and_then(|spec| spec.jobs.get(name)).map_or(0, |job| job.retries);
            self.fail_attempt(at, name, &format!("{replica} was lost: {reason}"), retries);
        }
        self.tidy_job(name);
    }

    /// Updates the records of jobs after a spec was applied; `before` is the previous spec.
    pub(in crate::state) fn declare_jobs(&mut self, at: Timestamp, before: Option<&Spec>) {
        let Some(spec) = self.spec.clone() else { return };
        for (name, job) in &spec.jobs {
            let declared_before = before.and_then(|before| before.jobs.get(name));
            match self.jobs.get_mut(name) {
                Some(record) => record.declare(name, declared_before, job),
                None => {
                    self.jobs.insert(name.clone(), JobRecord::first(name, job));
                }
            }
        }
        let names: Vec<ServiceName> = self.jobs.keys().cloned().collect();
        for name in names {
            let Some(record) = self.jobs.get(&name) else { continue };
            let other = record.run.as_ref().is_some_and(|run| run.revision != record.revision);
            match spec.jobs.get(&name) {
                None => self.end_run(at, &name, RunOutcome::Stopped, "the job was removed from the spec".into()),
                Some(job) if other && job.schedule.is_none() => {
                    self.end_run(at, &name, RunOutcome::Stopped, "superseded by a new revision".into());
                }
                Some(_) => {}
            }
            self.tidy_job(&name);
        }
    }

    /// Skips the one-off jobs of a stack, because it was rolled back.
    pub(in crate::state) fn skip_jobs_of(&mut self, stack: &StackName) {
        let Some(spec) = self.spec.clone() else { return };
        for (name, job) in spec.jobs.iter().filter(|(name, _)| spec.declared_by.get(*name) == Some(stack)) {
            if let Some(record) =
                self.jobs.get_mut(name).filter(|record| job.schedule.is_none() && record.run.is_none())
            {
                record.skip();
            }
        }
    }

    /// Drops units that nothing needs, and the record of a job that is gone.
    fn tidy_job(&mut self, name: &ServiceName) {
        let declared = self.spec.as_ref().is_some_and(|spec| spec.jobs.contains_key(name));
        let placed = self.placed.placement().service(name.as_str()).map(|(_, assignment)| assignment.revision);
        let mut needed: BTreeSet<Revision> = placed.collect();
        if !declared && needed.is_empty() {
            self.jobs.remove(name);
            return;
        }
        let Some(record) = self.jobs.get_mut(name) else { return };
        needed.insert(record.revision);
        needed.extend(record.run.as_ref().map(|run| run.revision));
        record.units.retain(|revision, _| needed.contains(revision));
        self.forget_versions();
    }

    /// Returns the unit that replicas of a service, or attempts of a job, have at `revision`.
    pub(crate) fn unit(&self, name: &ServiceName, revision: Revision) -> Option<&PlannedUnit> {
        let service = self.services.get(name).and_then(|record| record.units.get(&revision));
        service.or_else(|| self.jobs.get(name)?.units.get(&revision))
    }

    /// Returns true if `replica` is the open attempt of a declared job.
    pub(in crate::state) fn declares_attempt(&self, replica: &ReplicaId) -> bool {
        let declared = self.spec.as_ref().is_some_and(|spec| spec.jobs.contains_key(&replica.service));
        let open = self.jobs.get(&replica.service).and_then(JobRecord::open);
        declared && open.is_some_and(|(_, attempt)| attempt.index == replica.index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_api::{AttemptOutcome, RunCause};
    use icefield_placement::{Assignment, Change, ChangeKind};
    use icefield_spec::{Job, ReplicaIndex};

    use super::*;
    use crate::Command;
    use crate::state::sample::{Sample, name, rejection_message, replica, spec, time, unit};
    use crate::state::{Applied, Author, Proposal};

    /// Returns a state in which the job "shop/move" has a run in progress.
    fn begun() -> Sample {
        let mut declared = spec(&["n1", "n2"], &[]);
        declared.jobs.insert(name("shop/move"), Job { namespace: Some(name("shop")), ..Job::new(unit("a")) });
        let mut sample = Sample::with(&["n1", "n2"], &declared);
        let revision = sample.state.jobs["shop/move"].revision;
        sample.done(step(JobStep::Start { cause: RunCause::Declared, revision, next: None }));
        sample
    }

    fn step(step: JobStep) -> Command {
        Command::Job { at: time(5), job: name("shop/move"), step }
    }

    fn ended(index: u32, succeeded: bool) -> Command {
        step(JobStep::Ended {
            index: ReplicaIndex::new(index),
            succeeded,
            exit_code: Some(0),
            took: None,
            message: None,
        })
    }

    fn put(sample: &mut Sample, text: &str, node: &str) -> Applied {
        let revision = sample.state.jobs["shop/move"].revision;
        let to = Assignment { node: name(node), revision, ports: Default::default() };
        let change = Change { replica: replica(text), kind: ChangeKind::Place { to }, reason: "new".into() };
        sample.command(Command::Place { at: time(5), seen: sample.state.version, changes: vec![change] })
    }

    #[test]
    fn no_attempt_begins_while_a_node_may_run_an_earlier_one() {
        let mut sample = begun();
        sample.done(step(JobStep::Attempt { run: 1 }));
        assert_eq!(rejection_message(put(&mut sample, "shop/move/1", "n1")), "shop/move/1 is not declared");
        assert!(matches!(put(&mut sample, "shop/move/0", "n1"), Applied::Done(_)));
        assert!(
            rejection_message(sample.command(step(JobStep::Attempt { run: 1 })))
                .contains("cannot start another attempt now")
        );
        sample.remove("shop/move/0");
        let attempt = &sample.state.jobs["shop/move"].run.as_ref().unwrap().attempts[0];
        assert_eq!((attempt.outcome, attempt.node.as_ref()), (Some(AttemptOutcome::Lost), Some(&name("n1"))));
        assert_eq!(
            rejection_message(sample.command(step(JobStep::Attempt { run: 1 }))),
            "n1 may still run shop/move/0"
        );
        let at = 6;
        let reason = "the replica has stopped".into();
        sample.done(Command::Release { at: time(at), replica: replica("shop/move/0"), node: name("n1"), reason });
        sample.done(step(JobStep::Attempt { run: 1 }));
        assert_eq!(
            rejection_message(sample.command(ended(0, true))),
            "shop/move/0 has already finished",
            "the next one has begun"
        );
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap().jobs, sample.state.jobs);
    }

    #[test]
    fn an_attempt_that_ended_leaves_its_node_at_once() {
        let mut sample = begun();
        sample.done(step(JobStep::Attempt { run: 1 }));
        put(&mut sample, "shop/move/0", "n1");
        let generation = sample.generation("n1");
        sample.done(ended(0, true));
        assert!(sample.state.placed.get(&replica("shop/move/0")).is_none() && sample.state.holders.is_empty());
        assert!(sample.generation("n1") > generation);
        assert!(sample.state.jobs["shop/move"].is_done());
        assert!(rejection_message(sample.command(ended(0, false))).contains("has already finished"));
    }

    #[test]
    fn only_jobs_of_ones_own_namespaces_can_be_run() {
        let mut sample = begun();
        let ask = |namespace: &str| {
            let namespaces: BTreeSet<_> = [name(namespace)].into();
            let author = Author {
                at: time(5),
                actor: "user anna".into(),
                from: String::new(),
                operation: "job-run".into(),
                subject: String::new(),
                namespaces,
            };
            Proposal { author: Some(author), ..Proposal::from(step(JobStep::Fail { run: 1, reason: "asked".into() })) }
        };
        let refused = "user anna may only run jobs in namespaces bank";
        assert_eq!(rejection_message(sample.command(ask("bank"))), refused);
        assert!(matches!(sample.command(ask("shop")), Applied::Done(_)));
    }
}
