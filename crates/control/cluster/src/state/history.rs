//! The list of the specs that were put in force.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{HistoryEntry, StateVersion};
use icefield_spec::{Revision, ServiceName, Spec, Timestamp};

use super::State;

/// The number of specs that the history lists of the fleet's stack, and of all others together.
const HISTORY: usize = 100;

impl State {
    /// Adds the entry for the change from `before` to `spec`.
    pub(super) fn add_to_history(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        revision: Revision,
        before: Option<&Spec>,
        spec: &Spec,
    ) {
        let mut changed = changed_services(before, spec);
        // A scale or a secret names no declaration. An apply does, and corrects this afterwards.
        let owners: BTreeSet<_> = changed.iter().map(|name| spec.declared_by.get(name)).collect();
        let stack = if owners.len() == 1 { owners.first().and_then(|owner| owner.cloned()) } else { None };
        let more_changed = changed.len().saturating_sub(HistoryEntry::NAMED) as u64;
        changed.truncate(HistoryEntry::NAMED);
        for is_fleet in [true, false] {
            let is_alike = |entry: &HistoryEntry| entry.stack.is_none() == is_fleet;
            let limit = HISTORY - usize::from(stack.is_none() == is_fleet);
            if self.history.iter().filter(|entry| is_alike(entry)).count() > limit
                && let Some(oldest) = self.history.iter().position(is_alike)
            {
                self.history.remove(oldest);
            }
        }
        let scaled_to = None;
        let by = None;
        self.history.push_back(HistoryEntry {
            version,
            revision,
            at,
            changed,
            more_changed,
            scaled_to,
            by,
            stack,
        });
    }
}

/// Returns the names of the services and jobs that differ, sorted.
fn changed_services(before: Option<&Spec>, after: &Spec) -> Vec<ServiceName> {
    let before_jobs = before.map(|before| &before.jobs);
    let before = before.map(|before| &before.services);
    let changed =
        after.services.iter().filter(|(name, service)| before.and_then(|before| before.get(*name)) != Some(service));
    let dropped = before.into_iter().flatten().filter(|(name, _)| !after.services.contains_key(*name));
    let mut names: BTreeSet<ServiceName> = changed.chain(dropped).map(|(name, _)| name.clone()).collect();
    let none = BTreeMap::new();
    let jobs = (before_jobs.unwrap_or(&none), &after.jobs);
    let all = jobs.0.keys().chain(jobs.1.keys());
    names.extend(all.filter(|name| jobs.0.get(*name) != jobs.1.get(*name)).cloned());
    names.into_iter().collect()
}
