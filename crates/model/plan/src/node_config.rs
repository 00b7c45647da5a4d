use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use icefield_spec::{
    ClusterNetwork, Gateway, GpsReceiver, Health, LogSink, Millis, Name, RebootPolicy, Revision, SecretName,
    SecretVersion, ServiceName, ServiceRef, Size, StorePath, Timestamp, Unit,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ReplicaId;
use crate::{
    Epoch, PlannedBackups, PlannedMesh, PlannedStandby, PlannedVolume, StandbyId, VolumeFetch, VolumeId, VolumeSend,
};

/// The schema version of node configs. An agent rejects a config with any other.
pub const NODE_CONFIG_SCHEMA: u32 = 1;

/// The desired state of one node. Equal configs have equal JSON and therefore equal hashes.
// An agent must not run half of a config, so it rejects unknown fields. Empty fields are left out, so a new field changes no hash, and
// troubles no older agent, until something uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The schema version; see [`NODE_CONFIG_SCHEMA`].
    pub schema: u32,
    /// The cluster's name.
    pub cluster: Name,
    /// The node's name, which is also its host name.
    pub node: Name,
    /// The address that the node's replicas listen on and are reached at: the registered one, else the declared one, else the node's name.
    pub address: String,
    /// The node's platform as a Nix system double, such as `x86_64-linux`.
    pub system: String,
    /// The base that the node is built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<Name>,
    /// The NixOS system that the node must run. Without one, the node keeps its current system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nixos: Option<PlannedSystem>,
    /// The units of the service revisions that run on this node, by revision.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    // Replicas refer to them, so that a hundred replicas need one copy, and a server can omit those that the agent has.
    pub units: BTreeMap<Revision, PlannedUnit>,
    /// The replicas that run on this node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<ReplicaId, PlannedReplica>,
    /// The team of each namespace with a replica on this node: `shop` for `shop` and for its environment `shop-staging`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: BTreeMap<Name, Name>,
    /// The volumes that move away from this node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sends: BTreeMap<VolumeId, VolumeSend>,
    /// The volumes that this node copies from others.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fetches: BTreeMap<VolumeId, VolumeFetch>,
    /// The standby copies that this node keeps, or feeds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standbys: BTreeMap<StandbyId, PlannedStandby>,
    /// The orphaned volumes to delete, unless they have a higher epoch than this by now.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<VolumeId, Epoch>,
    /// The backup tasks of this node, and the access of others to the repositories that it stores.
    #[serde(default, skip_serializing_if = "PlannedBackups::is_empty")]
    pub backups: PlannedBackups,
    /// True while the servers may know less than the node, because they were restored from a backup. The agent then changes no
    /// replica with volumes; see [`Self::keep_stateful_replicas`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// The log sinks that get the output of these replicas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub log_sinks: BTreeMap<ServiceName, LogSink>,
    /// The routes of those replicas that are gateways, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gateways: BTreeMap<ServiceName, PlannedGateway>,
    /// The settings of the cluster network, if the node takes part in it. Its agent then watches its [`crate::NodeNetwork`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ClusterNetwork>,
    /// The part of the mesh that concerns these replicas, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Arc<PlannedMesh>>,
    /// The node's zone, if it has a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's GNSS receiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<GpsReceiver>,
}

/// The hot-reloadable config of a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedGateway {
    /// The routes, with the full names of their services.
    pub gateway: Arc<Gateway>,
    /// The addresses of the nodes that elect the holder of the floating IP, by descending priority. Empty unless this node is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vrrp_peers: Vec<String>,
    /// The routed services that scale to zero, each with its idle timeout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub on_demand: BTreeMap<ServiceName, icefield_spec::Millis>,
    /// The latest version of each existing secret it uses, including the one with ACME certificates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, SecretVersion>,
}

/// A NixOS system that a node must run, and the conditions for switching to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedSystem {
    /// The system's store path: the built `config.system.build.toplevel`.
    pub path: StorePath,
    /// The time at which the node was asked to activate this system, in milliseconds since the Unix epoch. A node that has rolled back from
    /// a system tries it again only if this time is later.
    pub requested_at: Timestamp,
    /// The policy for rebooting into this system.
    #[serde(default, skip_serializing_if = "RebootPolicy::is_default")]
    pub reboot: RebootPolicy,
    /// True if the machine may reboot now, because the replicas that a reboot must not interrupt have left it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// The time that the node must stay healthy with this system before the activation counts as successful.
    pub healthy_for: Millis,
    /// The confirmation timeout, measured from the switch. When it expires, the node rolls back automatically.
    pub confirm: Millis,
    /// A health check of the node itself, in addition to the health of its replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
}

/// A unit and the name of its service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedUnit {
    /// The service's name. If several services with equal units share the revision, this is the first of them by name;
    /// a replica's own service is in its [`ReplicaId`].
    pub service: ServiceName,
    /// The specification of the replicas: program, resources, ports, files.
    pub unit: Arc<Unit>,
}

/// The settings of one replica that differ between replicas of the same unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedReplica {
    /// The replica's service revision: a key of [`NodeConfig::units`].
    pub revision: Revision,
    /// The replica's own address, if its unit has its own network and the node's subnet has one left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// The replica's ports on the node, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<Name, u16>,
    /// The replica's volumes on the node's disk, by their keys in the unit. It does not start while one is absent here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, PlannedVolume>,
    /// The replica's place in its store. A change restarts nothing: the next process gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<icefield_spec::Lineage>,
    /// The versions in use of the unit's live secrets. A change restarts nothing: its files are rendered again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_versions: SecretVersions,
    /// The number of the last requested restart, or 0 if there was none. A process with another number is replaced.
    // A counter, unlike a flag, needs no acknowledgement, and still works for an agent that has missed generations.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restart: u64,
    /// True if its container runs without its program and its checks, for one-off commands. It is never healthy then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Maps the unit's short service references to full names: `db` resolves to `shop/db` in the namespace `shop`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uses: BTreeMap<ServiceRef, ServiceName>,
    /// The CPU and memory set by vertical autoscaling, overriding the unit's. They can change while the replica runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Size>,
}

/// Versions of secrets, by the secrets' names.
pub type SecretVersions = BTreeMap<SecretName, BTreeSet<SecretVersion>>;

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl PlannedReplica {
    /// Returns the IDs of its volumes, by key.
    pub fn volume_ids(&self) -> BTreeMap<Name, VolumeId> {
        self.volumes.iter().map(|(key, volume)| (key.clone(), volume.id)).collect()
    }
}

impl NodeConfig {
    /// Creates the config of an x86-64 node that runs nothing, and is reached by its name.
    pub fn empty(cluster: Name, node: Name) -> Self {
        Self {
            schema: NODE_CONFIG_SCHEMA,
            cluster,
            address: node.to_string(),
            node,
            system: "x86_64-linux".into(),
            base: None,
            nixos: None,
            units: BTreeMap::new(),
            replicas: BTreeMap::new(),
            teams: BTreeMap::new(),
            sends: BTreeMap::new(),
            fetches: BTreeMap::new(),
            standbys: BTreeMap::new(),
            removals: BTreeMap::new(),
            backups: PlannedBackups::default(),
            recovering: false,
            log_sinks: BTreeMap::new(),
            gateways: BTreeMap::new(),
            network: None,
            mesh: None,
            zone: None,
            receiver: None,
        }
    }

    /// Returns the hash of the config's content.
    pub fn hash(&self) -> Revision {
        Revision::of(self)
    }

    /// Returns the unit of `replica`, if the replica is in the config.
    pub fn unit(&self, replica: &ReplicaId) -> Option<&PlannedUnit> {
        self.units.get(&self.replicas.get(replica)?.revision)
    }

    /// Returns the versions of secrets that the node needs. They are all that its agent may fetch.
    pub fn secrets(&self) -> BTreeSet<SecretVersion> {
        let of_units = self.units.values().map(|planned| &planned.unit.secrets);
        let of_sinks = self.log_sinks.values().map(|sink| &sink.secrets);
        let of_gateways = self.gateways.values().map(|planned| &planned.secrets);
        let live = self.replicas.values().flat_map(|replica| replica.secret_versions.values().flatten());
        of_units.chain(of_sinks).chain(of_gateways).flat_map(BTreeMap::values).chain(live).copied().collect()
    }

    /// Returns the replicas that have volumes of any kind.
    pub fn stateful_replicas(&self) -> impl Iterator<Item = (&ReplicaId, &PlannedReplica)> {
        self.replicas.iter().filter(|(id, _)| self.unit(id).is_some_and(|planned| !planned.unit.volumes.is_empty()))
    }

    /// Replaces the replicas with volumes by those of `previous`, the config that the node has followed so far.
    pub fn keep_stateful_replicas(&mut self, previous: Option<&Self>) {
        // Restored servers may assign a volume's replica to a node that has only an old copy, or take it from the one with the newest.
        let offered: BTreeSet<ReplicaId> = self.stateful_replicas().map(|(id, _)| id.clone()).collect();
        self.replicas.retain(|id, _| !offered.contains(id));
        if let Some(previous) = previous {
            self.replicas.extend(previous.stateful_replicas().map(|(id, replica)| (id.clone(), replica.clone())));
            for (revision, unit) in &previous.units {
                self.units.entry(*revision).or_insert_with(|| unit.clone());
            }
        }
        // A unit without replicas would still be downloaded and prepared.
        let used: BTreeSet<Revision> = self.replicas.values().map(|replica| replica.revision).collect();
        self.units.retain(|revision, _| used.contains(revision));
    }
}
