use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use icefield_spec::{Revision, ServiceName};

use super::passwd::Passwd;
use crate::data::DataDir;
use crate::data::record::{self, Durability, RecordError};

/// The range of per-service UIDs and GIDs.
///
/// It lies above the 16-bit numbers and below 100000, where distributions begin with the numbers of containers (`/etc/subuid`).
/// systemd leaves everything from 65536 to 524287 free (<https://systemd.io/UIDS-GIDS>), and Nomad takes its own numbers from 80000
/// on.
pub const SERVICE_UIDS: RangeInclusive<u32> = 70_000..=79_999;

/// Allocates a UID to each service on this node.
///
/// A service keeps its UID as long as the data directory exists, so no other service can access the files that it leaves behind.
#[derive(Debug)]
pub(super) struct UidAllocator {
    dirs: DataDir,
    known: BTreeMap<ServiceName, u32>,
    /// UIDs that own files in the data directory, but belong to no known service.
    unknown: BTreeSet<u32>,
}

impl UidAllocator {
    /// Loads the persisted allocations.
    pub(super) fn open(dirs: &DataDir) -> Self {
        let read = record::read::<BTreeMap<ServiceName, u32>>(&dirs.users()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the UID allocations; services may get new UIDs, and their directories new owners");
            None
        });
        let known = read.unwrap_or_default();
        let unknown = owners(dirs)
            .into_iter()
            .filter(|owner| SERVICE_UIDS.contains(owner) && !known.values().any(|own| own == owner));
        Self { dirs: dirs.clone(), unknown: unknown.collect(), known }
    }

    /// Returns the UID of `service`. A new allocation is persisted before this returns.
    ///
    /// The UID is derived from the service's name, unless it collides with another service on this node. So a service usually has the same
    /// UID on all nodes, which shared volumes rely on.
    ///
    /// # Errors
    /// The UID range is exhausted, or the allocation cannot be persisted.
    pub(super) fn of(&mut self, service: &ServiceName, passwd: &Passwd) -> Result<u32, UidError> {
        if let Some(number) = self.known.get(service) {
            return Ok(*number);
        }
        let number = match self.free(service, passwd) {
            Some(number) => number,
            None => {
                self.forget_unused();
                self.free(service, passwd).ok_or(UidError::Exhausted)?
            }
        };
        self.known.insert(service.clone(), number);
        if let Err(error) = record::write(&self.dirs.users(), &self.known, Durability::PowerLoss) {
            self.known.remove(service);
            return Err(UidError::NotSaved(error));
        }
        Ok(number)
    }

    fn free(&self, service: &ServiceName, passwd: &Passwd) -> Option<u32> {
        let taken: BTreeSet<u32> = self.known.values().chain(&self.unknown).copied().collect();
        let first = *SERVICE_UIDS.start();
        let count = SERVICE_UIDS.end() - SERVICE_UIDS.start() + 1;
        let hash = u32::from_str_radix(&Revision::of(service.name()).to_string()[..7], 16).unwrap_or(0);
        let mut candidates = (0..count).map(|step| first + (hash % count + step) % count);
        candidates.find(|number| !taken.contains(number) && !passwd.has_id(*number))
    }

    /// Releases the UIDs of services that own no files on this node.
    fn forget_unused(&mut self) {
        let owners = owners(&self.dirs);
        // Without the list, the UID of a running service could go to another one.
        let Ok(replicas) = self.dirs.known_replicas() else { return };
        let present: BTreeSet<&ServiceName> = replicas.iter().map(|(id, _)| &id.service).collect();
        self.known.retain(|service, number| owners.contains(number) || present.contains(service));
    }
}

/// An error while allocating a UID.
#[derive(Debug, thiserror::Error)]
pub(super) enum UidError {
    #[error("no service UIDs are left on this node")]
    Exhausted,
    #[error("cannot save the UID allocation: {0}")]
    NotSaved(#[source] RecordError),
}

/// Returns the users that own the directories of replicas and volumes, or their direct entries. These are all paths that a
/// service's user can own for long.
pub(super) fn owners(dirs: &DataDir) -> BTreeSet<u32> {
    let within = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let own: Vec<PathBuf> = [dirs.replicas(), dirs.volumes()].into_iter().flat_map(within).collect();
    let inner: Vec<PathBuf> = own.iter().cloned().flat_map(within).collect();
    own.into_iter().chain(inner).filter_map(|path| Some(fs::symlink_metadata(path).ok()?.uid())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(uids: &mut UidAllocator, service: &str) -> Result<u32, String> {
        let number = uids.of(&service.parse().unwrap(), &Passwd::default());
        number.map_err(|error| error.to_string())
    }

    #[test]
    fn a_service_keeps_its_uid_exclusively() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let mut uids = UidAllocator::open(&dirs);
        let all: Vec<u32> = (0..300).map(|index| of(&mut uids, &format!("s{index}")).unwrap()).collect();
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert!(all.iter().all(|number| SERVICE_UIDS.contains(number)));
        let mut next = UidAllocator::open(&dirs);
        assert_eq!(of(&mut next, "s299"), Ok(all[299]));
        let elsewhere = tempfile::tempdir().unwrap();
        assert_eq!(of(&mut UidAllocator::open(&DataDir::new(elsewhere.path())), "s0"), Ok(all[0]));
    }

    #[test]
    fn uids_are_reused_only_when_they_own_no_files() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let mut uids = UidAllocator::open(&dirs);
        uids.known = SERVICE_UIDS.map(|number| (format!("bank/s{number}").parse().unwrap(), number)).collect();
        for kept in SERVICE_UIDS.skip(2) {
            fs::create_dir_all(dirs.replicas().join(format!("bank.s{kept}-0"))).unwrap();
        }
        let mut start = |service: &str| {
            fs::create_dir_all(dirs.replicas().join(format!("{service}-0"))).unwrap();
            of(&mut uids, service)
        };
        assert_eq!(BTreeSet::from(["a", "b"].map(|service| start(service).unwrap())), BTreeSet::from([70_000, 70_001]));
        assert!(start("c").unwrap_err().contains("no service UIDs are left"));
    }

    mod system {
        use super::*;

        #[test]
        fn without_the_record_uids_that_own_files_stay_reserved() {
            icefield_lab::require::root();
            let directory = tempfile::tempdir().unwrap();
            let dirs = DataDir::new(directory.path());
            let number = of(&mut UidAllocator::open(&dirs), "db").unwrap();
            let volume = dirs.volume(icefield_plan::VolumeId::derive(&0)).data();
            fs::create_dir_all(&volume).unwrap();
            std::os::unix::fs::chown(&volume, Some(number), None).unwrap();
            fs::write(dirs.users(), "junk").unwrap();
            assert_ne!(of(&mut UidAllocator::open(&dirs), "db"), Ok(number));
        }
    }
}
