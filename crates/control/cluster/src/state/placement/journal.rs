use std::collections::VecDeque;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_placement::ReplicaId;

/// A log of recently changed replicas, so that consumers can track the placement incrementally.
///
/// Each process has its own journal. It is not stored, and it does not count when two states are compared.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Journal {
    /// The replicas, each with the version of the state that its change led to, in ascending order.
    changes: Arc<VecDeque<(StateVersion, ReplicaId)>>,
    /// The version after which the journal has every change; `None` if it has none.
    since: Option<StateVersion>,
}

/// The number of changes to retain. With more, reading the whole placement is cheaper.
const MAX_ENTRIES: usize = 10_000;

impl Journal {
    /// Adds a change of `replica` that produces version `version` of the state.
    pub(in crate::state) fn add(&mut self, version: StateVersion, replica: ReplicaId) {
        self.since.get_or_insert(StateVersion::new(version.get().saturating_sub(1)));
        let changes = Arc::make_mut(&mut self.changes);
        changes.push_back((version, replica));
        while changes.len() > MAX_ENTRIES {
            self.since = changes.pop_front().map(|(version, _)| version);
        }
    }

    /// Returns the replicas that have changed since `version`, possibly more than once; `None` if the journal does not
    /// reach back so far.
    pub(in crate::state) fn since(&self, version: StateVersion) -> Option<impl Iterator<Item = &ReplicaId>> {
        if self.since.is_none_or(|since| version < since) {
            return None;
        }
        let start = self.changes.partition_point(|(at, _)| *at <= version);
        Some(self.changes.range(start..).map(|(_, replica)| replica))
    }
}

impl PartialEq for Journal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;

    use super::*;
    use crate::state::sample::{name, replica, version};

    fn since(journal: &Journal, number: u64) -> Option<Vec<String>> {
        Some(journal.since(version(number))?.map(ToString::to_string).collect())
    }

    #[test]
    fn lists_changes_since_a_version() {
        let mut journal = Journal::default();
        assert_eq!(since(&journal, 7), None, "nothing is known of earlier changes");
        journal.add(version(7), replica("web/0"));
        journal.add(version(7), replica("web/1"));
        journal.add(version(9), replica("web/0"));
        assert_eq!(since(&journal, 5), None);
        assert_eq!(since(&journal, 6).unwrap(), ["web/0", "web/1", "web/0"]);
        assert_eq!(since(&journal, 8).unwrap(), ["web/0"]);
        assert_eq!(since(&journal, 9).unwrap(), [""; 0]);
    }

    #[test]
    fn drops_old_changes() {
        let mut journal = Journal::default();
        for number in 1..=3 {
            for index in 0..5_000 {
                journal.add(version(number), ReplicaId::new(name("web"), ReplicaIndex::new(index)));
            }
        }
        assert_eq!(since(&journal, 0), None, "half of that is not known any more");
        assert_eq!(since(&journal, 1).unwrap().len(), 10_000);
    }
}
