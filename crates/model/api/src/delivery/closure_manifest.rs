use std::collections::BTreeMap;

use icefield_spec::{BootSettings, StorePath};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The contents of a closure in the cluster's cache. The archive (NAR) of each path is a package, named by its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClosureManifest {
    /// The root store path, which specs reference.
    pub root: StorePath,
    /// The root and its transitive dependencies.
    pub paths: BTreeMap<StorePath, ManifestPath>,
    /// The boot settings, if the closure is a node's NixOS system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<BootSettings>,
}

/// A store path of a closure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ManifestPath {
    /// The SHA-256 of its NAR, as Nix prints it.
    pub nar_hash: String,
    /// The size of its NAR, in bytes.
    pub nar_size: u64,
    /// The store paths that this path references.
    pub references: Vec<StorePath>,
}

/// The response to the publication of a closure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClosureProgress {
    /// The schema version of the response.
    pub schema: u32,
    /// The paths to upload before retrying the request. If empty, the closure is published.
    pub missing: Vec<StorePath>,
}
