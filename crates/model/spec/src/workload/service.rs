use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Allow, Autoscale, Dependency, Gateway, MetricsEndpoint, Millis, Name, NamedVolume, Objective, Revision, Rules,
    ServiceName, Unit, Update,
};

/// A program that runs continuously, with a number of replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// The number of replicas. Zero switches the service off. A daemon has no number.
    #[serde(default)]
    pub replicas: u32,
    /// The settings by which the cluster chooses that number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// True if the service runs one replica on every node that its rules admit, instead of a fixed number.
    #[serde(default, skip_serializing_if = "is_false")]
    pub daemon: bool,
    /// The namespace whose quota the service counts towards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The priority, from -1000 to 1000. If there is not enough room for everything, lower priorities give way to higher ones.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: i32,
    /// The program that each replica runs, with its environment and resources.
    pub unit: Unit,
    /// The placement rules for the replicas.
    #[serde(default)]
    pub rules: Rules,
    /// The strategy for rolling out a new revision.
    #[serde(default)]
    pub update: Update,
    /// The services and jobs that must be done before the service starts, and before each of its rollouts proceeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// The name of the data on the nodes' disks. The service that declares it gets this data, whatever it is called itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named_volume: Option<NamedVolume>,
    /// The place where its replicas serve their own metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsEndpoint>,
    /// The time within which its answers are due. The share of those that come in time is a KPI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Millis>,
    /// The service whose clock marks the begin of the measured times, if that is not the service's own. The errors of both clocks
    /// then count against the deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_from: Option<ServiceName>,
    /// Its service level objectives, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub objectives: BTreeMap<Name, Objective>,
    /// Its routes and certificates, if it is a gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Arc<Gateway>>,
    /// The rules for calling it through the mesh.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Allow>,
}

impl Service {
    /// The largest number of replicas of a service. If ten times as many fitted nowhere, a leader would be too busy to lead.
    pub const MAX_REPLICAS: u32 = 100_000;
    /// The priorities that a service or job can have.
    pub const PRIORITIES: RangeInclusive<i32> = -1_000..=1_000;

    /// Creates a service with this number of replicas of `unit` and no rules.
    pub fn new(replicas: u32, unit: Unit) -> Self {
        Self {
            replicas,
            autoscale: None,
            daemon: false,
            namespace: None,
            priority: 0,
            unit,
            rules: Rules::default(),
            update: Update::default(),
            after: Vec::new(),
            named_volume: None,
            metrics: None,
            deadline: None,
            deadline_from: None,
            objectives: BTreeMap::new(),
            gateway: None,
            allow: Vec::new(),
        }
    }

    /// True if the replicas are interchangeable: any may move, or have another one beside it.
    pub fn is_stateless(&self) -> bool {
        !self.daemon && !self.rules.gang && self.unit.is_stateless()
    }

    /// Returns the service's revision: the hash of its unit.
    pub fn revision(&self) -> Revision {
        self.unit.revision()
    }
}

fn is_false(value: &bool) -> bool {
    !*value
}

fn is_zero(value: &i32) -> bool {
    *value == 0
}
