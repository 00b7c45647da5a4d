use std::sync::Arc;

use icefield_api::{AuditEntry, AuditFacts};
use serde::{Deserialize, Serialize};

/// The number of entries that the state keeps. Each server's audit file has all of them.
const KEPT: usize = 10_000;

/// The last entries of the audit log: changes and refusals with their authors. Each entry has the hash of the one
/// before.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Audit {
    entries: imbl::Vector<Arc<AuditEntry>>,
}

impl Audit {
    /// Returns true if the log has no entries yet.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entries with a greater number than `number`, oldest first.
    pub fn after(&self, number: u64) -> impl Iterator<Item = &Arc<AuditEntry>> {
        let first = self.entries.front().map_or(1, |entry| entry.number);
        let skip = (number + 1).saturating_sub(first);
        self.entries.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX))
    }

    /// Returns the number of the newest entry; 0 if there is none.
    pub fn last(&self) -> u64 {
        self.entries.back().map_or(0, |entry| entry.number)
    }

    /// Adds an entry.
    pub(super) fn add(&mut self, facts: AuditFacts) {
        let entry = AuditEntry::following(self.entries.back().map(|last| &**last), facts);
        self.entries.push_back(Arc::new(entry));
        while self.entries.len() > KEPT {
            self.entries.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::time;

    #[test]
    fn keeps_the_last_ten_thousand_which_are_a_chain() {
        let mut audit = Audit::default();
        for at in 0..10_500 {
            let [who, from, operation, subject, outcome] =
                ["user anna", "::1", "apply", "/v1/apply", "done"].map(String::from);
            audit.add(AuditFacts { at: time(at), who, from, operation, subject, revision: None, outcome });
        }
        let numbers = |after| audit.after(after).map(|entry| entry.number).collect::<Vec<u64>>();
        assert_eq!((numbers(0).len(), numbers(0)[0]), (10_000, 501));
        assert_eq!(numbers(10_498), [10_499, 10_500]);
        assert_eq!(numbers(u64::MAX - 1), [0; 0]);
        assert_eq!(AuditEntry::verify(audit.after(0).map(|entry| &**entry)), Ok(()));
        assert_eq!(audit.last(), 10_500);
    }
}
