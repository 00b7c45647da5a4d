use icefield_spec::{Revision, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The content of an audit entry (caller, operation and outcome), without its position in the hash chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// The time of the request, in Unix milliseconds.
    pub at: Timestamp,
    /// The caller: `user anna`, `node n1`, `server s1`, `local` in a cluster without TLS, or `anonymous`.
    pub actor: String,
    /// The client's source address.
    pub from: String,
    /// The ID of the requested operation.
    pub operation: String,
    /// The path of the request.
    pub subject: String,
    /// The revision of the spec that was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// `done`, or the reason for the failure.
    pub outcome: String,
}

/// One entry of the audit log. Entries form a hash chain, so changing, removing or inserting one requires recomputing all later ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// The sequence number.
    pub number: u64,
    /// The details of the request.
    #[serde(flatten)]
    pub facts: AuditRecord,
    /// The hash of the previous entry; none for the first entry.
    pub before: Option<Revision>,
    /// The hash of all fields above.
    pub hash: Revision,
}

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditLog {
    /// The schema version of the response.
    pub schema: u32,
    /// The entries, oldest first; the cluster keeps the last ten thousand.
    pub entries: Vec<AuditEntry>,
}

/// A break in the audit log's hash chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditChainError {
    /// An entry was changed after it was written.
    #[error("entry {0} was changed: its hash does not match its content")]
    Changed(u64),
    /// An entry does not follow the one before it.
    #[error(
        "hash chain broken: entry {number} does not follow entry {before}; earlier entries were changed or are missing"
    )]
    Unlinked {
        /// The number of the previous entry.
        before: u64,
        /// The number of the entry.
        number: u64,
    },
}

impl AuditEntry {
    /// Creates the entry that follows `last`, or the first one.
    pub fn chained_to(last: Option<&Self>, facts: AuditRecord) -> Self {
        let (number, before) = last.map_or((1, None), |last| (last.number + 1, Some(last.hash)));
        let hash = Self::hash_of(number, &facts, before);
        Self { number, facts, before, hash }
    }

    /// Verifies the hash chain. It may start at any entry, because only the latest entries are retained.
    ///
    /// # Errors
    /// The first place where the chain is broken.
    pub fn verify<'a>(entries: impl IntoIterator<Item = &'a Self>) -> Result<(), AuditChainError> {
        let mut last: Option<&Self> = None;
        for entry in entries {
            if entry.hash != Self::hash_of(entry.number, &entry.facts, entry.before) {
                return Err(AuditChainError::Changed(entry.number));
            }
            if let Some(last) = last
                && (entry.before != Some(last.hash) || entry.number != last.number + 1)
            {
                return Err(AuditChainError::Unlinked { before: last.number, number: entry.number });
            }
            last = Some(entry);
        }
        Ok(())
    }

    fn hash_of(number: u64, facts: &AuditRecord, before: Option<Revision>) -> Revision {
        Revision::of(&(number, facts, before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(at: u64) -> AuditRecord {
        let at = Timestamp::from_millis(at);
        AuditRecord {
            at,
            actor: "user anna".into(),
            from: "10.0.0.9".into(),
            operation: "apply".into(),
            subject: "/v1/apply".into(),
            revision: None,
            outcome: "done".into(),
        }
    }

    fn chain(count: u64) -> Vec<AuditEntry> {
        let mut entries: Vec<AuditEntry> = Vec::new();
        for at in 0..count {
            entries.push(AuditEntry::chained_to(entries.last(), facts(at)));
        }
        entries
    }

    #[test]
    fn a_chain_as_written_is_whole_from_wherever_it_is_read() {
        let entries = chain(5);
        assert_eq!(AuditEntry::verify(&entries), Ok(()));
        assert_eq!(AuditEntry::verify(&entries[2..]), Ok(()));
        let text: Vec<String> = entries.iter().map(|entry| serde_json::to_string(entry).unwrap()).collect();
        let read: Vec<AuditEntry> = text.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(read, entries);
    }

    #[test]
    fn any_change_is_found_at_its_place() {
        let mut changed = chain(5);
        changed[2].facts.actor = "user eve".into();
        assert_eq!(AuditEntry::verify(&changed), Err(AuditChainError::Changed(3)));
        let mut dropped = chain(5);
        dropped.remove(2);
        assert_eq!(AuditEntry::verify(&dropped), Err(AuditChainError::Unlinked { before: 2, number: 4 }));
        let mut swapped = chain(5);
        swapped.swap(1, 2);
        assert_eq!(AuditEntry::verify(&swapped), Err(AuditChainError::Unlinked { before: 1, number: 3 }));
        // A change with a recomputed hash is found at the next entry.
        let mut forged = chain(5);
        let mut other = facts(2);
        other.actor = "user eve".into();
        forged[2] = AuditEntry::chained_to(Some(&forged[1].clone()), other);
        assert_eq!(AuditEntry::verify(&forged), Err(AuditChainError::Unlinked { before: 3, number: 4 }));
    }
}
