use std::collections::BTreeMap;

use icefield_spec::{Name, Spec};
use icefield_tsn::{Network, Rejection, Schedule};
use serde::{Deserialize, Serialize};

use crate::{Address, CloudMachine, KubernetesPool, KubernetesRole, Wsl};

/// The arguments of a resource or a provider. Their strings may hold [references](crate::Reference).
pub type Settings = serde_json::Map<String, serde_json::Value>;

/// The infrastructure that a config file declares alongside its spec.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Infrastructure {
    /// Resources and data sources of Terraform.
    pub resources: Vec<Resource>,
    /// The settings of Terraform's providers.
    pub providers: Vec<Provider>,
    /// The Terraform state backend; `None` for local state.
    pub backend: Option<Backend>,
    /// The outputs that are stored as cluster secrets.
    pub outputs: Vec<Output>,
    /// The pools that Terraform provisions.
    pub pools: BTreeMap<Name, CloudPool>,
    /// The pools of Kubernetes nodes, which are not part of the spec.
    pub kubernetes: BTreeMap<Name, KubernetesPool>,
    /// The nodes and pools that are Windows machines.
    pub windows: BTreeMap<Name, Wsl>,
    /// The switches, links and flows of the time-sensitive network.
    pub network: Network,
}

impl Infrastructure {
    /// Returns true if there is anything for Terraform to do.
    pub fn uses_terraform(&self) -> bool {
        !(self.resources.is_empty() && self.pools.is_empty() && self.outputs.is_empty())
    }

    /// Returns the schedule of the flows between the nodes of `spec` and the devices.
    ///
    /// # Errors
    /// The network has an error, or its flows do not fit.
    pub fn schedule(&self, spec: &Spec) -> Result<Schedule, Rejection> {
        self.network.schedule(|name| spec.fleet_node(name.as_str()).is_some())
    }

    /// Returns the role of a pool's machines.
    pub fn role(&self, pool: &Name) -> Role {
        match self.kubernetes.get(pool).map(|pool| &pool.role) {
            None => Role::Node,
            Some(KubernetesRole::Worker { .. }) => Role::Worker,
            Some(KubernetesRole::ControlPlane(_)) => Role::ControlPlane,
        }
    }
}

/// The role of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The control plane of a Kubernetes cluster.
    ControlPlane,
    /// An Icefield node.
    Node,
    /// A worker of a Kubernetes cluster.
    Worker,
}

impl Role {
    pub(crate) const ALL: [Self; 3] = [Self::ControlPlane, Self::Node, Self::Worker];

    /// Returns the resource name prefix. It records the role in the Terraform state, so that a machine can be drained after its pool is
    /// removed from the config.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::ControlPlane => "control",
            Self::Node => "pool",
            Self::Worker => "worker",
        }
    }
}

/// A resource or a data source.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Resource {
    /// The resource's Terraform address: type and name.
    pub address: Address,
    /// The arguments of the Terraform block.
    pub settings: Settings,
}

/// One configuration of a provider.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Provider {
    /// The provider's local name, which prefixes its resource types.
    pub name: String,
    /// The provider's registry address, such as `hetznercloud/hcloud`.
    pub source: Option<String>,
    /// The version constraint.
    pub version: Option<String>,
    /// The arguments of the Terraform block.
    pub settings: Settings,
}

/// A Terraform state backend.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    /// The backend's type, such as `s3`.
    pub kind: String,
    /// Its arguments. [`Backend::STATE`] in them stands for the name of a state.
    pub settings: Settings,
}

impl Backend {
    /// The placeholder for the name of a state.
    pub const STATE: &str = "{state}";
}

/// A Terraform output, which services receive as a secret after an apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The secret's name.
    pub name: Name,
    /// The secret's namespace.
    pub namespace: Option<Name>,
    /// The value, which may contain references.
    pub value: String,
}

impl Output {
    /// Returns the key under which Terraform reports this output.
    pub fn key(&self) -> String {
        icefield_spec::ServiceName::new(self.namespace.as_ref(), &self.name).to_string()
    }
}

/// A pool that Terraform provisions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CloudPool {
    /// The number of machines.
    pub count: u32,
    /// The machine template.
    pub machine: CloudMachine,
}
