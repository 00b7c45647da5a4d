use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_nix::Nix;
use icefield_plan::{NodeConfig, PlannedReplica, ReplicaId};
use icefield_runtime::data::{DataDir, is_under_pressure};
use icefield_spec::{SecretVersion, ServiceName, StorePath, Unit};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::AgentLoop;
use super::preparations::Preparations;
use super::server_link::set;
use crate::closures::{Closures, planned_closures};
use crate::discovery::{EndpointFiles, used_services};
use crate::mesh::MeshTargets;
use crate::secrets::SecretStore;

/// The interval between disk pressure checks while some closures are retained only by past generations.
const GC_INTERVAL: Duration = Duration::from_secs(60);

/// The prerequisites for starting replicas: secrets, closures, unpacked images and service endpoints.
pub(super) struct Requirements {
    pub(super) secrets: SecretStore,
    pub(super) closures: Closures,
    pub(super) endpoints: EndpointFiles,
    pub(super) preparations: Preparations,
    /// The replicas that wait for a download, or for their image to be unpacked.
    pub(super) preparing: Vec<ReplicaId>,
    /// The time of the next check for disk pressure.
    pub(super) next_gc: Option<Moment>,
    dirs: DataDir,
    /// The versions of secrets that are missing.
    pub(super) missing_secrets: watch::Sender<BTreeSet<SecretVersion>>,
    pub(super) missing_closures: watch::Sender<BTreeSet<StorePath>>,
}

impl Requirements {
    pub(super) fn new(dirs: &DataDir) -> Self {
        Self {
            secrets: SecretStore::default(),
            closures: Closures::new(dirs.closures(), dirs.packages()),
            endpoints: EndpointFiles::new(dirs.clone()),
            preparations: Preparations::default(),
            preparing: Vec::new(),
            next_gc: None,
            dirs: dirs.clone(),
            missing_secrets: watch::Sender::default(),
            missing_closures: watch::Sender::default(),
        }
    }

    /// Returns true if the disk is under pressure, or if a release did not fit.
    fn has_disk_pressure(&self) -> bool {
        let is_low = is_under_pressure(self.dirs.root());
        // Nix and Podman report their errors as text.
        let mut errors = self.closures.errors().chain(self.preparations.errors());
        is_low || errors.any(|error| error.to_lowercase().contains("no space left on device"))
    }

    /// Creates endpoint files for the services that `node_config` uses, and deletes stale ones.
    pub(super) fn use_endpoints(&mut self, node_config: &NodeConfig, mesh: Arc<MeshTargets>) {
        self.endpoints.sync_files(used_services(&self.dirs, node_config), mesh);
    }

    /// Requests the secrets and closures that `node_config` lacks. Returns the replicas that cannot start yet, each with what it waits for.
    fn request_missing(&mut self, node_config: &NodeConfig) -> BTreeMap<ReplicaId, String> {
        set(&self.missing_secrets, self.secrets.retain_planned(node_config));
        set(&self.missing_closures, self.closures.missing(&planned_closures(node_config)));
        let mut waiting = BTreeMap::new();
        self.preparing.clear();
        for (id, replica) in &node_config.replicas {
            let Some(planned) = node_config.unit(id) else { continue };
            if self.closures.is_fetching(&planned.unit, &node_config.system)
                || self.preparations.is_running(&replica.revision)
            {
                self.preparing.push(id.clone());
            }
            let reason = self.blocked_reason(id, replica, &planned.unit, &node_config.system);
            let reason = reason.or_else(|| self.gateway_wait_reason(id, node_config));
            if let Some(reason) = reason.or_else(|| self.preparations.blocked_reason(&replica.revision)) {
                waiting.insert(id.clone(), reason);
            }
        }
        waiting
    }

    /// Returns what a gateway's routes are waiting for. A running replica keeps its old routes until then, so that none lacks an upstream.
    fn gateway_wait_reason(&self, id: &ReplicaId, node_config: &NodeConfig) -> Option<String> {
        let planned = node_config.gateways.get(&id.service)?;
        if let Err(error) = self.secrets.values_for_gateway(planned) {
            return Some(error.to_string());
        }
        let is_known =
            |used: &ServiceName| self.endpoints.is_known(&self.dirs.endpoints_of(&id.service, &used.clone().into()));
        let service = planned.gateway.services().into_iter().find(|service| !is_known(service))?;
        Some(format!("waiting for the endpoints of {service} from a server"))
    }

    /// Returns what a replica of `unit` waits for, if it cannot start yet.
    fn blocked_reason(&self, id: &ReplicaId, replica: &PlannedReplica, unit: &Unit, system: &str) -> Option<String> {
        if let Some(reason) = self.closures.blocked_reason(unit, system) {
            return Some(reason);
        }
        if unit.files.is_empty() && unit.secrets.is_empty() && unit.secret_variables().next().is_none() {
            return None;
        }
        if let Err(error) = self.secrets.values_for(unit).and(self.secrets.live_values(unit, &replica.secret_versions))
        {
            return Some(error.to_string());
        }
        let mut services = unit.files.values().flat_map(|file| file.peers());
        let is_unknown = |used: &_| !self.endpoints.is_known(&self.dirs.endpoints_of(&id.service, used));
        let service = services.find(is_unknown)?;
        Some(format!("waiting for the endpoints of {service} from a server"))
    }
}

impl AgentLoop {
    /// Finds the replicas that cannot start yet because closures, secrets or endpoints are missing, and requests those.
    pub(super) fn request_missing(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        let Requirements { closures, preparations, .. } = &mut self.requirements;
        let has_files = |unit: &Unit| closures.blocked_reason(unit, &node_config.system).is_none();
        preparations.request(node_config, &self.launcher.drivers, has_files, &mut self.tasks);
        let mut waiting = self.requirements.request_missing(node_config);
        waiting.extend(self.request_firewall());
        self.teams.extend(&node_config.teams);
        waiting.extend(self.runs.waiting_for_termination(node_config, &self.teams));
        waiting.extend(self.runs.waiting_for_ports(node_config));
        waiting.extend(self.waiting_for_volumes());
        self.update_network();
        for (id, reason) in self.waiting_for_network(node_config) {
            waiting.entry(id).or_insert(reason);
        }
        if node_config.mesh.is_some() {
            for id in node_config.replicas.keys() {
                if let Some(reason) =
                    node_config.unit(id).and_then(|planned| self.mesh.blocked_reason(id, &planned.unit))
                {
                    waiting.entry(id.clone()).or_insert(reason);
                }
            }
        }
        for (id, reason) in &waiting {
            // After a restart of the agent, everything is missing for a moment, also for the replicas that run.
            let runs = node_config.replicas.get(id).is_some_and(|replica| self.state.runs(id, &replica.revision));
            if !runs && self.state.waiting_reason(id) != Some(reason) {
                tracing::info!(replica = %id, "cannot start yet: {reason}");
            }
        }
        self.state.set_waiting(waiting);
    }

    /// Removes the GC roots of closures that no retained generation or running replica uses. Under disk pressure, past generations lose
    /// theirs too: the servers still have them.
    pub(super) fn release_closures(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        let mut desired = planned_closures(node_config);
        let planned = desired.len();
        let has_disk_pressure = self.requirements.has_disk_pressure();
        if !has_disk_pressure {
            desired.extend(self.generation.past_closures().cloned());
        }
        self.requirements.next_gc = (desired.len() > planned).then(|| self.now() + GC_INTERVAL);
        let released = self.requirements.closures.release_unused(&desired, self.runs.paths_in_use());
        // Under `icefield dev`, the store is the developer's.
        if released.closures && has_disk_pressure && self.config.security.keyring().is_some() {
            let nix = self.config.nix.clone();
            // Not on the runtime's threads, which would keep the agent from exiting.
            std::thread::spawn(move || {
                if let Err(error) = Nix::find(nix).and_then(|nix| nix.collect_garbage()) {
                    tracing::warn!(%error, "cannot delete old releases from the Nix store");
                }
            });
        }
        if released.packages {
            let packages = self.launcher.dirs.packages();
            // A package may have many files. The agent need not wait, and whatever stays is deleted at the next start.
            spawn_blocking(move || packages.empty_trash());
            super::preparations::prune(&self.launcher.drivers);
        }
    }
}
