use std::io;
use std::path::{Path, PathBuf};

use icefield_cache::UnpackedPackages;
use icefield_plan::{ReplicaId, VolumeId};
use icefield_spec::{ServiceName, ServiceRef};

/// The layout of an agent's data directory.
///
/// ```text
/// format.json            the version of this layout
/// agent.lock             locked as long as the agent runs
/// users.json             the UID of each service
/// generation.json        the newest generation
/// taking-up.json         the number of a generation that the agent has just begun to apply
/// generations/41.json    one of the last generations that the agent has accepted
/// activation.json        the progress of activating the node's NixOS system
/// activation-root        a link that keeps this system in the Nix store
/// endpoints/api.json     the endpoints of a service that replicas here use
/// endpoints/shop/api.json the same for replicas of the namespace "shop"
/// mesh-endpoints/        the real endpoints of the services that are called through the mesh
/// mesh-addresses.json    the addresses that stand for these services
/// services.json          the last known endpoints of all services
/// replicas/web-3/        one replica
/// replicas/shop.web-3/   one replica of a service in the namespace "shop"
/// trash/                 directories of replicas that are being deleted
/// log-sinks/central.json the progress of sending output to a log sink
/// fetching/<hash>/       the parts of a closure that is being fetched
/// closures/<hash>-<name> a link that keeps a closure in the Nix store
/// packages/<hash>/       the files that come with a program, read-only
/// container-ids.json     the user IDs of each namespace's containers
/// containers/podman/     the images of Podman, and what containers write
/// scratch/web-3-7/       the scratch directories of a run
/// subpaths/web-3-7/      bind mounts of the paths within volumes that a run mounts
/// builds/                the builds of a team for which the node is reserved, and their cache
/// machines/              the disks, kernels and snapshots that virtual machines share
/// network/               the node's part of the cluster network, and its private namespace in user mode
/// mounts/web-3/data/     the mount point of a network volume of web/3
/// volumes/vol-…/         a volume on this disk, which stays when its replica goes
/// volumes/.incomplete/   volumes that are being copied to this node, and copies that are being backed up
/// volumes/.imported/     the complete data of an import, until it has replaced that of its volumes
/// volumes/.removed/      volumes that are being removed
/// backups/repo-…/        a restic repository that this node stores for a volume
/// private                secrets, in memory: see [`super::private`]
/// private/mesh/          the configuration of the mesh proxy, with the keys of services
/// private/web-3/         the files of web/3 with secrets, and its secret variables until it has read them
/// ```
#[derive(Debug, Clone)]
pub struct DataDir {
    root: PathBuf,
}

/// The layout of a replica's directory.
///
/// ```text
/// lock                   locked by the supervisor
/// run.json               the launch spec of the current run
/// process.json           the process of that run
/// exit.json              its exit status
/// start-error            the reason why it could not be started
/// ready, outcome.json    the progress of a container or a virtual machine, from its monitor
/// fence                  the time until which a singleton may run
/// frozen                 exists while its processes may be frozen
/// healthy.json           exists as long as the replica is healthy
/// log, log.1, log.2, …   its output, newest first
/// work/                  its own directory
/// files/                 its declared files, if none of them contains a secret
/// tmp/                   the directories that it sees as /tmp and /var/tmp, if it has private ones
/// names/                 copies of the machine's passwd and group files that also list the service's own user
/// ```
#[derive(Debug, Clone)]
pub struct ReplicaDir {
    root: PathBuf,
}

/// The layout of a volume's directory.
///
/// ```text
/// volume.json            its identity and epoch; see [`icefield_api::VolumeMetadata`]
/// lock                   locked by the supervisor whose replica uses it
/// data/                  the directory that the replica gets
/// seeded-…               marks a path of it that an image must not seed again
/// dump, load.json        a restored dump and the command that loads it, until that has succeeded
/// ```
#[derive(Debug, Clone)]
pub struct VolumeDir {
    root: PathBuf,
}

#[expect(missing_docs, reason = "the documentation of `DataDir` shows the layout")]
impl DataDir {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn format(&self) -> PathBuf {
        self.root.join("format.json")
    }

    pub fn lock(&self) -> PathBuf {
        self.root.join("agent.lock")
    }

    pub fn users(&self) -> PathBuf {
        self.root.join("users.json")
    }

    pub fn peers(&self) -> PathBuf {
        self.root.join("peers.json")
    }

    pub fn generation(&self) -> PathBuf {
        self.root.join("generation.json")
    }

    pub fn crash_guard(&self) -> PathBuf {
        self.root.join("taking-up.json")
    }

    pub fn generations(&self) -> PathBuf {
        self.root.join("generations")
    }

    pub fn endpoints(&self) -> PathBuf {
        self.root.join("endpoints")
    }

    /// Returns the directory of endpoint files for replicas of the service `user`. Each namespace has its own, because service names are
    /// relative to it.
    pub fn endpoints_dir(&self, user: &ServiceName) -> PathBuf {
        user.namespace().map_or_else(|| self.endpoints(), |namespace| self.endpoints().join(namespace))
    }

    /// Returns the endpoints file of the dependency `used`, as seen by the service `user`.
    pub fn endpoints_of(&self, user: &ServiceName, used: &ServiceRef) -> PathBuf {
        self.endpoints_dir(user).join(format!("{}.json", used.file_name()))
    }

    pub fn mesh(&self) -> PathBuf {
        self.private().join("mesh")
    }

    pub fn mesh_addresses(&self) -> PathBuf {
        self.root.join("mesh-addresses.json")
    }

    pub fn mesh_endpoints(&self) -> PathBuf {
        self.root.join("mesh-endpoints")
    }

    /// Returns the file with the real endpoints of a service that is called through the mesh.
    pub fn mesh_endpoints_of(&self, service: &ServiceName) -> PathBuf {
        self.mesh_endpoints().join(format!("{}.json", ServiceRef::from(service.clone()).file_name()))
    }

    pub fn services(&self) -> PathBuf {
        self.root.join("services.json")
    }

    pub fn fetching(&self) -> PathBuf {
        self.root.join("fetching")
    }

    pub fn closures(&self) -> PathBuf {
        self.root.join("closures")
    }

    /// Returns the packages of programs that are unpacked here.
    pub fn packages(&self) -> UnpackedPackages {
        UnpackedPackages::new(self.root.join("packages"))
    }

    pub fn containers(&self) -> PathBuf {
        self.root.join("containers")
    }

    /// Returns Podman's directory. It is deleted after each boot, so the mounts that hide it from services are on its parent.
    pub fn podman(&self) -> PathBuf {
        self.containers().join("podman")
    }

    /// Returns the file with each namespace's range of user IDs for containers.
    pub(crate) fn container_ids(&self) -> PathBuf {
        self.root().join("container-ids.json")
    }

    pub fn network(&self) -> PathBuf {
        self.root.join("network")
    }

    pub(crate) fn scratch(&self) -> PathBuf {
        self.root.join("scratch")
    }

    pub(crate) fn subpaths(&self) -> PathBuf {
        self.root.join("subpaths")
    }

    pub fn builds(&self) -> PathBuf {
        self.root.join("builds")
    }

    pub fn machines(&self) -> PathBuf {
        self.root.join("machines")
    }

    pub fn volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }

    pub fn volume(&self, id: VolumeId) -> VolumeDir {
        VolumeDir::new(self.volumes().join(id.to_string()))
    }

    /// Returns the directory with the mount points of a replica's network volumes. All attempts of a job share one.
    pub fn mount_points_dir(&self, id: &ReplicaId, once: bool) -> PathBuf {
        let name = if once { format!("{}-job", id.service.file_name()) } else { id.file_name() };
        self.root.join("mounts").join(name)
    }

    pub fn imported_volumes(&self) -> PathBuf {
        self.volumes().join(".imported")
    }

    /// Returns the directory for volumes that are being copied to this node, and are not complete.
    pub fn incomplete_volumes(&self) -> PathBuf {
        self.volumes().join(".incomplete")
    }

    /// Returns the directory with the standby copies of other nodes' volumes.
    pub fn standbys(&self) -> PathBuf {
        self.volumes().join(".standbys")
    }

    /// Returns the directory for volumes that are being removed.
    pub fn removed_volumes(&self) -> PathBuf {
        self.volumes().join(".removed")
    }

    pub fn backup_repositories(&self) -> PathBuf {
        self.root.join("backups")
    }

    pub fn private(&self) -> PathBuf {
        self.root.join("private")
    }

    /// Returns the directory for the supervisors of floating IPs. Their configs have secrets.
    pub fn floating_ips(&self) -> PathBuf {
        self.private().join("floating_ips")
    }

    pub fn replica_secrets_dir(&self, id: &ReplicaId) -> PathBuf {
        self.private().join(id.file_name())
    }

    /// Returns the directory with the output of replicas that no longer run here.
    pub fn archived_logs(&self) -> PathBuf {
        self.root.join("ended-logs")
    }

    /// Returns the directory with the progress of each log sink.
    pub fn log_sinks(&self) -> PathBuf {
        self.root.join("log-sinks")
    }

    pub fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    pub fn replicas(&self) -> PathBuf {
        self.root.join("replicas")
    }

    pub fn replica(&self, id: &ReplicaId) -> ReplicaDir {
        ReplicaDir::new(self.replicas().join(id.file_name()))
    }

    /// Returns the replicas that have a directory. Everything else there is ignored.
    pub fn known_replicas(&self) -> io::Result<Vec<(ReplicaId, ReplicaDir)>> {
        let directory = match std::fs::read_dir(self.replicas()) {
            Ok(directory) => directory,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut known = Vec::new();
        for entry in directory {
            let entry = entry?;
            // The agent creates no links here, and must not follow one.
            if entry.file_type()?.is_symlink() {
                continue;
            }
            if let Some(id) = entry.file_name().to_str().and_then(replica_of) {
                let dirs = self.replica(&id);
                known.push((id, dirs));
            }
        }
        known.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(known)
    }
}

#[expect(missing_docs, reason = "the documentation of `DataDir` shows the layout")]
impl VolumeDir {
    /// The name of the directory with the data.
    pub const DATA_DIR_NAME: &str = "data";
    /// The name of the file with a dump.
    pub const DUMP_FILE_NAME: &str = "dump";
    /// The prefix of the markers for paths that have been seeded.
    pub const SEEDED_PREFIX: &str = "seeded-";

    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn metadata(&self) -> PathBuf {
        self.root.join("volume.json")
    }

    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub fn dump(&self) -> PathBuf {
        self.root.join(Self::DUMP_FILE_NAME)
    }

    pub fn pending_load(&self) -> PathBuf {
        self.root.join("load.json")
    }

    pub fn data(&self) -> PathBuf {
        self.root.join(Self::DATA_DIR_NAME)
    }
}

/// Parses the name of a replica's directory. The index has no `-`, so the last one separates it from the service.
pub fn replica_of(directory: &str) -> Option<ReplicaId> {
    let (service, index) = directory.rsplit_once('-')?;
    let id = ReplicaId::new(ServiceName::from_file_name(service).ok()?, index.parse().ok()?);
    (id.file_name() == directory).then_some(id)
}

#[expect(missing_docs, reason = "the documentation of `DataDir` shows the layout")]
impl ReplicaDir {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub fn run(&self) -> PathBuf {
        self.root.join("run.json")
    }

    pub fn process(&self) -> PathBuf {
        self.root.join("process.json")
    }

    pub fn exit(&self) -> PathBuf {
        self.root.join("exit.json")
    }

    pub fn stop(&self) -> PathBuf {
        self.root.join("stop.json")
    }

    pub fn start_error(&self) -> PathBuf {
        self.root.join("start-error")
    }

    pub fn ready(&self) -> PathBuf {
        self.root.join("ready")
    }

    pub fn outcome(&self) -> PathBuf {
        self.root.join("outcome.json")
    }

    pub fn healthy(&self) -> PathBuf {
        self.root.join("healthy.json")
    }

    pub fn frozen(&self) -> PathBuf {
        self.root.join("frozen")
    }

    pub fn fence(&self) -> PathBuf {
        self.root.join("fence")
    }

    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    pub fn work(&self) -> PathBuf {
        self.root.join("work")
    }

    pub fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    pub fn names(&self) -> PathBuf {
        self.root.join("names")
    }

    pub fn files(&self) -> PathBuf {
        self.root.join("files")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_names_its_replica() {
        let dirs = DataDir::new("/data");
        for text in ["web/0", "web-3/12", "0/7", "shop/web/0"] {
            let id: ReplicaId = text.parse().unwrap();
            let directory = dirs.replica(&id).root().file_name().unwrap().to_str().unwrap().to_owned();
            assert_eq!(replica_of(&directory), Some(id));
        }
        for junk in ["", "web", "web-", "-1", "web-x", "web-01", "Web-1", "lost+found", "a.b.c-1", ".web-1"] {
            assert_eq!(replica_of(junk), None, "{junk:?}");
        }
    }
}
