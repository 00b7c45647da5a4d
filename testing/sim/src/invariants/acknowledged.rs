//! Acknowledged writes are durable and linearizable. A rejected write never takes effect.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::StateVersion;
use icefield_cluster::State;
use icefield_spec::{Revision, SecretVersion, Spec, Timestamp};

use crate::declare::{skeleton, with_versions};

pub(crate) const NAME: &str = "acknowledged writes are durable";

/// The results of all writes, as clients were told.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// The specs that were applied, by the version that did so.
    specs: BTreeMap<StateVersion, AppliedSpec>,
    /// The skeletons of rejected specs.
    refused: BTreeSet<Revision>,
    /// The skeletons of the specs that were applied, by their revision, because they take long to compute.
    skeletons: BTreeMap<Revision, Revision>,
    /// The acknowledged changes of nodes and secrets: the time by the proposer's clock, and the subject.
    changes: Vec<(Timestamp, String)>,
}

/// A spec that was applied.
#[derive(Debug)]
struct AppliedSpec {
    spec: Spec,
    /// The spec's revision: as proposed, or with the versions of secrets that the servers filled in.
    revision: Revision,
}

impl AppliedSpec {
    /// True if the spec can have this revision, with any versions of secrets up to `last`.
    fn has_revision(&mut self, revision: Revision, last: u64) -> bool {
        if self.revision != revision {
            let pairs = (1..=last).flat_map(|one| (1..=last).map(move |other| [one, other].map(SecretVersion::new)));
            let mut revisions = pairs.map(|pair| with_versions(&self.spec, pair).revision());
            self.revision = revisions.find(|one| *one == revision).unwrap_or(self.revision);
        }
        self.revision == revision
    }
}

impl Acknowledged {
    /// Records that a spec has been current since `version`. `floor` is the newest version that any client knew when
    /// the spec was proposed.
    pub(crate) fn spec(&mut self, floor: StateVersion, version: StateVersion, spec: Spec) -> Result<(), String> {
        let revision = spec.revision();
        let before = self.specs.insert(version, AppliedSpec { spec, revision });
        if before.is_some_and(|before| before.revision != revision) {
            return Err(format!("two specs were applied at version {version}"));
        }
        in_order(floor, version)
    }

    /// Records that a change of a node or secret was made at `at`. `subject` is that of the event which reports it.
    pub(crate) fn change(
        &mut self,
        floor: StateVersion,
        version: StateVersion,
        at: Timestamp,
        subject: String,
    ) -> Result<(), String> {
        self.changes.push((at, subject));
        in_order(floor, version)
    }

    /// Records that the spec with this skeleton was rejected, so that it must never be applied.
    pub(crate) fn refused(&mut self, skeleton: Revision) {
        self.refused.insert(skeleton);
    }

    /// Returns the number of acknowledged writes.
    pub(crate) fn count(&self) -> usize {
        self.specs.len() + self.changes.len()
    }

    /// Checks that a server's state has every acknowledged spec up to the state's version.
    pub(crate) fn check(&mut self, state: &State) -> Result<(), String> {
        let history: BTreeMap<StateVersion, Revision> =
            state.history.iter().map(|entry| (entry.version, entry.revision)).collect();
        let Some(oldest) = history.keys().next() else { return Ok(()) };
        for (version, applied) in self.specs.range_mut(oldest..=&state.version) {
            if !history.get(version).is_some_and(|revision| applied.has_revision(*revision, state.secrets.last.get())) {
                let found = history.get(version).map_or("nothing".to_owned(), Revision::short);
                return Err(format!("spec {} of version {version} was lost: found {found}", applied.revision.short()));
            }
        }
        let (Some(spec), Some((_, revision))) = (&state.spec, history.last_key_value()) else { return Ok(()) };
        let skeleton = self.skeletons.entry(*revision).or_insert_with(|| skeleton(spec));
        match self.refused.contains(skeleton) {
            true => Err(format!("spec {} was rejected but applied anyway", revision.short())),
            false => Ok(()),
        }
    }

    /// Checks that the events of the final state report all changes of nodes and secrets. If the oldest events have
    /// been dropped, nothing is checked.
    pub(crate) fn check_changes(&self, state: &State) -> Result<(), String> {
        if state.events.front().is_none_or(|event| event.number > 1) {
            return Ok(());
        }
        let logged: BTreeSet<(Timestamp, String)> =
            state.events.iter().map(|event| (event.at, event.subject())).collect();
        match self.changes.iter().find(|(at, node)| !logged.contains(&(*at, node.clone()))) {
            Some((at, node)) => Err(format!("the change of {node} at {} is gone", at.millis())),
            None => Ok(()),
        }
    }
}

fn in_order(floor: StateVersion, version: StateVersion) -> Result<(), String> {
    if version > floor {
        return Ok(());
    }
    Err(format!("a write got version {version}, but version {floor} was visible before it was proposed"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_api::HistoryEntry;

    use super::*;
    use crate::declare::SpecVariant;

    fn version(number: u64) -> StateVersion {
        StateVersion::new(number)
    }

    fn spec(number: u64) -> Spec {
        let mut variant = SpecVariant::first();
        variant.name_secrets([1, 2].map(SecretVersion::new));
        variant.settle(number, 3);
        variant.spec(3)
    }

    fn state(specs: &[(u64, Spec)]) -> State {
        let entry = |(version, spec): &(u64, Spec)| {
            let revision = spec.revision();
            HistoryEntry {
                stack: None,
                version: StateVersion::new(*version),
                revision,
                at: Timestamp::EPOCH,
                changed: Vec::new(),
                more_changed: 0,
                scaled_to: None,
                by: None,
            }
        };
        let (version, newest) = specs.last().cloned().unwrap();
        let version = StateVersion::new(version);
        let mut state = State { version, history: specs.iter().map(entry).collect(), ..State::default() };
        state.spec = Some(Arc::new(newest));
        Arc::make_mut(&mut state.secrets).last = SecretVersion::new(3);
        state
    }

    #[test]
    fn detects_a_write_that_is_gone_or_came_too_early() {
        let mut acknowledged = Acknowledged::default();
        acknowledged.spec(version(1), version(2), spec(1)).unwrap();
        acknowledged.spec(version(2), version(5), spec(2)).unwrap();
        assert!(acknowledged.spec(version(7), version(7), spec(3)).is_err());
        assert_eq!(acknowledged.check(&state(&[(2, spec(1)), (5, spec(2))])), Ok(()));
        assert_eq!(acknowledged.check(&state(&[(2, spec(1)), (4, spec(9))])), Ok(()), "the second may still come");
        assert!(acknowledged.check(&state(&[(2, spec(1)), (6, spec(9))])).is_err());
        acknowledged.refused(skeleton(&spec(9)));
        assert!(acknowledged.check(&state(&[(2, spec(1)), (4, spec(9))])).is_err());
    }

    #[test]
    fn which_versions_of_secrets_a_spec_names_is_for_the_servers_to_say() {
        let mut acknowledged = Acknowledged::default();
        acknowledged.spec(version(1), version(2), spec(1)).unwrap();
        assert_eq!(acknowledged.check(&state(&[(2, with_versions(&spec(1), [3, 2].map(SecretVersion::new)))])), Ok(()));
        assert!(
            acknowledged.check(&state(&[(2, with_versions(&spec(1), [9, 2].map(SecretVersion::new)))])).is_err(),
            "there is no such version"
        );
    }
}
