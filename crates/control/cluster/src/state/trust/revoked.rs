use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_pki::{Identity, KeyPin, PeerPolicy};
use icefield_spec::{Name, Timestamp};

use super::Trust;
use super::enrollment::LIFETIME;

impl Trust {
    /// Revokes the certificates of `identity` that start at `last` or earlier. Machines and commands see from the
    /// [`icefield_api::TrustRevisions`] that the list has changed, and fetch it.
    pub(super) fn revoke(&mut self, identity: Identity, last: Timestamp, at: Timestamp) {
        self.revoked.forget_before(at - LIFETIME);
        self.revoked.revoke(identity, last);
        if let Some(mark) = &mut self.mark {
            mark.revoked = Some(self.revoked.revision());
        }
    }

    /// Returns the policy by which a server rejects the certificates of other servers: revoked ones, those for another
    /// key than the recorded one, and those of servers outside the cluster. `members` are the members of the Raft
    /// group: one that is being replaced is revoked already, but must be reachable until its successor has caught up.
    pub fn policy_of_servers(&self, members: &BTreeSet<String>) -> PeerPolicy {
        let seats = members.iter().filter_map(|name| Some((Identity::Server(Name::new(name).ok()?), Vec::new())));
        // The map is sorted, with servers before nodes.
        let enrolled = self.enrolled.iter().take_while(|(identity, _)| matches!(identity, Identity::Server(_)));
        let enrolled = enrolled.map(|(identity, enrolment)| (identity.clone(), enrolment.keys.clone()));
        let keys: BTreeMap<Identity, Vec<KeyPin>> = seats.chain(enrolled).collect();
        let revoked = self.revoked.without(|identity| match identity {
            Identity::Server(name) => members.contains(name.as_str()),
            Identity::Node(_) => false,
        });
        PeerPolicy { revoked, keys: Arc::new(keys), has_all_servers: !self.is_empty() }
    }

    /// Prepares the state for a cluster that starts again with `me` as its only server: after a restore, or after all
    /// other servers were lost.
    ///
    /// The other servers are removed, so that agents do not follow them if they come back. Machines may have renewed
    /// their certificates since this state was stored, so their keys are learned again.
    pub(crate) fn reset_after_restore(&mut self, me: &str, at: Timestamp) {
        let others: Vec<Identity> = self.enrolled.keys().filter(|one| is_other_server(one, me)).cloned().collect();
        for other in &others {
            self.remove_member(other, at);
        }
        for (machine, mut enrolment) in std::mem::take(&mut self.enrolled) {
            enrolment.keys.clear();
            self.enrolled.insert(machine, enrolment);
        }
    }

    /// Drops the CA, because nobody can open its private key, or the machines are replaced. The first server creates
    /// another one when it starts, and machines must join again. Users keep their roles, but their tokens name the old
    /// CA.
    pub(crate) fn drop_ca(&mut self) {
        let users = std::mem::take(&mut self.users);
        *self = Self { users, sso: Arc::clone(&self.sso), ..Self::default() };
    }

    /// Returns true from when the CA was dropped until there is another CA.
    pub fn orphaned_ca(&self) -> bool {
        self.is_empty() && !self.users.is_empty()
    }
}

fn is_other_server(identity: &Identity, me: &str) -> bool {
    matches!(identity, Identity::Server(name) if name.as_str() != me)
}
