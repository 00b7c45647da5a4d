use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};

use icefield_plan::{Generation, GenerationNumber, NODE_CONFIG_SCHEMA};
use icefield_runtime::data::DataDir;
use icefield_runtime::data::record::{self, Durability, RecordError};
use icefield_spec::Name;

use super::rejection::{GenerationRejection, RejectionReason};

/// The newest generation that the node has accepted, kept on disk.
#[derive(Debug)]
pub(super) struct GenerationStore {
    path: PathBuf,
    node: Name,
    newest: Option<Generation>,
    /// True if the agent crashed while applying the newest generation, which must therefore not be reapplied yet.
    quarantined: bool,
}

/// Makes the agent with this data directory accept any next generation, because the node has joined a cluster again, which may count from
/// another number. Existing replicas keep running until then.
///
/// # Errors
/// The newest generation cannot be read or written.
pub fn accept_any_generation(data: &Path) -> io::Result<()> {
    let path = DataDir::new(data).generation();
    // A damaged file counts as no generation anyway.
    let Ok(Some(newest)) = record::read::<Generation>(&path) else { return Ok(()) };
    record::write(&path, &Generation { number: GenerationNumber::NONE, ..newest }, Durability::PowerLoss)
        .map_err(io::Error::other)
}

/// The decision on a generation that a server offered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Offer {
    /// The generation is accepted, and now the newest one.
    Accepted,
    /// The node already has the offered generation.
    Known,
    /// The generation must not be applied.
    Rejected(GenerationRejection),
}

impl GenerationStore {
    /// Reads the generation at `path`. If it is unusable, the reason is returned as well.
    pub(super) fn open(path: PathBuf, node: Name) -> (Self, Option<String>) {
        let (newest, problem) = match record::read::<Generation>(&path) {
            Ok(Some(read)) if read.hash != read.config.hash() => {
                (None, Some(format!("{} was modified outside of Icefield", path.display())))
            }
            Ok(newest) => (newest, None),
            Err(error) => (None, Some(error.to_string())),
        };
        (Self { path, node, newest, quarantined: false }, problem)
    }

    /// Returns the newest generation, unless it is quarantined.
    pub(super) fn newest(&self) -> Option<&Generation> {
        if self.quarantined { None } else { self.newest.as_ref() }
    }

    /// Returns the newest generation, if it is quarantined.
    pub(super) fn quarantined(&self) -> Option<&Generation> {
        if self.quarantined { self.newest.as_ref() } else { None }
    }

    /// Quarantines the newest generation: it is not applied until a newer one is accepted or [`GenerationStore::lift_quarantine`] is
    /// called.
    pub(super) const fn quarantine(&mut self) {
        self.quarantined = self.newest.is_some();
    }

    pub(super) const fn is_quarantined(&self) -> bool {
        self.quarantined
    }

    pub(super) const fn lift_quarantine(&mut self) {
        self.quarantined = false;
    }

    /// Returns the number of the newest generation, even if it is quarantined; 0 if there is none.
    pub(super) fn number(&self) -> GenerationNumber {
        self.newest.as_ref().map_or(GenerationNumber::NONE, |newest| newest.number)
    }

    /// Accepts a generation from a server if it is newer. It is persisted before it is applied.
    ///
    /// While the servers recover from a restore, the replicas with volumes stay those of the previous generation.
    pub(super) fn offer(&mut self, mut offered: Generation) -> Result<Offer, RecordError> {
        if offered.config.recovering && offered.hash == offered.config.hash() {
            offered.config.keep_stateful_replicas(self.newest.as_ref().map(|own| &own.config));
            offered.hash = offered.config.hash();
        }
        match self.is_newer(&offered) {
            Ok(true) => {}
            Ok(false) => return Ok(Offer::Known),
            Err(reason) => return Ok(Offer::Rejected(GenerationRejection { number: offered.number, reason })),
        }
        record::write(&self.path, &offered, Durability::PowerLoss)?;
        self.newest = Some(offered);
        self.quarantined = false;
        Ok(Offer::Accepted)
    }

    /// Returns false if the node already has this generation.
    ///
    /// # Errors
    /// The generation must not be applied.
    fn is_newer(&self, offered: &Generation) -> Result<bool, RejectionReason> {
        let node_config = &offered.config;
        if node_config.schema != NODE_CONFIG_SCHEMA {
            return Err(RejectionReason::UnknownSchema(node_config.schema));
        }
        if node_config.node != self.node {
            return Err(RejectionReason::OtherNode { offered: node_config.node.clone(), own: self.node.clone() });
        }
        if offered.hash != node_config.hash() {
            return Err(RejectionReason::WrongHash);
        }
        if let Some(id) = node_config.replicas.keys().find(|id| node_config.unit(id).is_none()) {
            return Err(RejectionReason::NoUnit(id.clone()));
        }
        let Some(own) = &self.newest else { return Ok(true) };
        if node_config.cluster != own.config.cluster {
            let offered = node_config.cluster.clone();
            let own = own.config.cluster.clone();
            return Err(RejectionReason::OtherCluster { offered, own });
        }
        match offered.number.cmp(&own.number) {
            Ordering::Greater => Ok(true),
            Ordering::Equal if offered.hash == own.hash => Ok(false),
            Ordering::Equal => Err(RejectionReason::SameNumber),
            Ordering::Less => Err(RejectionReason::Outdated(own.number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use icefield_plan::{NodeConfig, PlannedReplica};
    use icefield_spec::Revision;

    use super::*;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    fn generation(number: u64, address: &str) -> Generation {
        let node_config = NodeConfig { address: address.into(), ..NodeConfig::empty(name("shop"), name("n1")) };
        Generation::new(GenerationNumber::new(number), node_config)
    }

    #[test]
    fn a_node_that_joins_again_accepts_any_number() {
        let directory = tempfile::tempdir().unwrap();
        accept_any_generation(directory.path()).unwrap();
        let path = DataDir::new(directory.path()).generation();
        let (mut store, _) = GenerationStore::open(path.clone(), name("n1"));
        assert_eq!(store.offer(generation(1_000, "a")).unwrap(), Offer::Accepted);
        assert!(expect_rejected(store.offer(generation(3, "b")).unwrap()).contains("already applied generation 1000"));
        accept_any_generation(directory.path()).unwrap();
        let (mut store, problem) = GenerationStore::open(path, name("n1"));
        assert!(problem.is_none() && store.newest().is_some(), "what runs goes on");
        assert_eq!(store.offer(generation(3, "b")).unwrap(), Offer::Accepted);
    }

    fn expect_rejected(offer: Offer) -> String {
        match offer {
            Offer::Rejected(rejection) => rejection.to_string(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn generation_numbers_are_monotonic_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("generation.json");
        let open = || GenerationStore::open(path.clone(), name("n1"));
        let (mut store, problem) = open();
        assert_eq!((store.number(), problem), (GenerationNumber::NONE, None));
        assert_eq!(store.offer(generation(5, "a")).unwrap(), Offer::Accepted);
        assert_eq!(store.offer(generation(5, "a")).unwrap(), Offer::Known);
        for mut store in [store, open().0] {
            let older = expect_rejected(store.offer(generation(4, "b")).unwrap());
            assert_eq!(older, "generation 4 rejected: this node has already applied generation 5");
            let other = expect_rejected(store.offer(generation(5, "b")).unwrap());
            assert_eq!(other, "generation 5 rejected: this node has a different generation with that number");
            assert_eq!(store.newest(), Some(&generation(5, "a")));
        }
        assert_eq!(open().0.offer(generation(6, "b")).unwrap(), Offer::Accepted);
    }

    #[test]
    fn a_quarantined_generation_is_not_applied_until_a_newer_one_arrives() {
        let directory = tempfile::tempdir().unwrap();
        let (mut store, _) = GenerationStore::open(directory.path().join("generation.json"), name("n1"));
        store.quarantine();
        assert!(!store.is_quarantined(), "there is none");
        store.offer(generation(5, "a")).unwrap();
        store.quarantine();
        assert_eq!((store.newest(), store.number()), (None, GenerationNumber::new(5)));
        assert_eq!(store.offer(generation(5, "a")).unwrap(), Offer::Known);
        expect_rejected(store.offer(generation(4, "a")).unwrap());
        assert!(store.is_quarantined());
        store.offer(generation(6, "a")).unwrap();
        assert_eq!(store.newest(), Some(&generation(6, "a")));
    }

    #[test]
    fn foreign_and_invalid_generations_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let (mut store, _) = GenerationStore::open(directory.path().join("generation.json"), name("n1"));
        let changed = |change: &dyn Fn(&mut NodeConfig)| {
            let mut node_config = generation(9, "a").config;
            change(&mut node_config);
            Generation::new(GenerationNumber::new(9), node_config)
        };
        assert!(
            expect_rejected(store.offer(changed(&|node_config| node_config.node = name("n2"))).unwrap())
                .contains("for node n2")
        );
        assert!(
            expect_rejected(store.offer(changed(&|node_config| node_config.schema = 99)).unwrap())
                .contains("the node config has schema 99")
        );
        let unknown = changed(&|node_config| {
            let replica = PlannedReplica {
                lineage: None,
                secret_versions: BTreeMap::new(),
                revision: Revision::of("unknown"),
                ip: None,
                ports: BTreeMap::new(),
                volumes: BTreeMap::new(),
                restart: 0,
                held: false,
                uses: BTreeMap::new(),
                size: None,
            };
            node_config.replicas.insert("web/0".parse().unwrap(), replica);
        });
        assert!(expect_rejected(store.offer(unknown).unwrap()).contains("no unit for web/0"));
        let forged = Generation { config: generation(9, "b").config, ..generation(9, "a") };
        assert!(expect_rejected(store.offer(forged).unwrap()).contains("hash"));
        store.offer(generation(1, "a")).unwrap();
        let moved = expect_rejected(store.offer(changed(&|node_config| node_config.cluster = name("other"))).unwrap());
        assert!(moved.contains("give it an empty data directory"), "{moved}");
    }

    #[test]
    fn a_corrupt_generation_is_reported_and_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("generation.json");
        std::fs::write(&path, b"{\"number\": 5, \xff").unwrap();
        let (mut store, problem) = GenerationStore::open(path.clone(), name("n1"));
        assert!(problem.unwrap().contains("is corrupt"));
        assert_eq!(store.offer(generation(2, "a")).unwrap(), Offer::Accepted);
        let text =
            std::fs::read_to_string(&path).unwrap().replace("\"number\": 2", "\"number\": 2, \"address\": \"b\"");
        std::fs::write(&path, text).unwrap();
        assert!(GenerationStore::open(path, name("n1")).1.is_some());
    }
}
