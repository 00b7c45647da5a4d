use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use icefield_spec::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{GenerationNumber, NodeConfig};

/// A numbered and hashed node config for an agent to apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Generation {
    /// The generation number. It increases with every change to the node's config, and agents reject older ones.
    pub number: GenerationNumber,
    /// The config's content hash.
    pub hash: Revision,
    /// The node config of this generation.
    pub config: NodeConfig,
}

impl Generation {
    /// Creates generation `number` of a node from its config.
    pub fn new(number: GenerationNumber, config: NodeConfig) -> Self {
        Self { number, hash: config.hash(), config }
    }

    /// The request header in which an agent lists the units it already has.
    pub const KNOWN_UNITS_HEADER: &str = "icefield-known-units";

    /// Returns the value of [`Self::KNOWN_UNITS_HEADER`] for an agent with this generation: the short revisions of its first 200 units.
    pub fn known_units(&self) -> String {
        self.config.units.keys().take(200).map(Revision::short).collect::<Vec<_>>().join(",")
    }

    /// Removes the units of replicas that `known` names; see [`Self::known_units`].
    pub fn omit_known_units(&mut self, known: &str) {
        let known: BTreeSet<&str> = known.split(',').collect();
        // Only a replica tells the agent that a unit is missing. That of a standby has none.
        for replica in self.config.replicas.values().filter(|replica| known.contains(replica.revision.short().as_str()))
        {
            self.config.units.remove(&replica.revision);
        }
    }

    /// Restores the omitted units from `before`. Returns `None` if the result does not match the hash.
    pub fn restore_omitted_units(mut self, before: &Self) -> Option<Self> {
        let sent = self.config.units.len();
        for planned in self.config.replicas.values() {
            if let Entry::Vacant(missing) = self.config.units.entry(planned.revision) {
                missing.insert(before.config.units.get(&planned.revision)?.clone());
            }
        }
        (self.config.units.len() == sent || self.config.hash() == self.hash).then_some(self)
    }
}
