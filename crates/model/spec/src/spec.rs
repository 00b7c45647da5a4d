use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    BackupPolicy, Base, ClusterNetwork, FleetNode, Ingress, Job, LogSink, Machine, Mesh, Millis, Name, Node, Objective,
    Policy, Pool, Problem, Problems, PushPolicy, Quota, Revision, SecretName, Service, ServiceName, StackName,
    StorePath, Telemetry,
};

/// The version of the spec's format that this code reads and writes.
pub const SCHEMA_VERSION: u32 = 1;

/// The complete desired state of a cluster.
// Its revision is the hash of its JSON. So maps are sorted, and defaults are left out: a release that adds a field changes no revision, and
// starts no rollout. Unknown fields are rejected, since a server that dropped one would report success for what it did not do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    /// The version of the spec's format; see [`SCHEMA_VERSION`].
    pub schema: u32,
    /// The cluster's name.
    pub cluster: Name,
    /// The time a node may miss heartbeats before it is marked lost. Defaults to the minimum lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Millis>,
    /// The backup policy of the control plane. Its target is also the default target of volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Box<BackupPolicy>>,
    /// Bases by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bases: BTreeMap<Name, Base>,
    /// Nodes declared by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<Name, Node>,
    /// Pools by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<Name, Pool>,
    /// Namespaces by name, with their quotas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<Name, Quota>,
    /// The settings that apply to the placement of all services.
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: Policy,
    /// Services by name, which begins with their namespace if they have one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<ServiceName, Service>,
    /// Jobs by name, like services. Services and jobs cannot share a name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<ServiceName, Job>,
    /// Log sinks by name, which begins with their namespace if they have one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub log_sinks: BTreeMap<ServiceName, LogSink>,
    /// The rules for pushes, if they are not the default ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub push: Option<Box<PushPolicy>>,
    /// The settings for metrics, traces and alerts, if they are not the default ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub telemetry: Option<Box<Telemetry>>,
    /// The settings of the cluster network, if they are not the default ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ClusterNetwork>,
    /// The settings of the mesh, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Box<Mesh>>,
    /// The stack that owns each service, job and log sink outside the fleet's stack. Set by the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_by: BTreeMap<ServiceName, StackName>,
    /// The fleet's SLOs for services in the stacks of teams, by service and name. These services need not exist.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stack_objectives: BTreeMap<ServiceName, BTreeMap<Name, Objective>>,
    /// The effective routes of the gateways. Set by the cluster.
    #[serde(default, skip_serializing_if = "Ingress::is_empty")]
    pub ingress: Ingress,
}

impl Spec {
    /// Returns true if the replicas of a service cannot leave a node that reboots: they have volumes there, or it is the only one.
    pub fn is_interrupted_by_reboots(&self, name: &ServiceName) -> bool {
        self.services.get(name).is_some_and(|service| service.unit.is_pinned() || self.node_count() == 1)
    }

    /// Returns the units of all services and jobs, with their names.
    pub fn units(&self) -> impl Iterator<Item = (&ServiceName, &crate::Unit)> {
        let services = self.services.iter().map(|(name, service)| (name, &service.unit));
        services.chain(self.jobs.iter().map(|(name, job)| (name, &job.unit)))
    }

    /// Returns the packages of all services and jobs.
    pub fn packages(&self) -> BTreeSet<&StorePath> {
        self.package_uses().map(|(_, path)| path).collect()
    }

    /// Returns the packages, each with the service or job that uses it.
    pub fn package_uses(&self) -> impl Iterator<Item = (&ServiceName, &StorePath)> {
        self.units().flat_map(|(name, unit)| unit.run.stored_packages().map(move |path| (name, path)))
    }

    /// Returns the secrets that the cluster is to generate: the service or job that asks, its namespace, and the secret's name.
    pub fn generated_secrets(&self) -> impl Iterator<Item = (&ServiceName, Option<&Name>, &SecretName)> {
        let services = self.services.iter().map(|(user, own)| (user, &own.namespace, &own.generated_secrets));
        let jobs = self.jobs.iter().map(|(user, own)| (user, &own.namespace, &own.generated_secrets));
        services
            .chain(jobs)
            .flat_map(|(user, namespace, names)| names.iter().map(move |name| (user, namespace.as_ref(), name)))
    }

    /// The shortest lease that can be declared. It leaves an agent time to try another server.
    pub const MIN_LEASE: Millis = Millis::new(2_000);
    /// The longest lease that can be declared. A singleton on a failed node is down for at least that long.
    pub const MAX_LEASE: Millis = Millis::new(60_000);
    /// The maximum number of nodes in a spec. One line can declare a pool of any size, and servers need memory for each node.
    pub const MAX_NODES: u64 = 200_000;
    /// The maximum number of bases, pools, namespaces, services, jobs and log sinks together.
    pub const MAX_DECLARATIONS: usize = 200_000;

    /// Returns the maximum number of replicas over all services: 200,000, or 25 for each node of a large fleet, up to two million. Servers
    /// need memory for each replica, whether it fits on a node or not.
    pub fn max_replicas(&self) -> u64 {
        self.node_count().saturating_mul(25).clamp(200_000, 2_000_000)
    }

    /// Creates a spec that declares nothing.
    pub fn empty(cluster: Name) -> Self {
        Self {
            schema: SCHEMA_VERSION,
            cluster,
            lease: None,
            backup: None,
            bases: BTreeMap::new(),
            nodes: BTreeMap::new(),
            pools: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            policy: Policy::default(),
            services: BTreeMap::new(),
            jobs: BTreeMap::new(),
            log_sinks: BTreeMap::new(),
            push: None,
            telemetry: None,
            network: None,
            mesh: None,
            declared_by: BTreeMap::new(),
            stack_objectives: BTreeMap::new(),
            ingress: Ingress::default(),
        }
    }

    /// Returns the rules for pushes.
    pub fn push_policy(&self) -> PushPolicy {
        self.push.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the settings for metrics, traces and alerts.
    pub fn telemetry(&self) -> Telemetry {
        self.telemetry.as_deref().cloned().unwrap_or_default()
    }

    /// Iterates over every node of the fleet: first the nodes declared by name, in order, then each pool's nodes by number.
    ///
    /// Nodes whose names would not be valid (because the pool's name is too long) are omitted. [`Spec::validate`] reports them.
    pub fn fleet(&self) -> impl Iterator<Item = FleetNode<'_>> {
        let named = self.nodes.iter().map(|(name, node)| FleetNode {
            name: name.clone(),
            address: node.address.as_deref(),
            pool: None,
            machine: &node.machine,
        });
        let pooled = self.pools.iter().flat_map(|(pool_name, pool)| {
            (1..=pool.count).filter_map(move |number| {
                let name = Name::new(&format!("{pool_name}-{number}")).ok()?;
                Some(FleetNode { name, address: None, pool: Some(pool_name), machine: &pool.machine })
            })
        });
        named.chain(pooled)
    }

    /// Returns the node called `name`, whether it is declared by name or belongs to a pool.
    pub fn fleet_node(&self, name: &str) -> Option<FleetNode<'_>> {
        if let Some((name, node)) = self.nodes.get_key_value(name) {
            let address = node.address.as_deref();
            return Some(FleetNode { name: name.clone(), address, pool: None, machine: &node.machine });
        }
        // A pool's nodes are not stored, so the name is parsed. The pool's own name may contain hyphens.
        let (pool_name, number) = name.rsplit_once('-')?;
        let (pool_name, pool) = self.pools.get_key_value(pool_name)?;
        let parsed: u32 = number.parse().ok()?;
        // "workers-01" is not a name of "workers-1".
        if parsed == 0 || parsed > pool.count || parsed.to_string() != number {
            return None;
        }
        let name = Name::new(name).ok()?;
        Some(FleetNode { name, address: None, pool: Some(pool_name), machine: &pool.machine })
    }

    /// Returns the number of nodes that the spec declares.
    pub fn node_count(&self) -> u64 {
        self.nodes.len() as u64 + self.pools.values().map(|pool| u64::from(pool.count)).sum::<u64>()
    }

    /// Returns the number of replicas that the spec declares. A daemon counts once for every node, although its rules may exclude some.
    pub fn replica_count(&self) -> u64 {
        let nodes = self.node_count();
        let replicas = |service: &Service| if service.daemon { nodes } else { service.replicas.into() };
        self.services.values().map(replicas).fold(0, u64::saturating_add)
    }

    /// Iterates over all declared machines, with their paths and counts. A pool's machine is listed once, with the pool's size.
    pub(crate) fn machines_with_paths(&self) -> impl Iterator<Item = (String, u64, &Machine)> {
        let named = self.nodes.iter().map(|(name, node)| (format!("nodes.{name}"), 1, &node.machine));
        let pooled = self.pools.iter().map(|(name, pool)| (format!("pools.{name}"), pool.count.into(), &pool.machine));
        named.chain(pooled)
    }

    /// Returns the canonical JSON: struct fields in their declared order, maps sorted by key, quantities in their exact text, no
    /// whitespace. Equal specs give equal bytes.
    pub fn canonical_json(&self) -> String {
        serde_json::to_string(self).expect("a spec can be written as JSON")
    }

    /// Returns the revision of the whole spec: the hash of its canonical JSON, without the numbers of replicas that the cluster chooses.
    pub fn revision(&self) -> Revision {
        // Otherwise each step of the autoscaler would look like an edit, and outdate the user's plan. Most specs can skip the copy.
        if !self.services.values().any(crate::Service::is_autoscaled) {
            return Revision::of(self);
        }
        let mut declared = self.clone();
        declared.reset_autoscaled();
        Revision::of(&declared)
    }

    /// Reads a spec from JSON and validates it.
    ///
    /// # Errors
    /// Returns one problem with line and column if the text is not a spec, otherwise everything that [`Spec::validate`] finds.
    pub fn from_json(text: &str) -> Result<Self, Problems> {
        let mut spec: Self = serde_json::from_str(text).map_err(|error| Problem::new("", error.to_string()))?;
        spec.qualify_names().map_err(|error| Problem::new("", error.to_string()))?;
        let problems = spec.validate();
        if problems.is_empty() { Ok(spec) } else { Err(problems) }
    }
}

/// Returns the JSON Schema of a [`Spec`], for editors and other programs.
pub fn json_schema() -> serde_json::Value {
    schemars::schema_for!(Spec).to_value()
}

fn is_default(policy: &Policy) -> bool {
    *policy == Policy::default()
}
