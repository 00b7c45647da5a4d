use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use icefield_spec::Revision;
use serde::{Deserialize, Serialize};

use super::uids::{UidError, owners};
use crate::Account;
use crate::data::DataDir;
use crate::data::record::{self, Durability};

/// The range of host UIDs and GIDs to which the containers of one namespace are mapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContainerIds {
    /// The host ID to which root in the containers is mapped.
    pub first: u32,
}

impl ContainerIds {
    /// The number of IDs in a range.
    pub const SIZE: u32 = 65_536;
    const RANGES: u32 = 2_048;
    /// All ranges: above those that systemd and `useradd` allocate, and below 2³¹, which some programs take for negative.
    pub const HOST_ID_RANGE: RangeInclusive<u32> = 2_000_000_000..=2_000_000_000 + Self::RANGES * Self::SIZE - 1;

    /// Returns the range that contains an ID of the node.
    pub fn containing(id: u32) -> Option<Self> {
        Self::HOST_ID_RANGE.contains(&id).then(|| Self { first: id - (id - Self::HOST_ID_RANGE.start()) % Self::SIZE })
    }

    /// Returns the group through which the namespace's plain programs access its shared volumes. Images avoid this ID, a 16-bit -1.
    pub const fn sharing_group(self) -> u32 {
        self.first + Self::SIZE - 1
    }

    /// Returns the range that owns the shared volumes of a replica; `None` if it runs as a user of the host.
    pub fn of_shared_volumes(account: &Account) -> Option<Self> {
        let by_group = |group: &u32| Self::containing(*group).filter(|ids| ids.sharing_group() == *group);
        Self::containing(account.uid).or_else(|| account.groups.iter().find_map(by_group))
    }

    /// Maps the owner of a file into this range. An ID of another range, or of a container without a user namespace, keeps its
    /// meaning inside the container. Any other becomes root.
    pub fn shift(self, id: u32) -> u32 {
        match Self::containing(id) {
            Some(other) => self.first + (id - other.first),
            None if id < Self::SIZE => self.first + id,
            None => self.first,
        }
    }

    /// Returns the range of a namespace on this node, and allocates it on first use. It is derived from the name unless that range is
    /// taken, so a volume seldom changes owners when it moves.
    ///
    /// # Errors
    /// All ranges are in use, or the allocation cannot be saved.
    pub(super) fn of(dirs: &DataDir, namespace: Option<&str>) -> Result<Self, UidError> {
        let namespace = namespace.unwrap_or_default();
        let file = dirs.container_ids();
        let mut known: BTreeMap<String, Self> = match record::read(&file) {
            Ok(known) => known.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "cannot read the container UID ranges; allocating new ones, so files will change owners");
                // No namespace can have such a name, so these ranges stay reserved for as long as they own files.
                owners(dirs)
                    .into_iter()
                    .filter_map(Self::containing)
                    .map(|ids| (format!("?{}", ids.first), ids))
                    .collect()
            }
        };
        if let Some(ids) = known.get(namespace) {
            return Ok(*ids);
        }
        // Each branch of a repository has a namespace, so they come and go.
        let with_files: BTreeSet<Self> = owners(dirs).into_iter().filter_map(Self::containing).collect();
        if let Ok(replicas) = dirs.known_replicas() {
            let present: BTreeSet<&str> =
                replicas.iter().map(|(id, _)| id.service.namespace().unwrap_or_default()).collect();
            known.retain(|other, ids| with_files.contains(ids) || present.contains(other.as_str()));
        }
        let taken: BTreeSet<Self> = known.values().copied().collect();
        let hash = u32::from_str_radix(&Revision::of(namespace).to_string()[..7], 16).unwrap_or(0);
        let mut candidates = (hash..hash + Self::RANGES)
            .map(|slot| Self { first: Self::HOST_ID_RANGE.start() + slot % Self::RANGES * Self::SIZE });
        let ids = candidates.find(|ids| !taken.contains(ids)).ok_or(UidError::Exhausted)?;
        known.insert(namespace.to_owned(), ids);
        record::write(&file, &known, Durability::PowerLoss).map_err(UidError::NotSaved)?;
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_keeps_its_id_inside_the_container() {
        let ids = ContainerIds::containing(2_000_070_000).unwrap();
        assert_eq!(ids.first, 2_000_065_536);
        for (id, inside) in [(2_000_000_999, 999), (ids.first + 7, 7), (999, 999), (0, 0), (70_001, 0), (u32::MAX, 0)] {
            assert_eq!(ids.shift(id), ids.first + inside, "{id}");
        }
    }
}
