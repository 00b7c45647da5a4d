use std::collections::BTreeMap;

/// The credentials that each node has received according to the audit log. Agents fetch theirs again and again, so only first reads are
/// audited.
#[derive(Debug, Default)]
pub struct CredentialReads {
    /// The source addresses, by reader and credential. A new address may be somebody else who has the node's key.
    addresses: BTreeMap<(String, String), Vec<String>>,
}

impl CredentialReads {
    /// The number of addresses from which a read of one credential is audited. A node with many must not fill the log.
    const MAX_ADDRESSES: usize = 8;
    /// The number of reads at which all are forgotten, and so audited again.
    const MAX_READS: usize = 500_000;

    /// Returns true if the audit log needs an entry that `reader`, at the address `from`, has received `credential`.
    pub fn is_new(&self, reader: &str, from: &str, credential: &str) -> bool {
        let known = self.addresses.get(&(reader.to_owned(), credential.to_owned()));
        known.is_none_or(|known| known.len() < Self::MAX_ADDRESSES && known.iter().all(|address| address != from))
    }

    /// Records that the audit log has this entry.
    pub fn record(&mut self, reader: &str, from: &str, credential: &str) {
        if self.addresses.len() >= Self::MAX_READS {
            self.addresses.clear();
        }
        if self.is_new(reader, from, credential) {
            self.addresses.entry((reader.to_owned(), credential.to_owned())).or_default().push(from.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_reads_neither_fill_the_log_nor_hide_a_new_credential() {
        let mut reads = CredentialReads::default();
        let mut read = |reader, from: &str, credential| {
            let is_new = reads.is_new(reader, from, credential);
            reads.record(reader, from, credential);
            is_new
        };
        assert!(read("node n1", "10.0.0.1", "a"));
        assert!(!read("node n1", "10.0.0.1", "a"));
        assert!(read("node n2", "10.0.0.1", "a"));
        assert!(read("node n1", "10.0.0.66", "a"), "a stolen key is used elsewhere");
        assert_eq!((0..250).filter(|at| read("node n1", &format!("10.0.1.{at}"), "a")).count(), 6);
        assert!(read("node n1", "10.0.0.1", "b"));
    }
}
