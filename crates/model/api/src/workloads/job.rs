use std::fmt;

use icefield_spec::{Millis, Name, ReplicaIndex, Revision, Schedule, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Stale;

/// The status of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobStatus {
    /// The job's name.
    pub name: ServiceName,
    /// The declared revision.
    pub revision: Revision,
    /// True if that revision has succeeded.
    pub succeeded: bool,
    /// The namespace whose quota its runs count against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The job's cron schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// The time of its next scheduled run, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Timestamp>,
    /// The condition that the run in progress waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// True if the run waits for a service or another job that this job depends on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_dependency: bool,
    /// The run in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<JobRun>,
    /// The run that ended last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<JobRun>,
}

/// One run of a job, with all its attempts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobRun {
    /// The run's number among the runs of the job.
    pub number: u64,
    /// The revision that is run.
    pub revision: Revision,
    /// The trigger of the run.
    pub cause: RunCause,
    /// The time when the run was created, in Unix milliseconds.
    pub requested: Timestamp,
    /// The time when the first attempt began, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    /// The time when the run ended, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// The outcome, once the run has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<RunOutcome>,
    /// The reason for the outcome, if there is one to report.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The number of failed attempts.
    pub failures: u32,
    /// The last attempts, newest last.
    pub attempts: Vec<JobAttempt>,
}

/// One attempt of a run: a process that is started once, on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobAttempt {
    /// The attempt's number, which is unique in the cluster. `migrate/7` is the name of its replica, also for its log.
    pub index: ReplicaIndex,
    /// The node that the attempt runs or ran on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// The attempt's start time, in Unix milliseconds.
    pub began: Timestamp,
    /// The time when the cluster learned that it had ended, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// The outcome, once the attempt has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<AttemptOutcome>,
    /// The exit code, unless the process was killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The run duration of the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took: Option<Millis>,
    /// A message about the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The reason why a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunCause {
    /// The job was created, or its spec changed.
    Declared,
    /// The cron schedule triggered the run.
    Schedule,
    /// A user triggered the run.
    Manual,
}

/// The outcome of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunOutcome {
    /// An attempt exited with code 0.
    Succeeded,
    /// The last allowed attempt failed, or the deadline has passed.
    Failed,
    /// The run was no longer needed.
    Stopped,
}

/// The outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AttemptOutcome {
    /// The attempt exited with code 0.
    Succeeded,
    /// The attempt terminated unsuccessfully.
    Failed,
    /// The attempt was preempted, or its node was lost.
    Lost,
    /// The attempt was cancelled because its run was stopped.
    Stopped,
}

/// All jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    /// The schema version of the response.
    pub schema: u32,
    /// The jobs, by name.
    pub jobs: Vec<JobStatus>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// A job and its past runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobHistory {
    /// The schema version of the response.
    pub schema: u32,
    /// The job's current status.
    pub job: JobStatus,
    /// The runs that have ended, newest first; the cluster keeps the last ten.
    pub runs: Vec<JobRun>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// Runs a job now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobRunRequest {}

/// The response to a [`JobRunRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobRunResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The number of the run.
    pub run: u64,
}

impl JobRun {
    /// Returns the attempt that has not ended yet.
    pub fn open(&self) -> Option<&JobAttempt> {
        self.attempts.last().filter(|attempt| attempt.outcome.is_none())
    }
}

impl fmt::Display for RunCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Declared => "declared",
            Self::Schedule => "schedule",
            Self::Manual => "manual",
        })
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        })
    }
}

impl fmt::Display for AttemptOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Lost => "lost",
            Self::Stopped => "stopped",
        })
    }
}
