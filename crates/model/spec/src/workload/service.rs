use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Allow, Autoscale, BackupPolicy, Dependency, Gateway, MetricsEndpoint, Millis, Name, NamedVolume, Objective,
    Revision, Route, Rules, SecretName, ServiceDns, ServiceName, StandbyPolicy, Unit, Update,
};

/// A long-running, replicated workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// The replica count, which may be zero. Does not apply to daemons.
    #[serde(default)]
    pub replicas: u32,
    /// Horizontal autoscaling settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// True if the service runs one replica on every node that its rules admit, instead of a fixed number.
    #[serde(default, skip_serializing_if = "is_false")]
    pub daemon: bool,
    /// The namespace whose quota the service counts towards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The priority, from -1000 to 1000. When capacity is short, higher priorities preempt lower ones.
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
    /// The secrets of its unit that get a random value at an apply, unless they have one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub generated_secrets: BTreeSet<SecretName>,
    /// The backup policies, by the key of their volume; `null` turns its backups off.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<Name, Option<BackupPolicy>>,
    /// True if the volumes that are not in `backups` get no backups, even if the cluster has a target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_backups: bool,
    /// The standby copy of each replica's local volumes. The unit must be a singleton.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyPolicy>,
    /// A stable name for the local volumes. Whichever service declares it gets the data, so services can be renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named_volume: Option<NamedVolume>,
    /// The replicas' metrics endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsEndpoint>,
    /// The response deadline. The fraction of requests that meet it is an SLI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Millis>,
    /// The service whose timestamps latency is measured from, if not this one. The error bounds of both clocks then count against the
    /// deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_from: Option<ServiceName>,
    /// Its service level objectives, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub objectives: BTreeMap<Name, Objective>,
    /// Its routes and certificates, if it is a gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Arc<Gateway>>,
    /// Its routes on the shared gateway. If they are absent in all services of a team's stack, its main service gets one for `/*`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Vec<Route>>,
    /// Its aliases, and the behaviour of its virtual address.
    #[serde(default, skip_serializing_if = "ServiceDns::is_default")]
    pub dns: ServiceDns,
    /// The authorization rules for calls to this service, in the cluster network and in the mesh.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Allow>,
}

impl Service {
    /// The maximum number of replicas per service. Ten times as many unplaceable replicas would overload the leader.
    pub const MAX_REPLICAS: u32 = 100_000;
    /// The priorities that a service or job can have.
    pub const PRIORITY_RANGE: RangeInclusive<i32> = -1_000..=1_000;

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
            generated_secrets: BTreeSet::new(),
            backups: BTreeMap::new(),
            skips_backups: false,
            standby: None,
            named_volume: None,
            metrics: None,
            deadline: None,
            deadline_from: None,
            objectives: BTreeMap::new(),
            gateway: None,
            routes: None,
            dns: ServiceDns::default(),
            allow: Vec::new(),
        }
    }

    /// True if the replicas are interchangeable, so they can be rescheduled or surged freely.
    pub fn is_stateless(&self) -> bool {
        !self.daemon && !self.rules.gang && self.unit.is_stateless()
    }

    /// Returns the secrets that its routes name, or those of its gateway.
    pub fn ingress_secrets(&self) -> BTreeSet<SecretName> {
        let of_gateway = self.gateway.iter().flat_map(|gateway| gateway.secret_names());
        let of_dns = self.gateway.iter().flat_map(|gateway| gateway.dns_secrets());
        self.routes.iter().flatten().filter_map(Route::secret).chain(of_dns).cloned().chain(of_gateway).collect()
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
