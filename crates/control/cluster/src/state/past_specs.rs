//! Past specs, which can be applied again.

use std::collections::VecDeque;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_spec::Spec;
use serde::{Deserialize, Serialize};

use super::{Scales, State};

/// The most past specs that are kept.
const SPECS: usize = 20;
/// The limit for their total size as JSON, in bytes, because every snapshot contains them.
const BYTES: u64 = 4 << 20;

/// The newest past specs, oldest first, with the numbers of replicas of their files. Successive versions with the same
/// file, between which services were only scaled, are kept once, under the first version.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RetainedSpecs(VecDeque<RetainedSpec>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RetainedSpec {
    /// The version that put it in force.
    version: StateVersion,
    /// Its size as JSON, in bytes.
    bytes: u64,
    spec: Arc<Spec>,
}

impl RetainedSpecs {
    /// Returns true if there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the specs, oldest first.
    pub(super) fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.0.iter().map(|kept| &*kept.spec)
    }

    /// Adds the spec that was in force until now, and drops the oldest ones beyond the limits.
    fn add(&mut self, version: StateVersion, spec: Arc<Spec>) {
        if self.0.back().is_some_and(|last| last.spec == spec) {
            return;
        }
        let bytes = serde_json::to_string(&*spec).map_or(u64::MAX, |text| text.len() as u64);
        self.0.push_back(RetainedSpec { version, bytes, spec });
        let size = |kept: &VecDeque<RetainedSpec>| kept.iter().fold(0_u64, |sum, kept| sum.saturating_add(kept.bytes));
        while self.0.len() > SPECS || size(&self.0) > BYTES {
            self.0.pop_front();
        }
    }
}

/// The applied spec before a command.
pub(super) struct PreviousSpec {
    version: StateVersion,
    spec: Arc<Spec>,
    scales: Scales,
}

impl State {
    /// Returns the applied spec, for [`Self::keep_spec`] after the next command.
    pub(super) fn before(&self) -> Option<PreviousSpec> {
        let version = self.history.back()?.version;
        let spec = Arc::clone(self.spec.as_ref()?);
        Some(PreviousSpec { version, spec, scales: self.scales.clone() })
    }

    /// Keeps the spec that was in force before `version`, if that version has put another one in force.
    pub(super) fn keep_spec(&mut self, version: StateVersion, before: Option<PreviousSpec>) {
        let is_new = self.history.back().is_some_and(|entry| entry.version == version);
        if let Some(PreviousSpec { version, spec, scales }) = before
            && is_new
        {
            self.kept_specs.add(version, of_fleet(scales.taken_out(&spec)));
        }
    }

    /// Returns the fleet's spec as `version` put it in force, with the numbers of replicas of its file; `None` if
    /// it is not kept.
    pub fn spec_of(&self, version: StateVersion) -> Option<Arc<Spec>> {
        if self.history.back().is_some_and(|entry| entry.version == version) {
            return self.spec.as_ref().map(|spec| of_fleet(self.scales.taken_out(spec)));
        }
        let is_known = self.history.iter().any(|entry| entry.version == version);
        let kept = self.kept_specs.0.iter().rfind(|kept| is_known && kept.version <= version);
        kept.map(|kept| Arc::clone(&kept.spec))
    }

    /// Returns the versions whose specs are kept, newest first.
    pub fn kept_versions(&self) -> Vec<StateVersion> {
        let oldest = self.kept_specs.0.front().map(|kept| kept.version);
        let mut versions =
            self.history.iter().rev().filter(|entry| entry.stack.is_none()).map(|entry| entry.version);
        versions
            .next()
            .into_iter()
            .chain(versions.take_while(|version| oldest.is_some_and(|oldest| *version >= oldest)))
            .collect()
    }
}

/// Returns a spec without the declarations of teams, which keep their own past releases.
fn of_fleet(spec: Arc<Spec>) -> Arc<Spec> {
    if spec.declared_by.is_empty() { spec } else { Arc::new(Arc::unwrap_or_clone(spec).into_part(None)) }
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
        assert_eq!(sample.state.kept_versions(), [last, scaled, first]);
        for (version, declared) in [(first, "a"), (scaled, "a"), (last, "b")] {
            assert_eq!(*sample.state.spec_of(version).unwrap(), web(declared), "{version}");
        }
        assert_eq!(sample.state.spec_of(last.next()), None);
        assert_eq!(sample.state.kept_specs.0.len(), 1, "a scale takes no place of a file");
    }

    #[test]
    fn their_number_and_size_are_bounded() {
        let mut sample = Sample::with(&["n1"], &web("a"));
        for version in 0..30 {
            sample.apply(&web(&version.to_string()));
        }
        assert_eq!(sample.state.kept_versions().len(), SPECS + 1);
        for version in 0..4 {
            let mut large = web(&version.to_string());
            let unit = &mut large.services.get_mut("web").unwrap().unit;
            unit.env.insert("LONG".into(), "x".repeat(BYTES as usize / 2 - 4_000));
            sample.apply(&large);
        }
        assert_eq!(sample.state.kept_versions().len(), 3);
    }
}
