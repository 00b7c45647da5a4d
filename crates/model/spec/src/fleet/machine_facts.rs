use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::validate::is_label;

/// The properties that a machine of a pool reports about itself when it joins. They become labels of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub struct MachineFacts {
    /// The number of its CPUs.
    pub cores: u32,
    /// The size of its memory, in MiB.
    pub memory_mib: u32,
    /// The size of the file system with the agent's directory, in GiB.
    pub disk_gib: u32,
    /// Its availability zone, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl MachineFacts {
    /// The only labels that a machine can give itself.
    pub const LABELS: [&str; 4] = ["cores", "memory-mib", "disk-gib", "zone"];

    /// Returns true if `zone` can be the value of a label.
    pub fn is_zone(zone: &str) -> bool {
        is_label(zone)
    }

    /// Returns the facts as labels.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let numbers = [self.cores, self.memory_mib, self.disk_gib].map(|number| number.to_string());
        Self::LABELS.map(str::to_owned).into_iter().zip(numbers.into_iter().chain(self.zone.clone())).collect()
    }
}
