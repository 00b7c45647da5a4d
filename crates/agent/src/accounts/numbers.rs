use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use icefield_spec::{Name, Revision, ServiceName, Unit};

use super::passwd::Passwd;
use crate::data::Home;
use crate::data::record::{self, Durability, RecordError};

/// Returns the key under which a user number is kept: the folder that holds the service's files, without the index.
///
/// Another namespace can use a service's name once the service is gone, but its volumes stay. So the user of a service with volumes
/// differs from those of services with the same name in other namespaces or without volumes: these could find the volumes by their
/// path.
pub(super) fn owner(service: &ServiceName, unit: &Unit, namespace: Option<&Name>) -> String {
    match namespace.filter(|_| unit.is_tied()) {
        Some(namespace) => format!("{VOLUMES}/{namespace}.{}", service.name()),
        None if unit.is_tied() => format!("{VOLUMES}/{}", service.name()),
        None => without_volumes(service),
    }
}

/// Returns the key of a service without volumes.
fn without_volumes(service: &ServiceName) -> String {
    format!("{REPLICAS}/{}", service.file_name())
}

const VOLUMES: &str = "volumes";
const REPLICAS: &str = "replicas";

/// The range for the user and group numbers of services.
///
/// It lies above the 16-bit numbers and below 100000, where distributions begin with the numbers of containers (`/etc/subuid`).
/// systemd leaves everything from 65536 to 524287 free (<https://systemd.io/UIDS-GIDS>), and Nomad takes its own numbers from 80000
/// on.
pub(super) const NUMBERS: RangeInclusive<u32> = 70_000..=79_999;

/// The user number of each service on this node, by its [`owner`] key.
///
/// A service keeps its number as long as the agent's folder exists, so no other service can access the files that it leaves behind.
#[derive(Debug)]
pub(super) struct Numbers {
    home: Home,
    known: BTreeMap<String, u32>,
    /// Numbers that own files in the agent's folder, but belong to no known service.
    unknown: BTreeSet<u32>,
}

impl Numbers {
    /// Reads the numbers that the previous agent recorded.
    pub(super) fn open(home: &Home) -> Self {
        let read = record::read::<BTreeMap<String, u32>>(&home.users()).unwrap_or_else(|error| {
            tracing::warn!(%error, "services may get new users; their folders are handed over to these");
            None
        });
        let known = read.unwrap_or_default();
        let owners = folders(home).into_iter().filter_map(|folder| Some(fs::symlink_metadata(folder).ok()?.uid()));
        let unknown = owners.filter(|owner| NUMBERS.contains(owner) && !known.values().any(|own| own == owner));
        Self { home: home.clone(), unknown: unknown.collect(), known }
    }

    /// Returns the number of `owner`, a key for `service`. A new number is on disk before this returns.
    ///
    /// It is derived from the service's name, unless another service on this node has that number. So a service mostly has the same
    /// number on all nodes, which volumes that several nodes share depend on.
    ///
    /// # Errors
    /// All numbers are taken, or the new one cannot be written to disk.
    pub(super) fn of(&mut self, owner: &str, service: &ServiceName, passwd: &Passwd) -> Result<u32, NumberError> {
        if let Some(number) = self.known.get(owner) {
            return Ok(*number);
        }
        let number = match self.free(service, passwd) {
            Some(number) => number,
            None => {
                self.forget_unused();
                self.free(service, passwd).ok_or(NumberError::NoneLeft)?
            }
        };
        self.known.insert(owner.to_owned(), number);
        if let Err(error) = record::write(&self.home.users(), &self.known, Durability::PowerLoss) {
            self.known.remove(owner);
            return Err(NumberError::NotSaved(error));
        }
        Ok(number)
    }

    fn free(&self, service: &ServiceName, passwd: &Passwd) -> Option<u32> {
        let taken: BTreeSet<u32> = self.known.values().chain(&self.unknown).copied().collect();
        let first = *NUMBERS.start();
        let count = NUMBERS.end() - NUMBERS.start() + 1;
        let hash = u32::from_str_radix(&Revision::of(service.name()).to_string()[..7], 16).unwrap_or(0);
        let mut candidates = (0..count).map(|step| first + (hash % count + step) % count);
        candidates.find(|number| !taken.contains(number) && !passwd.has_number(*number))
    }

    /// Forgets the services that have left nothing on this node.
    fn forget_unused(&mut self) {
        let mut left = BTreeSet::new();
        for (kind, folder) in [(REPLICAS, self.home.replicas()), (VOLUMES, self.home.volumes())] {
            let names = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
            left.extend(names.filter_map(|name| Some(format!("{kind}/{}", name.to_str()?.rsplit_once('-')?.0))));
        }
        self.known.retain(|owner, _| left.contains(owner));
    }
}

/// An error of choosing a service's user number.
#[derive(Debug, thiserror::Error)]
pub(super) enum NumberError {
    #[error("all users for services are taken on this node")]
    NoneLeft,
    #[error("its user cannot be noted: {0}")]
    NotSaved(#[source] RecordError),
}

/// Returns the folders of replicas and volumes, and their direct entries. These are all paths that a service's user can own for
/// long.
fn folders(home: &Home) -> Vec<PathBuf> {
    let within = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let own: Vec<PathBuf> = [home.replicas(), home.volumes()].into_iter().flat_map(within).collect();
    let inner: Vec<PathBuf> = own.iter().cloned().flat_map(within).collect();
    own.into_iter().chain(inner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of a service without volumes.
    fn of(numbers: &mut Numbers, service: &str) -> Result<u32, String> {
        let number = numbers.of(&format!("replicas/{service}"), &service.parse().unwrap(), &Passwd::default());
        number.map_err(|error| error.to_string())
    }

    #[test]
    fn a_service_keeps_its_number_and_no_other_gets_it() {
        let folder = tempfile::tempdir().unwrap();
        let home = Home::new(folder.path());
        let mut numbers = Numbers::open(&home);
        let all: Vec<u32> = (0..300).map(|index| of(&mut numbers, &format!("s{index}")).unwrap()).collect();
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert!(all.iter().all(|number| NUMBERS.contains(number)));
        let mut next = Numbers::open(&home);
        assert_eq!(of(&mut next, "s299"), Ok(all[299]));
        let elsewhere = tempfile::tempdir().unwrap();
        assert_eq!(of(&mut Numbers::open(&Home::new(elsewhere.path())), "s0"), Ok(all[0]));
    }

    #[test]
    fn numbers_are_used_again_only_when_nothing_is_left_of_a_service() {
        let folder = tempfile::tempdir().unwrap();
        let home = Home::new(folder.path());
        let mut numbers = Numbers::open(&home);
        numbers.known = NUMBERS.map(|number| (format!("volumes/bank.s{number}"), number)).collect();
        for kept in NUMBERS.skip(2) {
            fs::create_dir_all(home.volumes().join(format!("bank.s{kept}-0"))).unwrap();
        }
        let mut start = |service: &str| {
            fs::create_dir_all(home.replicas().join(format!("{service}-0"))).unwrap();
            of(&mut numbers, service)
        };
        assert_eq!(BTreeSet::from(["a", "b"].map(|service| start(service).unwrap())), BTreeSet::from([70_000, 70_001]));
        assert!(start("c").unwrap_err().contains("all users for services are taken"));
    }

    mod system {
        use super::*;

        #[test]
        fn without_the_record_numbers_that_own_something_are_left_alone() {
            icefield_lab::require::root();
            let folder = tempfile::tempdir().unwrap();
            let home = Home::new(folder.path());
            let number = of(&mut Numbers::open(&home), "db").unwrap();
            let volume = home.volumes().join("db-0/data");
            fs::create_dir_all(&volume).unwrap();
            std::os::unix::fs::chown(&volume, Some(number), None).unwrap();
            fs::write(home.users(), "junk").unwrap();
            assert_ne!(of(&mut Numbers::open(&home), "db"), Ok(number));
        }
    }
}
