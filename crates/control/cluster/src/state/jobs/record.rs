use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use icefield_api::{JobAttempt, JobRun, RunCause, RunOutcome};
use icefield_plan::PlannedUnit;
use icefield_spec::{Job, Name, ReplicaIndex, Revision, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

/// The number of finished runs to retain.
const MAX_HISTORY: usize = 10;
/// The number of attempts of a run to retain.
const MAX_RETAINED_ATTEMPTS: usize = 10;

/// The run state and history of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    /// The unit of every revision that is declared, runs or is still placed.
    pub units: BTreeMap<Revision, PlannedUnit>,
    /// The declared revision.
    pub revision: Revision,
    /// The revision of the last successful run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<Revision>,
    /// The revisions that have succeeded before that, newest last. Returning to one of them is a rollback, and runs nothing.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub earlier: VecDeque<Revision>,
    /// The revision of the last run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tried: Option<Revision>,
    /// The time of the next scheduled run; `None` until the leader has computed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Timestamp>,
    /// The number of runs so far.
    pub runs: u64,
    /// The run in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<JobRun>,
    /// The finished runs, newest last.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub history: VecDeque<JobRun>,
}

impl JobRecord {
    pub(in crate::state) fn first(name: &ServiceName, job: &Job) -> Self {
        let revision = job.revision();
        Self {
            units: BTreeMap::from([(revision, planned(name, job))]),
            revision,
            succeeded: None,
            earlier: VecDeque::new(),
            tried: None,
            next: None,
            runs: 0,
            run: None,
            history: VecDeque::new(),
        }
    }

    /// Returns the active attempt, with its revision.
    pub fn open(&self) -> Option<(Revision, &JobAttempt)> {
        let run = self.run.as_ref()?;
        Some((run.revision, run.open()?))
    }

    /// Returns true if the declared revision has succeeded.
    pub fn is_done(&self) -> bool {
        self.succeeded == Some(self.revision)
    }

    /// Returns the last run if the declared revision has failed or was cancelled in it, and no other run is in progress.
    pub fn failure(&self) -> Option<&JobRun> {
        let last = self.history.back()?;
        if self.run.is_some() || self.is_done() {
            return None;
        }
        (last.revision == self.revision && self.tried == Some(self.revision)).then_some(last)
    }

    /// Updates the record to the spec `job`; `before` is the previous spec.
    pub(in crate::state) fn declare(&mut self, name: &ServiceName, before: Option<&Job>, job: &Job) {
        self.revision = job.revision();
        self.units.entry(self.revision).or_insert_with(|| planned(name, job));
        if before.is_none_or(|before| before.schedule != job.schedule) {
            self.next = None;
        }
        let is_changed = before.is_none_or(|before| before.revision() != self.revision);
        if is_changed && job.schedule.is_none() && (self.is_done() || self.earlier.contains(&self.revision)) {
            self.skip();
        }
    }

    /// Counts the declared revision as succeeded without running it. An older migration must not run on a newer schema.
    pub(in crate::state) fn skip(&mut self) {
        self.tried = Some(self.revision);
        self.succeed(self.revision);
    }

    fn succeed(&mut self, revision: Revision) {
        self.earlier.extend(self.succeeded.replace(revision));
        self.earlier.retain(|earlier| *earlier != revision);
        if self.earlier.len() > MAX_HISTORY {
            self.earlier.pop_front();
        }
    }

    /// Begins a run of the declared revision, and returns its number.
    pub(in crate::state) fn begin(&mut self, cause: RunCause, at: Timestamp) -> u64 {
        self.runs += 1;
        self.tried = Some(self.revision);
        self.run = Some(JobRun {
            number: self.runs,
            revision: self.revision,
            cause,
            requested: at,
            started: None,
            ended: None,
            outcome: None,
            message: String::new(),
            failures: 0,
            attempts: Vec::new(),
        });
        self.runs
    }

    /// Begins an attempt of the run in progress.
    pub(in crate::state) fn attempt(&mut self, index: ReplicaIndex, at: Timestamp) {
        let Some(run) = &mut self.run else { return };
        run.started.get_or_insert(at);
        run.attempts.push(JobAttempt {
            index,
            node: None,
            began: at,
            ended: None,
            outcome: None,
            exit_code: None,
            took: None,
            message: None,
        });
        if run.attempts.len() > MAX_RETAINED_ATTEMPTS {
            run.attempts.remove(0);
        }
    }

    /// Ends the run in progress.
    pub(in crate::state) fn end(&mut self, outcome: RunOutcome, message: String, at: Timestamp) {
        let Some(mut run) = self.run.take() else { return };
        if outcome == RunOutcome::Succeeded {
            self.succeed(run.revision);
        }
        run.outcome = Some(outcome);
        run.message = message;
        run.ended = Some(at);
        self.history.push_back(run);
        while self.history.len() > MAX_HISTORY {
            self.history.pop_front();
        }
    }

    /// Returns the node that attempt `index` is or was on; `None` if that is not known any more.
    pub fn node_of(&self, index: ReplicaIndex) -> Option<&Name> {
        let runs = self.history.iter().chain(&self.run);
        let mut attempts = runs.flat_map(|run| &run.attempts);
        attempts.find(|attempt| attempt.index == index)?.node.as_ref()
    }
}

fn planned(name: &ServiceName, job: &Job) -> PlannedUnit {
    PlannedUnit { service: name.clone(), unit: Arc::new(job.attempt_unit()) }
}
