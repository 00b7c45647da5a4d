//! Network volumes: mounted before their replica starts, and unmounted after it exits.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use icefield_runtime::launch::Mount;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::spawn_blocking;

use super::claim::VolumeClaim;
use super::rbd::{RbdError, RbdImage};
use super::storage_tools::{StorageToolError, StorageTools};

/// Mounts volumes with the node's own tools.
#[derive(Debug, Clone)]
pub(crate) struct Mounter {
    tools: StorageTools,
    /// A lock for each RBD image that is being mounted or unmounted. After a rename, two replicas can name the same one.
    image_locks: Arc<parking_lot::Mutex<BTreeMap<String, Arc<Mutex<()>>>>>,
}

/// An error while mounting or unmounting a volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("cannot mount {device}: {source}")]
    Mount { device: String, source: StorageToolError },
    #[error("cannot attach {device}: {source}")]
    Attach { device: String, source: RbdError },
    #[error("cannot create the mount point of {device}: {source}")]
    MountPoint { device: String, source: io::Error },
    #[error("cannot release {device}: {source}")]
    Release { device: String, source: StorageToolError },
}

impl Mounter {
    /// Creates a mounter that searches `path` for programs first, and then the usual system directories.
    pub(crate) fn new(path: &str) -> Self {
        Self { tools: StorageTools::new(path), image_locks: Arc::default() }
    }

    /// Mounts all of `mounts`. The caller must [`unmount`](Self::unmount) them after an error, too.
    pub(crate) async fn mount(&self, mounts: &[Mount], claim: &VolumeClaim) -> Result<(), MountError> {
        for mount in mounts {
            if let Some(image) = RbdImage::of(&self.tools, &mount.source) {
                self.mount_image(mount, image, claim).await?;
            } else if !is_mounted(&mount.target) {
                let device = mount.source.device();
                let failed = |source| MountError::Mount { device: device.clone(), source };
                self.tools.find("mount.nfs").map_err(failed)?;
                self.mount_device(mount, &device).await.map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Unmounts all of `mounts` that are mounted, and unmaps all of their images that are mapped. Returns an error for each volume
    /// that stays.
    pub(crate) async fn unmount(&self, mounts: &[Mount]) -> Vec<MountError> {
        let mut errors = Vec::new();
        for mount in mounts {
            let is_image = RbdImage::of(&self.tools, &mount.source).is_some();
            let _guard = if is_image { Some(self.lock_image(mount).await) } else { None };
            errors.extend(self.release(mount).await.err());
        }
        errors
    }

    async fn mount_image(&self, mount: &Mount, image: RbdImage<'_>, claim: &VolumeClaim) -> Result<(), MountError> {
        let name = || mount.source.device();
        let _guard = self.lock_image(mount).await;
        // A leftover mapping may have been fenced, and its cache is stale if another node has had the image since.
        self.release(mount).await?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&mount.target);
        created.map_err(|source| MountError::MountPoint { device: name(), source })?;
        let device = image.attach(claim).await.map_err(|source| MountError::Attach { device: name(), source })?;
        let failed = |source| MountError::Mount { device: name(), source };
        self.mount_device(mount, &device).await.map_err(failed)?;
        image.grow_filesystem(&device, &mount.target.to_string_lossy()).await.map_err(failed)?;
        // Databases refuse to initialize a directory that is not empty. This keeps the directory if fsck has put files there.
        let lost_and_found = mount.target.join("lost+found");
        let _ = spawn_blocking(move || fs::remove_dir(lost_and_found)).await;
        Ok(())
    }

    async fn mount_device(&self, Mount { target, source }: &Mount, device: &str) -> Result<(), StorageToolError> {
        let options = source.options();
        let target = target.to_string_lossy();
        self.tools.run("mount", &["-t", source.filesystem(), "-o", &options, device, &target]).await.map(drop)
    }

    async fn release(&self, mount: &Mount) -> Result<(), MountError> {
        let failed = |source| MountError::Release { device: mount.source.device(), source };
        if is_mounted(&mount.target) {
            self.tools.run("umount", &[&mount.target.to_string_lossy()]).await.map_err(failed)?;
        }
        let Some(image) = RbdImage::of(&self.tools, &mount.source) else { return Ok(()) };
        // This detaches copies of the mount in private mount namespaces, which would keep the device busy.
        let mount_point = mount.target.clone();
        // If it fails, `unmap` reports the busy device.
        let _ = spawn_blocking(move || fs::remove_dir(mount_point)).await;
        image.unmap().await.map_err(failed)
    }

    async fn lock_image(&self, mount: &Mount) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.image_locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(mount.source.device()).or_default())
        };
        lock.lock_owned().await
    }
}

/// True if something is known to be mounted on `directory`.
pub(super) fn is_mounted(directory: &Path) -> bool {
    mounted_within(directory).is_some_and(|mounts| mounts.iter().any(String::is_empty))
}

/// Returns true if something may be mounted on `directory` or anywhere in it.
pub(crate) fn has_mounts(directory: &Path) -> bool {
    mounted_within(directory).is_none_or(|mounts| !mounts.is_empty())
}

/// Returns the paths within `directory` on which something is mounted, as the kernel writes them; `None` if they are unknown.
fn mounted_within(directory: &Path) -> Option<Vec<String>> {
    let mounts = icefield_fs::read_lossy("/proc/self/mountinfo")
        .inspect_err(|error| tracing::warn!(throttled = true, %error, "cannot list the mounts"))
        .ok()?;
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned()).display().to_string();
    // The kernel writes spaces and similar characters in octal there.
    let written = directory.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011").replace('\n', "\\012");
    let within = |line: &str| {
        let within = line.split(' ').nth(4)?.strip_prefix(&written)?;
        (within.is_empty() || within.starts_with('/')).then(|| within.to_owned())
    };
    Some(mounts.lines().filter_map(within).collect())
}
