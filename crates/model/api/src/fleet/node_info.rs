use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{ClusterVersion, Driver, Line};

/// The software and the architecture of a node, as its agent reports them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeInfo {
    /// The agent's version of Icefield.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub version: Line,
    /// The newest cluster version whose node configs the agent can read.
    pub supports: ClusterVersion,
    /// The Nix system type that the agent runs on, such as `aarch64-linux`.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub system: Line,
    /// The programs that the agent can use, each with its version if that is known: `podman 5.4.2`.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { NodeInfo::MAX_ENTRIES }>"
    )]
    pub tools: Vec<Line>,
    /// True if its volumes are on btrfs, whose snapshots pause a replica only for a moment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_snapshots: bool,
    /// The result of a tiny workload for each sandbox driver; empty if the agent tries none, as under `icefield dev`.
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "bounded::map::<_, _, _, { NodeInfo::MAX_ENTRIES }>"
    )]
    pub driver_checks: BTreeMap<Driver, DriverCheck>,
}

/// The state of a sandbox driver's self-test. Only a driver that has passed gets new replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DriverCheck {
    /// The agent has not tried it yet.
    Pending,
    /// The workload ran.
    Passed,
    /// The workload did not run, for this reason.
    Failed(Line),
}

impl NodeInfo {
    /// The maximum number of tools, and of driver checks.
    pub const MAX_ENTRIES: usize = 16;
    /// The file in an agent's data directory with this information, once its drivers were tried. Deleting it makes the agent try them again.
    pub const FILE_NAME: &str = "node-info.json";

    /// True if nothing is known.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the drivers whose self-test has failed, each with the cause.
    pub fn failed_drivers(&self) -> impl Iterator<Item = (&Driver, &Line)> {
        self.driver_checks.iter().filter_map(|(driver, check)| match check {
            DriverCheck::Failed(cause) => Some((driver, cause)),
            DriverCheck::Pending | DriverCheck::Passed => None,
        })
    }
}
