//! Splits a large placement into batches small enough for the Raft log and the agents.

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind};

/// The changes of a placement that are still to be proposed.
#[derive(Debug, Default)]
pub(super) struct PlacementBatches {
    /// The remaining batches, in reverse order.
    rest: Vec<Vec<Change>>,
    /// The state version produced by the previous batch.
    after: Option<StateVersion>,
}

impl PlacementBatches {
    /// The number of new replicas at which a batch is full.
    const BATCH_SIZE: usize = 5_000;

    /// Returns the first batch of `changes`, and keeps the others. It has everything that frees capacity. The others only add replicas,
    /// node by node, so that each node gets one new generation.
    pub(super) fn begin(&mut self, changes: Vec<Change>) -> Vec<Change> {
        *self = Self::default();
        if changes.len() <= Self::BATCH_SIZE {
            return changes;
        }
        let target = |change: &Change| match &change.kind {
            ChangeKind::Place { to } => Some(to.node.clone()),
            ChangeKind::Move { .. } | ChangeKind::Replace { .. } | ChangeKind::Remove { .. } => None,
        };
        let (mut new, others): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| target(change).is_some());
        new.sort_by_cached_key(target);
        let mut batches = vec![others];
        for change in new {
            match batches.last_mut() {
                Some(batch) if batch.len() < Self::BATCH_SIZE || batch.last().map(target) == Some(target(&change)) => {
                    batch.push(change)
                }
                _ => batches.push(vec![change]),
            }
        }
        batches.reverse();
        let first = batches.pop().unwrap_or_default();
        self.rest = batches;
        first
    }

    /// Records that the last batch has led to `version`.
    pub(super) fn applied(&mut self, version: StateVersion) {
        self.after = Some(version);
    }

    /// Returns true if another batch is queued, and is still valid at state version `basis`.
    pub(super) fn continues(&self, basis: StateVersion) -> bool {
        self.after == Some(basis) && !self.rest.is_empty()
    }

    /// Returns the next batch, unless anything else has changed that the placement depends on. Then the rest is dropped.
    pub(super) fn next(&mut self, basis: StateVersion) -> Option<Vec<Change>> {
        if self.after.take() != Some(basis) {
            self.rest.clear();
        }
        self.rest.pop()
    }
}

#[cfg(test)]
mod tests {
    use icefield_placement::{Assignment, ReplicaId};
    use icefield_spec::{ReplicaIndex, Revision};

    use super::*;

    fn changes() -> Vec<Change> {
        let change = |number: u32, kind| Change {
            replica: ReplicaId::new("web".parse().unwrap(), ReplicaIndex::new(number)),
            kind,
            reason: String::new(),
        };
        let place = |number: u32| {
            let node = format!("n{}", number % 7).parse().unwrap();
            change(
                number,
                ChangeKind::Place { to: Assignment { node, revision: Revision::of(&1), ports: Default::default() } },
            )
        };
        (0..14_000).map(place).chain([change(14_000, ChangeKind::Remove { from: "n1".parse().unwrap() })]).collect()
    }

    #[test]
    fn removals_come_first_and_no_node_is_divided() {
        let mut batches = PlacementBatches::default();
        let version = StateVersion::new(5);
        let mut all = vec![batches.begin(changes())];
        assert!(matches!(all[0][0].kind, ChangeKind::Remove { .. }));
        all.extend(std::iter::from_fn(|| {
            batches.applied(version);
            batches.next(version)
        }));
        assert_eq!(all.iter().map(Vec::len).collect::<Vec<_>>(), [6_001, 6_000, 2_000]);
    }

    #[test]
    fn the_rest_is_dropped_if_something_else_has_changed() {
        let mut batches = PlacementBatches::default();
        batches.begin(changes());
        batches.applied(StateVersion::new(5));
        assert_eq!(batches.next(StateVersion::new(6)), None);
        batches.applied(StateVersion::new(6));
        assert_eq!(batches.next(StateVersion::new(6)), None);
    }
}
