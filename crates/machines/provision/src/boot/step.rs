//! Decides at boot whether a machine keeps, renews or replaces the node identity on its disk.

use std::path::Path;

use icefield_client::{IdentityDirectory, IdentityError};
use icefield_pki::JoinToken;
use icefield_spec::Name;

use super::BootRecord;
use crate::seed::Seed;

/// The identity on a machine's disk, compared with the token of its seed.
#[derive(Debug, Clone)]
pub(super) struct Membership {
    pub(super) node: Name,
    /// True if the identity was issued for this token.
    has_used_token: bool,
    /// True if the token names a CA that the machine trusts.
    trusts_ca: bool,
}

impl Membership {
    /// Reads the identity in the agent's data directory; `None` if there is none.
    pub(super) fn read(data: &Path, token: &JoinToken) -> Result<Option<Self>, IdentityError> {
        let directory = IdentityDirectory::new(data);
        Ok(directory.load()?.and_then(|content| {
            Some(Self {
                node: content.credential?.identity().name().clone(),
                has_used_token: directory.was_issued_for(token.id()),
                trusts_ca: content.bundle.contains(token.authority()),
            })
        }))
    }
}

/// The action that a machine takes at boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BootStep {
    /// Keep the current identity, without contacting a server.
    KeepIdentity,
    /// Join for the first time.
    Join,
    /// Rejoin under the same name with a new token, for example after removal. Keep the identity if that fails.
    Rejoin,
    /// The disk holds another node's identity. Retry until joined as the right node.
    Replace,
    /// The hardware changed, so the disk is probably a clone. Join as a new node; if that is rejected, assume that the disk was only moved.
    ReplaceIfAdmitted,
}

impl BootStep {
    /// Decides by the seed, the identity on the disk, and the records of the last boot and of this one. cloud-init's instance id
    /// does not matter: providers change it for machines that stay the same.
    pub(super) fn of(seed: &Seed, membership: Option<&Membership>, (before, now): (&BootRecord, &BootRecord)) -> Self {
        let Some(member) = membership else { return Self::Join };
        let has_new_token = before.seed != now.seed && !member.has_used_token;
        let has_moved = before.hardware.is_some() && now.hardware.is_some() && before.hardware != now.hardware;
        match &seed.node {
            _ if has_new_token && !member.trusts_ca => Self::Replace,
            Some(node) if *node != member.node => Self::Replace,
            None if has_moved => Self::ReplaceIfAdmitted,
            _ if has_new_token => Self::Rejoin,
            Some(_) | None => Self::KeepIdentity,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::tests::sample;

    #[test]
    fn a_disk_stays_its_node_until_its_seed_or_its_hardware_says_otherwise() {
        let record = |seed: &str, hardware: Option<&str>| BootRecord {
            seed: seed.into(),
            hardware: hardware.map(Into::into),
            address: None,
        };
        let step = |node, now: BootRecord, has_used_token, trusts_ca| {
            let member = Membership { node: Name::new("web-1").unwrap(), has_used_token, trusts_ca };
            BootStep::of(&sample(node, b"a"), Some(&member), (&record("first", Some("a")), &now))
        };
        let same = record("first", Some("a"));
        let moved = record("first", Some("b"));
        let reseeded = record("second", Some("a"));
        assert_eq!(BootStep::of(&sample(None, b"a"), None, (&same, &same)), BootStep::Join);
        assert_eq!(step(Some("web-1"), same.clone(), true, true), BootStep::KeepIdentity);
        assert_eq!(step(Some("web-1"), same, false, false), BootStep::KeepIdentity, "the authority was rotated since");
        assert_eq!(step(Some("web-1"), moved.clone(), true, true), BootStep::KeepIdentity);
        assert_eq!(step(Some("web-1"), reseeded.clone(), false, true), BootStep::Rejoin);
        assert_eq!(step(Some("web-1"), reseeded.clone(), false, false), BootStep::Replace);
        assert_eq!(step(Some("web-2"), reseeded.clone(), true, true), BootStep::Replace);
        assert_eq!(step(None, reseeded, false, true), BootStep::Rejoin);
        assert_eq!(step(None, moved, true, true), BootStep::ReplaceIfAdmitted);
        assert_eq!(step(None, record("first", None), true, true), BootStep::KeepIdentity);
    }
}
