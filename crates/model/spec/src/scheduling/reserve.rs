use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Amount, Bytes, Cpu};

/// Node capacity that is held back from scheduling.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Reserve {
    /// CPU time to keep free.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu: Cpu,
    /// Memory to keep free.
    #[serde(skip_serializing_if = "is_default")]
    pub memory: Bytes,
    /// Other resources to keep free.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Amount>,
}

impl Reserve {
    /// True if nothing is kept free.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
