use std::collections::{BTreeMap, BTreeSet};

use icefield_backoff::Backoff;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BackupPolicy, Dependency, Millis, Name, Revision, Rules, Schedule, SecretName, Service, Unit};

/// A program that runs to completion: once for each revision of its unit, or on a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// The namespace whose quota the job's runs count towards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The priority, from -1000 to 1000. When capacity is short, higher priorities preempt lower ones.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: i32,
    /// The program to run, with its environment and resources. A job has no health check: it succeeds if it exits with code 0.
    pub unit: Unit,
    /// The placement rules for the job's runs.
    #[serde(default)]
    pub rules: Rules,
    /// The times at which the job runs. Without a schedule it runs once for each revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// The number of times that a failed run is retried.
    #[serde(default = "Job::default_retries")]
    pub retries: u32,
    /// The delay before the first retry. It doubles with each further retry, up to five minutes.
    #[serde(default = "Job::default_backoff")]
    pub backoff: Millis,
    /// The maximum time that a run may take, including all retries. It starts once the job's dependencies are done.
    #[serde(default = "Job::default_deadline")]
    pub deadline: Millis,
    /// The services and jobs that must be done before a run starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// The secrets of its unit that get a random value at an apply, unless they have one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub generated_secrets: BTreeSet<SecretName>,
    /// The backup policies, by the key of their volume; `null` turns its backups off.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<Name, Option<BackupPolicy>>,
}

impl Job {
    /// The highest value of [`Self::retries`].
    pub const MAX_RETRIES: u32 = 100;
    /// The highest value of [`Self::deadline`]: thirty days.
    pub const MAX_DEADLINE: Millis = Millis::new(30 * 24 * 3_600_000);
    /// The longest delay between two attempts: five minutes.
    pub const MAX_BACKOFF: Millis = Millis::new(300_000);

    /// Returns the default number of retries: three.
    pub const fn default_retries() -> u32 {
        3
    }

    /// Returns the default delay before the first retry: one second.
    pub const fn default_backoff() -> Millis {
        Millis::new(1_000)
    }

    /// Returns the default deadline: one hour.
    pub const fn default_deadline() -> Millis {
        Millis::new(3_600_000)
    }

    /// Creates a job that runs `unit`, with defaults for everything else.
    pub fn new(unit: Unit) -> Self {
        Self {
            namespace: None,
            priority: 0,
            unit,
            rules: Rules::default(),
            schedule: None,
            retries: Self::default_retries(),
            backoff: Self::default_backoff(),
            deadline: Self::default_deadline(),
            after: Vec::new(),
            generated_secrets: BTreeSet::new(),
            backups: BTreeMap::new(),
        }
    }

    /// Returns the unit that a node runs for an attempt: it is never restarted, and never runs on two nodes at once.
    pub fn attempt_unit(&self) -> Unit {
        Unit { once: true, singleton: true, ..self.unit.clone() }
    }

    /// Returns the job's revision: the hash of [`Self::attempt_unit`].
    pub fn revision(&self) -> Revision {
        self.attempt_unit().revision()
    }

    /// Returns the job as a service with one replica, which is how placement treats its attempts.
    pub fn as_service(&self) -> Service {
        Service {
            namespace: self.namespace.clone(),
            priority: self.priority,
            rules: self.rules.clone(),
            ..Service::new(1, self.attempt_unit())
        }
    }

    /// Returns the delay before the next attempt after `failures` failed attempts of a run.
    pub fn backoff_after(&self, failures: u32) -> Millis {
        Backoff::new(self.backoff.duration(), Self::MAX_BACKOFF.duration())
            .exact_delay(failures.saturating_sub(1))
            .into()
    }
}

fn is_zero(value: &i32) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, Cpu, Run};

    #[test]
    fn backoffs_double_up_to_the_longest() {
        let run = Run::Exec { command: vec!["true".into()] };
        let job = Job::new(Unit::new(run, Cpu::from_millis(100), Bytes::new(1 << 20)));
        let backoffs = [0, 1, 2, 3, 9, 10, 100].map(|failures| job.backoff_after(failures).get());
        assert_eq!(backoffs, [1_000, 1_000, 2_000, 4_000, 256_000, 300_000, 300_000]);
        assert!(job.attempt_unit().once && job.revision() != job.unit.revision());
    }
}
