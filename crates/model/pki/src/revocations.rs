use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{Revision, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Identity;

/// The cluster's certificate revocation list.
///
/// For each identity it holds a time: certificates of that identity that start then or
/// earlier are revoked. One entry covers every certificate that a removed machine was ever issued, and a machine that joins
/// later under the same name is not affected, because its certificates start later. Cloning is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revocations(Arc<BTreeMap<Identity, Timestamp>>);

impl Revocations {
    /// The maximum number of entries: every machine of a cluster keeps the list and fetches it again when it changes.
    pub const MAX_ENTRIES: usize = 1_000;

    /// Returns true if nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the certificate of `identity` that starts at `starts` is revoked.
    pub fn contains(&self, identity: &Identity, starts: Timestamp) -> bool {
        self.last(identity).is_some_and(|last| starts <= last)
    }

    /// Returns the latest start of a revoked certificate of `identity`.
    pub fn last(&self, identity: &Identity) -> Option<Timestamp> {
        self.0.get(identity).copied()
    }

    /// Revokes the certificates of `identity` that start at `last` or earlier.
    ///
    /// If the list is full, the entry whose certificates expire first is removed. Servers stay longest, because a rogue server can do more
    /// harm than a rogue node.
    pub fn revoke(&mut self, identity: Identity, last: Timestamp) {
        let entries = Arc::make_mut(&mut self.0);
        let entry = entries.entry(identity).or_default();
        *entry = last.max(*entry);
        while entries.len() > Self::MAX_ENTRIES {
            let key = |(identity, last): &(&Identity, &Timestamp)| (matches!(identity, Identity::Server(_)), **last);
            let Some(first) = entries.iter().min_by_key(key).map(|(identity, _)| identity.clone()) else { return };
            entries.remove(&first);
        }
    }

    /// Returns the revoked servers, each with the latest start of its revoked certificates.
    pub fn servers(&self) -> impl Iterator<Item = (&Identity, &Timestamp)> {
        // Servers come before nodes.
        self.0.iter().take_while(|(identity, _)| matches!(identity, Identity::Server(_)))
    }

    /// Returns the list without the entries of `spared` identities.
    pub fn without(&self, spared: impl Fn(&Identity) -> bool) -> Self {
        let mut list = self.clone();
        if self.0.keys().any(&spared) {
            Arc::make_mut(&mut list.0).retain(|identity, _| !spared(identity));
        }
        list
    }

    /// Removes the entries whose certificates all started before `time` and so have expired by now.
    pub fn forget_before(&mut self, time: Timestamp) {
        if self.0.values().any(|last| *last < time) {
            Arc::make_mut(&mut self.0).retain(|_, last| *last >= time);
        }
    }

    /// Returns the hash of the list, by which a machine notices that its copy is out of date.
    pub fn revision(&self) -> Revision {
        Revision::of(self)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Name;

    use super::*;

    fn node(text: &str) -> Identity {
        Identity::Node(Name::new(text).unwrap())
    }

    #[test]
    fn covers_all_certificates_up_to_the_last_one_and_none_after_it() {
        let at = Timestamp::from_millis;
        let mut revoked = Revocations::default();
        revoked.revoke(node("n1"), at(5_000));
        revoked.revoke(node("n1"), at(3_000));
        assert!(revoked.contains(&node("n1"), at(4_000)) && revoked.contains(&node("n1"), at(5_000)));
        assert!(!revoked.contains(&node("n1"), at(6_000)) && !revoked.contains(&node("n2"), at(4_000)));
        let text = serde_json::to_string(&revoked).unwrap();
        assert_eq!(text, r#"{"node/n1":5000}"#);
        assert_eq!(serde_json::from_str::<Revocations>(&text).unwrap(), revoked);
        revoked.forget_before(at(5_000));
        assert!(!revoked.is_empty());
        revoked.forget_before(at(5_001));
        assert!(revoked.is_empty());
    }

    #[test]
    fn a_full_list_drops_the_oldest_node_and_keeps_servers() {
        let at = Timestamp::from_millis;
        let mut revoked = Revocations::default();
        let server = Identity::Server(Name::new("s1").unwrap());
        revoked.revoke(server.clone(), at(1));
        for number in 0..Revocations::MAX_ENTRIES as u64 {
            revoked.revoke(node(&format!("n{number}")), at(10 + number));
        }
        assert!(
            revoked.contains(&server, at(1))
                && !revoked.contains(&node("n0"), at(1))
                && revoked.contains(&node("n1"), at(1))
        );
    }
}
