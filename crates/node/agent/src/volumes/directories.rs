use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use icefield_plan::{ReplicaId, VolumeId};
use icefield_runtime::Account;
use icefield_runtime::accounts::ContainerIds;
use icefield_runtime::data::DataDir;
use icefield_runtime::data::access::{Access, open_to_services};
use icefield_runtime::launch::Mount;
use icefield_spec::{Name, Unit};

use super::mounts::is_mounted;

/// The directories of a replica's volumes on its node.
#[derive(Debug, Clone, Default)]
pub(crate) struct VolumeDirectories {
    /// The directory of each volume, by key.
    pub(crate) paths: BTreeMap<Name, PathBuf>,
    /// The volumes that must be mounted.
    pub(crate) mounts: Vec<Mount>,
    /// The lock files of the volumes on the node's disk.
    pub(crate) locks: Vec<PathBuf>,
    /// The parents of the data directories of shared local volumes.
    pub(crate) shared: Vec<PathBuf>,
}

impl VolumeDirectories {
    /// Returns the directories of the volumes of `unit`. Those on the node's disk are omitted unless `ids` has them.
    pub(crate) fn of(dirs: &DataDir, replica: &ReplicaId, unit: &Unit, ids: &BTreeMap<Name, VolumeId>) -> Self {
        let mut all = Self::default();
        for (key, volume) in &unit.volumes {
            if !volume.source.is_host() {
                let target = dirs.mount_points_dir(replica, unit.once).join(key.as_str());
                all.paths.insert(key.clone(), target.clone());
                all.mounts.push(Mount { target, source: volume.source.clone() });
            } else if let Some(id) = ids.get(key) {
                all.paths.insert(key.clone(), dirs.volume(*id).data());
                all.locks.push(dirs.volume(*id).lock());
                if volume.shared.is_some() {
                    all.shared.push(dirs.volume(*id).root().to_owned());
                }
            }
        }
        all
    }

    /// Creates the mount points, and lets the users with `access` reach all volumes.
    ///
    /// # Errors
    /// A directory cannot be created or changed. The error names it.
    pub(crate) fn open(&self, access: Access, account: Option<&Account>) -> io::Result<()> {
        for path in self.paths.values() {
            let failed = |error: io::Error| io::Error::other(format!("cannot prepare {}: {error}", path.display()));
            let Some((parent, shared)) = path.parent().and_then(|parent| Some((parent, parent.parent()?))) else {
                continue;
            };
            let access = match account.and_then(ContainerIds::of_shared_volumes) {
                Some(ids) if self.shared.iter().any(|shared| shared == parent) => {
                    Access::Of { uid: ids.first, gid: ids.first }
                }
                _ => access,
            };
            open_to_services(shared).and_then(|()| access.ensure_traversable(parent)).map_err(failed)?;
            // A leftover mount whose storage is gone would block or fail.
            if self.mounts.iter().any(|mount| mount.target == *path) && !is_mounted(path) {
                DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
            }
        }
        Ok(())
    }
}
