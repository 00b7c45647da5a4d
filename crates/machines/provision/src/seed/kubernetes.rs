use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The part of a seed that makes its machine a Kubernetes node. The seed's only server is then the API server, and its token is a bootstrap
/// token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct KubernetesSeed {
    /// The hash of the public key of the cluster's CA.
    pub ca_hash: String,
    /// The node's labels.
    pub labels: BTreeMap<String, String>,
    /// The node's taints, as `KEY` or `KEY=VALUE`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<String>,
    /// The bootstrap settings, if the machine is the control plane.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane: Option<ControlPlaneSeed>,
}

/// The settings for bootstrapping a Kubernetes cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlPlaneSeed {
    /// The pod CIDR.
    pub pods: String,
    /// The service CIDR.
    pub services: String,
    /// The CA's certificate, in PEM.
    pub certificate: String,
    /// The CA's key, in PEM.
    pub key: String,
}
