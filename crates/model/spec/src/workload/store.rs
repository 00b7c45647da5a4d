//! Stores: services whose replicas hold copies of the same data, such as the members of a database.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ReplicaIndex, ServiceName, Spec, Unit};

/// The limits that a program's data puts on changes of its service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Store {
    /// The replica counts that the program can run with. Zero is always valid.
    pub replicas: BTreeSet<u32>,
    /// The settings that cannot change once the store has data, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub immutable: BTreeMap<String, String>,
}

impl Store {
    /// The maximum number of replicas.
    pub const MAX_REPLICAS: u32 = 100;
    /// The maximum total length of the names and values of the immutable settings, in bytes. Each volume's record has a copy.
    pub const MAX_IMMUTABLE_LEN: usize = 1_024;

    /// True if the program can run with `count` replicas.
    pub fn allows(&self, count: u32) -> bool {
        count == 0 || self.replicas.contains(&count)
    }

    /// True if the program can run with more than one replica.
    pub fn is_replicated(&self) -> bool {
        self.replicas.last() > Some(&1)
    }

    /// Describes the valid counts: `1 replica`, `3 or 5 replicas`.
    pub fn describe_replicas(&self) -> String {
        let counts: Vec<String> = self.replicas.iter().map(u32::to_string).collect();
        format!("{} {}", counts.join(" or "), if counts == ["1"] { "replica" } else { "replicas" })
    }
}

/// A replica's place in its store, which it gets as `$ICEFIELD_LINEAGE` and `$ICEFIELD_MEMBERSHIP` at each start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Lineage {
    /// The number that all copies of the same history have. It increases whenever the store continues from a single copy.
    pub number: u64,
    /// The replica's role in forming the store.
    pub membership: Membership,
}

impl Lineage {
    /// Returns the lineage of a replica that no cluster keeps track of, as in the files of `icefield compile`.
    pub(crate) fn untracked(index: ReplicaIndex) -> Self {
        Self {
            number: 0,
            membership: if index == ReplicaIndex::MIN { Membership::Initial } else { Membership::Joining },
        }
    }
}

/// The role of a replica in forming a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Membership {
    /// The first replica of a new store. No other may create empty data.
    Initial,
    /// The only replica with data.
    Seed,
    /// A replica that must copy the data from the others. It becomes a member when it is first healthy.
    Joining,
    /// One of several replicas with data.
    Member,
}

impl Membership {
    /// Returns the value of `$ICEFIELD_MEMBERSHIP`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Initial => "initial",
            Self::Seed => "seed",
            Self::Joining => "joining",
            Self::Member => "member",
        }
    }
}

impl Unit {
    /// True if a service with this unit can have `count` replicas.
    pub fn allows_replicas(&self, count: u32) -> bool {
        self.store.as_ref().is_none_or(|store| store.allows(count))
    }
}

impl Spec {
    /// Returns the store that the service `name` declares.
    pub fn store(&self, name: &ServiceName) -> Option<&Store> {
        self.services.get(name)?.unit.store.as_ref()
    }
}
