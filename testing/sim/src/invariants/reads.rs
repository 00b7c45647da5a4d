//! Reads are linearizable.
//!
//! Each state has a version, and the log orders the versions. So a history of reads and writes is linearizable if each
//! read returns a version at least as new as every version known when the read began, and no spec that had not been
//! proposed before the response. The versions of secrets in a spec are ignored, because the servers fill them in.

use std::collections::BTreeSet;

use icefield_api::StateVersion;
use icefield_cluster::State;
use icefield_spec::Revision;

use crate::declare::skeleton;

pub(crate) const NAME: &str = "reads are linearizable";

/// The versions and specs that clients know.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The newest version that any client knows.
    floor: StateVersion,
    proposed: BTreeSet<Revision>,
    count: usize,
}

impl Reads {
    /// Returns the newest version that any client knows. A read that begins now must return it or a newer one.
    pub(crate) fn floor(&self) -> StateVersion {
        self.floor
    }

    /// Returns the number of reads.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Records that a spec with this skeleton is proposed.
    pub(crate) fn propose(&mut self, revision: Revision) {
        self.proposed.insert(revision);
    }

    /// Records that a client learns of a version.
    pub(crate) fn record(&mut self, version: StateVersion) {
        self.floor = self.floor.max(version);
    }

    /// Checks the state that a read has returned. `floor` is the newest version that was known when the read began.
    pub(crate) fn check(&mut self, floor: StateVersion, state: &State) -> Result<(), String> {
        self.count += 1;
        self.record(state.version);
        if state.version < floor {
            return Err(format!("stale read: got version {} after version {floor} was visible", state.version));
        }
        match &state.spec {
            Some(spec) if !self.proposed.contains(&skeleton(spec)) => {
                Err(format!("spec {} was read but never proposed", spec.revision().short()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::declare::SpecVariant;

    #[test]
    fn detects_a_read_of_the_past_and_one_of_the_future() {
        let spec = |number| {
            let mut variant = SpecVariant::first();
            variant.settle(number, 3);
            variant.spec(3)
        };
        let state = |number| {
            let version = StateVersion::new(number);
            State { version, spec: Some(Arc::new(spec(number))), ..State::default() }
        };
        let mut reads = Reads::default();
        reads.propose(skeleton(&spec(3)));
        reads.propose(skeleton(&spec(4)));
        let early = reads.floor();
        reads.check(early, &state(4)).unwrap();
        reads.check(early, &state(3)).unwrap();
        let late = reads.floor();
        assert!(reads.check(late, &state(3)).is_err());
        assert!(reads.check(late, &state(5)).is_err(), "never proposed");
    }
}
