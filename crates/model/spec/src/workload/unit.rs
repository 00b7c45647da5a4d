use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Amount, Autosize, Bytes, ConfigFile, Cpu, FixedPorts, Health, MemoryLimit, Millis, Name, NixosContainer, Port,
    Privilege, ProcessSettings, Protocols, RestartPolicy, Revision, Run, SecretName, SecretVariable, SecretVersion,
    ServiceRef, Stop, Store, SystemUser, Volume,
};

/// The definition of a service's replicas, regardless of the node that they run on.
///
/// A service's revision is the hash of its unit alone. Settings that only steer the service (the number of replicas,
/// placement, updates) are not part of the unit, so changing them restarts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Unit {
    /// The program to run.
    pub run: Run,
    /// The operating system user that the program runs as. The node's operator must allow it. By default each service
    /// has a user of its own on each node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<SystemUser>,
    /// The execution environment: groups, rlimits and file system isolation.
    #[serde(default, skip_serializing_if = "ProcessSettings::is_default")]
    pub process: ProcessSettings,
    /// The CPU request of each replica.
    pub cpu: Cpu,
    /// The memory reserved for each replica. By default it is also its limit.
    pub memory: Bytes,
    /// The memory limit of each replica, if it differs from the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<MemoryLimit>,
    /// Vertical autoscaling settings for CPU and memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autosize: Option<Autosize>,
    /// Extended resources requested by each replica.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Amount>,
    /// Persistent volumes by name. A local volume pins the replica to the node it was first placed on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, Volume>,
    /// The ports that each replica listens on, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<Name, Port>,
    /// The ports that anybody may connect to. On a node with a public address, the others are open to nodes only.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub public: BTreeSet<Name>,
    /// Environment variables. Their values may refer to the replica's variables as `$NAME`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Environment variables whose values contain secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, SecretVariable>,
    /// True if the container also gets each secret of its namespace that is named like a variable, unless the unit sets that variable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub env_secrets: bool,
    /// Configuration files for each replica. Their paths are relative to a directory of the replica, or absolute within its container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, ConfigFile>,
    /// The version of each secret that the unit uses. The cluster sets it when it applies a spec, so that a new
    /// version makes a new revision. Values in a submitted spec are ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, SecretVersion>,
    /// Services whose endpoints each replica is given, in files that are updated with every change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uses: Vec<ServiceRef>,
    /// The fixed ports of the services in `uses`. The cluster sets it when it applies a spec. Values in a
    /// submitted spec are ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub used_ports: FixedPorts,
    /// The readiness check: a replica that fails it gets no traffic, and is not restarted. Without one, a replica is healthy as long
    /// as its process runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The check of a port that has a route. It is the readiness check, or must pass beside that until the replica is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_check: Option<Health>,
    /// The liveness check: a replica that fails it is restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness: Option<Health>,
    /// The check that selects the healthy replicas that get traffic. Those that fail it are standbys, and stay healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<Health>,
    /// The limits of a service whose replicas hold copies of the same data in their local volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<Store>,
    /// True if each replica may run at most once at any time, whatever fails. A node that cannot renew its lease kills
    /// the replica before any other node starts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub singleton: bool,
    /// The restart policy for replicas that exit or fail their liveness check.
    #[serde(default, skip_serializing_if = "RestartPolicy::is_default")]
    pub restart: RestartPolicy,
    /// The drain period between removal from service discovery and the stop signal, so that clients notice the removal. Only applies to
    /// replicas with ports.
    #[serde(default = "Unit::default_drain", skip_serializing_if = "is_default_drain")]
    pub drain: Millis,
    /// True if the program runs to completion and is never restarted. Icefield sets it for attempts of jobs; services
    /// cannot use it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// The stop signal. By default, all processes get SIGTERM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
    /// The termination grace period between the stop signal and SIGKILL.
    #[serde(default = "Unit::default_stop_grace")]
    pub stop_grace: Millis,
}

impl Unit {
    /// Returns the default of [`Self::stop_grace`]: ten seconds.
    pub const fn default_stop_grace() -> Millis {
        Millis::new(10_000)
    }

    /// Returns the default of [`Self::drain`]: two seconds, to cover the one-second DNS TTL and propagation delay.
    pub const fn default_drain() -> Millis {
        Millis::new(2_000)
    }

    /// Creates a unit with this program and these resources, and defaults for everything else.
    pub fn new(run: Run, cpu: Cpu, memory: Bytes) -> Self {
        Self {
            run,
            user: None,
            process: ProcessSettings::default(),
            cpu,
            memory,
            memory_limit: None,
            autosize: None,
            resources: BTreeMap::new(),
            volumes: BTreeMap::new(),
            ports: BTreeMap::new(),
            public: BTreeSet::new(),
            env: BTreeMap::new(),
            secret_env: BTreeMap::new(),
            env_secrets: false,
            files: BTreeMap::new(),
            secrets: BTreeMap::new(),
            uses: Vec::new(),
            used_ports: BTreeMap::new(),
            health: None,
            route_check: None,
            liveness: None,
            active: None,
            store: None,
            singleton: false,
            restart: RestartPolicy::default(),
            drain: Self::default_drain(),
            once: false,
            stop: None,
            stop_grace: Self::default_stop_grace(),
        }
    }

    /// True if a replica may run at most once at any time, either because the unit says so or because it has a volume
    /// that only one replica may use.
    pub fn is_singleton(&self) -> bool {
        self.singleton || self.volumes.values().any(|volume| volume.source.is_exclusive())
    }

    /// True if a replica has no volumes and is no singleton.
    pub fn is_stateless(&self) -> bool {
        self.volumes.is_empty() && !self.singleton
    }

    /// True if a local volume pins each replica to its node.
    pub fn is_pinned(&self) -> bool {
        self.local_volumes().next().is_some()
    }

    /// Returns the readiness check that applies: the declared one, or else that of the image, the driver or the route.
    pub fn readiness(&self) -> Option<&Health> {
        let of_driver = matches!(self.run, Run::Nixos(_)).then(NixosContainer::unit_check);
        self.health.as_ref().or_else(|| self.image_health()).or(of_driver).or(self.route_check.as_ref())
    }

    /// Returns the image's `HEALTHCHECK`, unless it is turned off or this is the attempt of a job.
    fn image_health(&self) -> Option<&Health> {
        match &self.run {
            Run::Container(container) if !container.ignore_healthcheck && !self.once => {
                container.stored.as_ref()?.health.as_ref()
            }
            _ => None,
        }
    }

    /// Returns the longest time that the checks give a replica to start.
    pub fn startup_grace(&self) -> Millis {
        let readiness = self.health.as_ref().or_else(|| self.image_health());
        let graces = readiness.into_iter().chain(&self.liveness).map(|check| check.grace);
        graces.max().unwrap_or(Health::default_grace())
    }

    /// Returns the keys of the volumes that are on the node's own disk.
    pub fn local_volumes(&self) -> impl Iterator<Item = &Name> {
        self.volumes.iter().filter(|(_, volume)| volume.source.is_host()).map(|(key, _)| key)
    }

    /// Returns the keys of the local volumes that are not shared.
    pub fn own_volumes(&self) -> impl Iterator<Item = &Name> {
        self.local_volumes().filter(|key| self.volumes[*key].shared.is_none())
    }

    /// Returns the names of the shared local volumes.
    pub fn shared_volumes(&self) -> impl Iterator<Item = &Name> {
        self.volumes.values().filter_map(|volume| volume.shared.as_ref())
    }

    /// Returns the path of each volume, by key, if each is a subdirectory of `directory` that is named by its key.
    pub fn volume_paths(&self, directory: &str) -> BTreeMap<Name, String> {
        self.volumes.keys().map(|key| (key.clone(), format!("{directory}/{key}"))).collect()
    }

    /// Returns the names of the ports that are for UDP only.
    pub fn udp_ports(&self) -> impl Iterator<Item = &Name> {
        self.ports.iter().filter(|(_, port)| matches!(port, Port::Udp(_))).map(|(name, _)| name)
    }

    /// Returns the protocols of the ports that are not for both TCP and UDP.
    pub fn port_protocols(&self) -> BTreeMap<Name, Protocols> {
        let protocols = self.ports.iter().map(|(name, port)| (name.clone(), port.claim(0).protocols));
        protocols.filter(|(_, protocols)| *protocols != Protocols::Both).collect()
    }

    /// Returns the names of the secrets that the unit requires.
    pub fn secret_names(&self) -> BTreeSet<SecretName> {
        self.pinned_secrets().into_iter().chain(self.live_secrets().cloned()).collect()
    }

    /// Returns the secrets whose versions reach running replicas; see [`ConfigFile::live_secrets`]. A name may repeat.
    pub fn live_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.files.values().flat_map(ConfigFile::live_secrets)
    }

    /// Returns the required secrets whose versions are part of the revision, in [`Self::secrets`].
    pub fn pinned_secrets(&self) -> BTreeSet<SecretName> {
        let of_files = self.files.values().flat_map(ConfigFile::pinned_secrets);
        let required = self.secret_variables().filter(|(.., is_required)| *is_required);
        required.map(|(_, secret, _)| secret.clone()).chain(of_files).collect()
    }

    /// Returns the services whose endpoints the replicas are given, in files of their own or in templates.
    pub fn peers(&self) -> BTreeSet<ServiceRef> {
        self.uses.iter().cloned().chain(self.files.values().flat_map(ConfigFile::peers)).collect()
    }

    /// Returns what the unit asks for and the node's operator must allow: its user, groups, capabilities and bridge. Root can have
    /// all groups and capabilities anyway.
    pub fn privileges(&self) -> Vec<Privilege> {
        let user = self.user.iter().cloned().map(Privilege::User);
        if self.user.as_ref().is_some_and(SystemUser::is_root) {
            return user.collect();
        }
        let bridge = self.run.bridge().cloned().map(Privilege::Bridge);
        user.chain(self.process.privileges()).chain(bridge).collect()
    }

    /// Returns the revision of a service with this unit.
    pub fn revision(&self) -> Revision {
        Revision::of(self)
    }
}

fn is_default_drain(drain: &Millis) -> bool {
    *drain == Unit::default_drain()
}
