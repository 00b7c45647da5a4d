//! The history of applied specs. The newest ones are retained in full, so that they can be applied again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use icefield_api::{HistoryEntry, StateVersion};
use icefield_spec::{Revision, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{Scales, State};

/// The maximum number of history entries for the fleet's stack, and separately for all other stacks combined.
const MAX_HISTORY: usize = 100;

impl State {
    /// Adds the entry for the change from `before` to `spec`.
    pub(in crate::state) fn add_to_history(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        revision: Revision,
        before: Option<&Spec>,
        spec: &Spec,
    ) {
        let mut changed = changed_services(before, spec);
        // A scale or a secret change names no stack. An apply does, and corrects this afterwards.
        let owners: BTreeSet<_> = changed.iter().map(|name| spec.declared_by.get(name)).collect();
        let stack = if owners.len() == 1 { owners.first().and_then(|owner| owner.cloned()) } else { None };
        let more_changed = changed.len().saturating_sub(HistoryEntry::MAX_LISTED_SERVICES) as u64;
        changed.truncate(HistoryEntry::MAX_LISTED_SERVICES);
        for is_fleet in [true, false] {
            let is_alike = |entry: &HistoryEntry| entry.stack.is_none() == is_fleet;
            let limit = MAX_HISTORY - usize::from(stack.is_none() == is_fleet);
            if self.history.iter().filter(|entry| is_alike(entry)).count() > limit
                && let Some(oldest) = self.history.iter().position(is_alike)
            {
                self.history.remove(oldest);
            }
        }
        let scaled_to = None;
        let by = None;
        self.history.push_back(HistoryEntry { version, revision, at, changed, more_changed, scaled_to, by, stack });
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

/// The maximum number of past specs to retain.
const MAX_SPECS: usize = 20;
/// The maximum total JSON size of the retained specs, in bytes. Every snapshot contains them.
const MAX_BYTES: u64 = 4 << 20;

/// The newest past specs, oldest first, with the replica counts of their files. Successive versions with the same
/// file, between which services were only scaled, are kept once, under the first version.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RetainedSpecs(VecDeque<RetainedSpec>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RetainedSpec {
    /// The state version at which the spec was applied.
    version: StateVersion,
    /// Its size as JSON, in bytes.
    bytes: u64,
    spec: Arc<Spec>,
}

impl RetainedSpecs {
    /// Returns true if no past spec is retained.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the specs, oldest first.
    pub(in crate::state) fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.0.iter().map(|kept| &*kept.spec)
    }

    /// Adds the previously applied spec, and drops the oldest ones beyond the limits.
    fn add(&mut self, version: StateVersion, spec: Arc<Spec>) {
        if self.0.back().is_some_and(|last| last.spec == spec) {
            return;
        }
        let bytes = serde_json::to_string(&*spec).map_or(u64::MAX, |text| text.len() as u64);
        self.0.push_back(RetainedSpec { version, bytes, spec });
        let size = |kept: &VecDeque<RetainedSpec>| kept.iter().fold(0_u64, |sum, kept| sum.saturating_add(kept.bytes));
        while self.0.len() > MAX_SPECS || size(&self.0) > MAX_BYTES {
            self.0.pop_front();
        }
    }
}

/// The applied spec before a command.
pub(in crate::state) struct PreviousSpec {
    version: StateVersion,
    spec: Arc<Spec>,
    scales: Scales,
}

impl State {
    /// Returns the applied spec, for [`Self::retain_spec`] after the next command.
    pub(in crate::state) fn before(&self) -> Option<PreviousSpec> {
        let version = self.history.back()?.version;
        let spec = Arc::clone(self.spec.as_ref()?);
        Some(PreviousSpec { version, spec, scales: self.scales.clone() })
    }

    /// Retains the previous spec, if `version` has replaced it.
    pub(in crate::state) fn retain_spec(&mut self, version: StateVersion, before: Option<PreviousSpec>) {
        let is_new = self.history.back().is_some_and(|entry| entry.version == version);
        if let Some(PreviousSpec { version, spec, scales }) = before
            && is_new
        {
            self.retained_specs.add(version, of_fleet(scales.unscaled_spec(&spec)));
        }
    }

    /// Returns the fleet's spec as applied at `version`, with its declared replica counts; `None` if it is not retained.
    pub fn spec_of(&self, version: StateVersion) -> Option<Arc<Spec>> {
        if self.history.back().is_some_and(|entry| entry.version == version) {
            return self.spec.as_ref().map(|spec| of_fleet(self.scales.unscaled_spec(spec)));
        }
        let is_known = self.history.iter().any(|entry| entry.version == version);
        let kept = self.retained_specs.0.iter().rfind(|kept| is_known && kept.version <= version);
        kept.map(|kept| Arc::clone(&kept.spec))
    }

    /// Returns the versions whose specs are kept, newest first.
    pub fn retained_versions(&self) -> Vec<StateVersion> {
        let oldest = self.retained_specs.0.front().map(|kept| kept.version);
        let mut versions = self.history.iter().rev().filter(|entry| entry.stack.is_none()).map(|entry| entry.version);
        versions
            .next()
            .into_iter()
            .chain(versions.take_while(|version| oldest.is_some_and(|oldest| *version >= oldest)))
            .collect()
    }
}

/// Returns a spec without the teams' stacks, which have their own release history.
fn of_fleet(spec: Arc<Spec>) -> Arc<Spec> {
    if spec.declared_by.is_empty() { spec } else { Arc::new(Arc::unwrap_or_clone(spec).into_stack(None)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Command;
    use crate::state::sample::{Sample, name, spec, time};

    fn web(version: &str) -> Spec {
        spec(&["n1"], &[("web", version, 2)])
    }

    #[test]
    fn past_specs_are_kept_as_their_files_had_them() {
        let mut sample = Sample::with(&["n1"], &web("a"));
        let first = sample.state.history.back().unwrap().version;
        sample.done(Command::Scale { at: time(3), service: name("web"), replicas: Some(5) });
        let scaled = sample.state.history.back().unwrap().version;
        sample.apply(&web("b"));
        let last = sample.state.history.back().unwrap().version;
        assert_eq!(sample.state.retained_versions(), [last, scaled, first]);
        for (version, declared) in [(first, "a"), (scaled, "a"), (last, "b")] {
            assert_eq!(*sample.state.spec_of(version).unwrap(), web(declared), "{version}");
        }
        assert_eq!(sample.state.spec_of(last.next()), None);
        assert_eq!(sample.state.retained_specs.0.len(), 1, "a scale takes no place of a file");
    }

    #[test]
    fn their_number_and_size_are_bounded() {
        let mut sample = Sample::with(&["n1"], &web("a"));
        for version in 0..30 {
            sample.apply(&web(&version.to_string()));
        }
        assert_eq!(sample.state.retained_versions().len(), MAX_SPECS + 1);
        for version in 0..4 {
            let mut large = web(&version.to_string());
            let unit = &mut large.services.get_mut("web").unwrap().unit;
            unit.env.insert("LONG".into(), "x".repeat(MAX_BYTES as usize / 2 - 4_000));
            sample.apply(&large);
        }
        assert_eq!(sample.state.retained_versions().len(), 3);
    }
}
