//! Standby copies of volumes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Millis, Name, Spec};

/// A copy of all local volumes of each replica on another node, which takes over when theirs is drained or lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StandbyPolicy {
    /// The time of writes that a failover may lose. Without it, every failover waits for a user's decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_loss: Option<Millis>,
}

impl StandbyPolicy {
    /// The shortest time between two copies that a policy may ask for.
    pub(crate) const MIN_AGE: Millis = Millis::new(5_000);

    /// Returns the age beyond which a copy is late.
    pub fn max_lag(self) -> Millis {
        self.max_loss.unwrap_or(Millis::new(60_000))
    }

    /// Returns the policy that satisfies both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { max_loss: self.max_loss.min(other.max_loss) }
    }
}

impl Spec {
    /// Returns the part of `max_loss` that goes to detecting a failure. A node that is cut off writes until its lease ends, and if the leader
    /// fails with it, the next one must assume the longest lease, after an election.
    pub fn failure_detection_time(&self) -> Millis {
        const LONGEST_LEASE: Millis = Millis::new(6_000);
        const ELECTION: Millis = Millis::new(4_000);
        self.lease.map_or(LONGEST_LEASE, |lease| LONGEST_LEASE.max(lease * 3)) + ELECTION
    }

    /// Gives a standby to each service that shares volumes with one that has it, directly or through others. Their volumes are copied and
    /// fail over together. All become singletons, so that none writes on a node that has been given up.
    pub fn spread_standbys(&mut self) {
        let mut of_volumes: BTreeMap<(Option<String>, Name), StandbyPolicy> = BTreeMap::new();
        let mut has_changed = self.services.values().any(|service| service.standby.is_some());
        while std::mem::take(&mut has_changed) {
            let services = self.services.iter_mut().map(|(name, service)| {
                service.unit.singleton |= service.standby.is_some() && !service.daemon;
                (name, &service.namespace, &service.unit, Some(&mut service.standby))
            });
            let jobs = self.jobs.iter().map(|(name, job)| (name, &job.namespace, &job.unit, None));
            for (name, namespace, unit, own) in services.chain(jobs) {
                let namespace = name.namespace().or(namespace.as_ref().map(Name::as_str)).map(str::to_owned);
                let shared = || unit.shared_volumes().map(|volume| (namespace.clone(), volume.clone()));
                let inherited = shared().filter_map(|volume| of_volumes.get(&volume).copied());
                let Some(policy) = inherited.chain(own.as_deref().copied().flatten()).reduce(StandbyPolicy::and) else {
                    continue;
                };
                has_changed |= own.is_some_and(|own| own.replace(policy) != Some(policy));
                shared().for_each(|volume| has_changed |= of_volumes.insert(volume, policy) != Some(policy));
            }
        }
    }
}
