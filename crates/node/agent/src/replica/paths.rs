use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::data::DataDir;
use icefield_runtime::driver::sandbox;
use icefield_runtime::launch::Incarnation;
use icefield_spec::{Name, ReplicaContext, Run, ServiceName, ServiceRef, Unit};

use crate::files;
use crate::volumes::VolumeDirectories;

/// The directories of a replica on its node, and what its program sees of them.
pub(super) struct ReplicaPaths {
    pub(super) endpoints: PathBuf,
    pub(super) volumes: VolumeDirectories,
    /// The paths of the volumes as the program sees them.
    inner_volumes: BTreeMap<Name, String>,
    pub(super) files: PathBuf,
    package: Option<PathBuf>,
    is_sandboxed: bool,
    /// Its own address, or that of its node.
    ip: String,
    /// The port numbers inside its network namespace, if it has one.
    inner_ports: Option<BTreeMap<Name, u16>>,
}

impl ReplicaPaths {
    pub(super) fn of(dirs: &DataDir, id: &ReplicaId, unit: &Unit, incarnation: &Incarnation) -> Self {
        let files = match files::has_secret_files(unit) {
            true => dirs.replica_secrets_dir(id).join("files"),
            false => dirs.replica(id).files(),
        };
        let package = match &unit.run {
            Run::Package { package, .. } => package.stored().map(|path| dirs.packages().path(path.base_name())),
            _ => None,
        };
        let volumes = VolumeDirectories::of(dirs, id, unit, &incarnation.volumes);
        let inner_volumes = if unit.run.is_sandboxed() {
            unit.volume_paths(sandbox::VOLUMES_DIR)
        } else {
            volumes.paths.iter().map(|(key, path)| (key.clone(), path.display().to_string())).collect()
        };
        Self {
            endpoints: dirs.endpoints_dir(&id.service),
            volumes,
            inner_volumes,
            files,
            package,
            is_sandboxed: unit.run.is_sandboxed(),
            inner_ports: (unit.run.has_own_network() || unit.run.bridge().is_some())
                .then(|| unit.listen_ports(&incarnation.ports)),
            ip: incarnation.ip.map_or_else(|| incarnation.address.clone(), |ip| ip.to_string()),
        }
    }

    /// Returns the context for the replica's variables and templates, as seen from inside the replica.
    pub(super) fn context<'a>(
        &'a self,
        node_config: &'a NodeConfig,
        id: &'a ReplicaId,
        uses: &'a BTreeMap<ServiceRef, ServiceName>,
        incarnation: &'a Incarnation,
    ) -> ReplicaContext<'a> {
        let seen =
            |on_node: &'a Path, inside| if self.is_sandboxed { inside } else { on_node.to_str().unwrap_or_default() };
        ReplicaContext {
            cluster: &node_config.cluster,
            service: &id.service,
            uses,
            index: id.index,
            lineage: node_config.replicas.get(id).and_then(|replica| replica.lineage),
            node: &node_config.node,
            // The node's address does not exist in a separate network namespace.
            address: if self.inner_ports.is_some() { "0.0.0.0" } else { &incarnation.address },
            ip: &self.ip,
            revision: &incarnation.revision,
            ports: self.inner_ports.as_ref().unwrap_or(&incarnation.ports),
            endpoints: seen(&self.endpoints, sandbox::ENDPOINTS_DIR),
            package: self.package.as_deref().and_then(Path::to_str),
            volumes: &self.inner_volumes,
            files: seen(&self.files, sandbox::FILES_DIR),
            credentials: None,
        }
    }
}
