use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Millis, Name, SecretVersion, Timestamp};

use crate::rate_limit::{Rate, RateLimit};

/// The secret versions that each node last received. An agent fetches its secrets at every start, so only reads that differ from these are
/// audited.
#[derive(Debug, Default)]
pub struct SecretReads {
    nodes: BTreeMap<Name, LastRead>,
}

/// The secret versions that one node was given last.
#[derive(Debug)]
struct LastRead {
    /// The address that the request came from. A new address may be somebody else who has the node's key.
    from: String,
    versions: BTreeSet<SecretVersion>,
    entries: RateLimit,
    /// The number of auditable reads that the rate limit suppressed.
    suppressed: u64,
}

/// A read that must be recorded in the audit log.
#[derive(Debug, PartialEq, Eq)]
pub struct NewSecretRead {
    /// The versions that are new to the node.
    pub versions: BTreeSet<SecretVersion>,
    /// The number of earlier reads that the rate limit suppressed.
    pub suppressed: u64,
}

impl SecretReads {
    /// The limit on the log entries that one node can cause.
    const AUDIT_RATE: Rate = Rate { burst: 20, refill: Millis::new(60_000) };

    /// Records that `node` is given these versions. Returns `None` if there is nothing to log.
    pub fn read(
        &mut self,
        node: &Name,
        from: &str,
        versions: BTreeSet<SecretVersion>,
        now: Timestamp,
    ) -> Option<NewSecretRead> {
        let last_read = self.nodes.entry(node.clone()).or_insert_with(|| LastRead {
            from: from.to_owned(),
            versions: BTreeSet::new(),
            entries: RateLimit::new(Self::AUDIT_RATE, now),
            suppressed: 0,
        });
        if last_read.from != from {
            from.clone_into(&mut last_read.from);
            last_read.versions.clear();
        }
        let new_versions: BTreeSet<SecretVersion> = versions.difference(&last_read.versions).copied().collect();
        last_read.versions = versions;
        if new_versions.is_empty() {
            return None;
        }
        if !last_read.entries.take(now) {
            last_read.suppressed += 1;
            return None;
        }
        Some(NewSecretRead { versions: new_versions, suppressed: std::mem::take(&mut last_read.suppressed) })
    }

    /// Forgets the versions that `node` was given, so that its next read is logged.
    pub fn forget(&mut self, node: &Name) {
        self.nodes.remove(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{name, time};

    #[test]
    fn only_new_versions_and_addresses_are_audited() {
        let mut reads = SecretReads::default();
        let mut read = |from: &str, versions: &[u64], now| {
            let new_versions =
                reads.read(&name("n1"), from, versions.iter().copied().map(SecretVersion::new).collect(), now);
            new_versions.map(|new_versions| {
                (new_versions.versions.into_iter().map(SecretVersion::get).collect::<Vec<_>>(), new_versions.suppressed)
            })
        };
        assert_eq!(read("10.0.0.1", &[1, 2], time(0)), Some((vec![1, 2], 0)));
        assert_eq!(read("10.0.0.1", &[1, 2], time(0)), None);
        assert_eq!(read("10.0.0.1", &[2, 3], time(0)), Some((vec![3], 0)));
        assert_eq!(read("10.0.0.66", &[2, 3], time(0)), Some((vec![2, 3], 0)), "a stolen key is used elsewhere");
        let written = (0..1_000).filter(|at| read(&format!("10.0.1.{}", at % 2), &[2, 3], time(0)).is_some()).count();
        assert_eq!(written, 17, "and may not fill the log");
        assert_eq!(read("10.0.0.1", &[2, 3], time(60_000)), Some((vec![2, 3], 983)));
    }
}
