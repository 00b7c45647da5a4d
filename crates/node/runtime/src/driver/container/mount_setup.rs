//! Prepares the sources of a run's mounts: fills volumes, pins subpaths, and creates scratch directories.
//!
//! The monitor does this, so it counts against the replica's limits. Without root, it runs `shim mounts` in Podman's user namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_fs::RESERVED_BYTES;
use icefield_fs::untrusted::Handle;
use icefield_spec::{Name, Revision};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::idmap;
use super::mounted_image::MountedImage;
use super::spec::ContainerSpec;
use crate::accounts::ContainerIds;
use crate::context::Context as _;
use crate::data::access::{Access, open_to_services};
use crate::data::{DataDir, ReplicaDir, VolumeDir, record};
use crate::driver::sandbox::{self, Podman, delete, run_tool, text};
use crate::driver::{DriverHost, Launch};
use crate::launch::{LaunchSpec, fail};
use crate::volume_files::seed::{recover, seed};
use crate::volume_files::sync::sync;
use crate::volume_files::{FileOwner, OwnerMap, ensure_directory, find, is_empty, reopen, set_attributes};

/// The timeout of `shim mounts`, which may copy a whole image.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The mount point of the Nix store among the pinned subpaths.
const STORE_DIR: &str = "store";

/// The work that precedes the first container of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MountSetup {
    /// The command line of `shim mounts`; `None` if the agent is root.
    helper: Option<Vec<String>>,
    owners: OwnerMap,
    containers: Vec<ContainerVolumes>,
    /// The directory with a bind mount of each subpath. It must never be deleted recursively.
    subpaths_dir: PathBuf,
    scratch_dir: PathBuf,
    scratch: BTreeSet<Name>,
    /// The node's Nix store, if it must be mounted for the containers' user namespace.
    store: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ContainerVolumes {
    /// The image's tag; `None` for a closure.
    image: Option<String>,
    /// `USER` or `USER:GROUP`; empty for root.
    user: String,
    volumes: Vec<VolumeSetup>,
}

/// One mount of a volume.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VolumeSetup {
    /// The volume's directory on the node.
    pub(super) directory: PathBuf,
    /// The mounted path within it; empty for all of it.
    pub(super) subpath: PathBuf,
    /// The mount point in the container.
    pub(super) target: PathBuf,
    pub(super) read_only: bool,
    pub(super) files: InitialFiles,
}

/// The files that a volume gets before a container starts.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum InitialFiles {
    /// None, and its owner stays: it is a network volume, which other nodes may be using.
    Unmanaged,
    /// None.
    Empty,
    /// Those of the image, unless it has ever had files.
    Image,
    /// The changes of a project's files.
    Project { package: PathBuf, overwrite: bool },
}

/// Runs `shim mounts` for the replica in `directory`, and returns the exit status.
pub(crate) fn set_up_mounts(directory: &Path) -> i32 {
    let run = || {
        let spec: Option<LaunchSpec> =
            record::read(&ReplicaDir::new(directory).run()).context("read the launch spec")?;
        let ContainerSpec { podman, mounts, .. } = sandbox::settings(&spec.ok_or(io::ErrorKind::NotFound)?)?;
        mounts.prepare_as_root(&podman)
    };
    run().map_or_else(|error| fail(&error), |()| 0)
}

impl MountSetup {
    pub(super) fn new(host: &DriverHost, launch: &Launch<'_>) -> Self {
        let owners = match launch.account.filter(|account| !account.is_root()) {
            Some(account) => match ContainerIds::containing(account.uid) {
                Some(ids) => OwnerMap::Shifted(ids),
                None => OwnerMap::Fixed(FileOwner { uid: account.uid, gid: account.gid }),
            },
            None => OwnerMap::Identity,
        };
        let helper = host.shim.iter().map(Path::new).chain([Path::new("mounts"), launch.dirs.root()]);
        let run = format!("{}-{}", launch.id.file_name(), launch.run);
        Self {
            helper: (!geteuid().is_root()).then(|| helper.map(text).collect()),
            owners,
            containers: Vec::new(),
            subpaths_dir: host.dirs.subpaths().join(&run),
            scratch_dir: host.dirs.scratch().join(&run),
            scratch: BTreeSet::new(),
            store: None,
        }
    }

    /// Begins the container to which [`Self::add_volume`] adds.
    pub(super) fn add_container(&mut self, image: Option<String>, user: String) {
        self.containers.push(ContainerVolumes { image, user, volumes: Vec::new() });
    }

    /// Returns the path for Podman to mount.
    pub(super) fn add_volume(&mut self, volume: VolumeSetup) -> PathBuf {
        let source =
            self.pinned_path(&volume).unwrap_or_else(|| volume.directory.iter().chain(&volume.subpath).collect());
        if let Some(container) = self.containers.last_mut() {
            container.volumes.push(volume);
            // Creating a subpath first would make the volume look used.
            container.volumes.sort_by(|a, b| a.subpath.cmp(&b.subpath));
        }
        source
    }

    /// Returns the path for Podman to mount.
    pub(super) fn add_scratch(&mut self, name: &Name) -> PathBuf {
        self.scratch.insert(name.clone());
        self.scratch_dir.join(name.as_str())
    }

    /// Returns the directory from which Podman must mount the paths of the Nix store in `directory`. They belong to the containers' root
    /// there, as programs such as logrotate and ssh demand of their configuration.
    pub(super) fn add_store(&mut self, directory: PathBuf) -> PathBuf {
        if !matches!(self.owners, OwnerMap::Shifted(_)) {
            return directory;
        }
        self.store = Some(directory);
        self.subpaths_dir.join(STORE_DIR)
    }

    /// Mounts the store of [`Self::add_store`]. Returns a warning if its owners cannot be mapped, which most programs tolerate.
    pub(super) fn mount_store(&self, podman: &Podman) -> io::Result<Option<String>> {
        let (Some(store), OwnerMap::Shifted(ids)) = (&self.store, self.owners) else { return Ok(None) };
        let target = self.subpaths_dir.join(STORE_DIR);
        self.create_run_directory(&self.subpaths_dir)?;
        fs::create_dir_all(&target)?;
        let Err(error) = idmap::mount_read_only(store, &target, ids, &podman.path) else { return Ok(None) };
        mount_bind(store, &target).context("mount the Nix store")?;
        Ok(Some(format!(
            "the Nix store belongs to nobody in this container: {} needs a file system with ID-mapped mounts, such as ext4: {error}",
            store.display()
        )))
    }

    /// Returns the trusted path at which a subpath is mounted. Podman cannot be given the subpath itself: a running container could swap
    /// it for a symlink to the host, as in CVE-2017-1002101. An agent without root has no tenants to keep from its files.
    fn pinned_path(&self, volume: &VolumeSetup) -> Option<PathBuf> {
        if self.helper.is_some() || volume.subpath.as_os_str().is_empty() {
            return None;
        }
        Some(self.subpaths_dir.join(Revision::of(&(&volume.directory, &volume.subpath)).to_string()))
    }

    /// Prepares all mounts. It blocks, also while another user of a shared volume fills it.
    pub(super) fn prepare(&self, podman: &Podman) -> io::Result<()> {
        if self.scratch.is_empty() && self.containers.iter().all(|container| container.volumes.is_empty()) {
            return Ok(());
        }
        match self.helper.as_deref() {
            Some([program, arguments @ ..]) => {
                run_tool(podman.userns_root_command(program).args(arguments), SETUP_TIMEOUT)
            }
            _ => self.prepare_as_root(podman),
        }
    }

    /// Undoes [`Self::prepare`], except in volumes. It blocks, and is idempotent.
    pub(super) fn clean_up(&self, podman: &Podman) {
        unpin(&self.subpaths_dir);
        let mut deleted = delete(&self.scratch_dir);
        if deleted.is_err() && self.helper.is_some() && podman.is_set_up() {
            deleted = run_tool(podman.userns_root_command("rm").arg("-rf").arg(&self.scratch_dir), Podman::TIMEOUT);
        }
        if let Err(error) = deleted {
            tracing::warn!(%error, "cannot delete {}", self.scratch_dir.display());
        }
    }

    fn prepare_as_root(&self, podman: &Podman) -> io::Result<()> {
        for name in &self.scratch {
            self.create_run_directory(&self.scratch_dir)?;
            let directory = ensure_directory(&Handle::open(&self.scratch_dir)?, name.as_str().as_ref())?;
            set_attributes(&directory, self.owners.apply(FileOwner::ROOT), 0o777)?;
        }
        for container in &self.containers {
            let mut image = MountedImage::new(podman, container.image.as_deref(), &container.user);
            for volume in &container.volumes {
                let prepared = self.fill(volume, &mut image).and_then(|source| self.pin(volume, &source));
                prepared.context(format_args!("prepare {}", volume.target.display()))?;
            }
        }
        Ok(())
    }

    /// Creates a directory that only the containers' root user can traverse.
    fn create_run_directory(&self, directory: &Path) -> io::Result<()> {
        let FileOwner { uid, gid } = self.owners.apply(FileOwner::ROOT);
        let parent = directory.parent().map_or(Ok(()), open_to_services);
        parent
            .and_then(|()| Access::Of { uid, gid }.ensure_traversable(directory))
            .context(format_args!("create {}", directory.display()))
    }

    /// Gives a volume its initial files, and returns the file or directory to mount.
    fn fill(&self, volume: &VolumeSetup, image: &mut MountedImage<'_>) -> io::Result<Handle> {
        // The parent of a volume's data belongs to the agent, so no tenant can hold this lock.
        let records = volume.directory.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let lock = File::open(records)?;
        lock.lock()?;
        let root = Handle::open(&volume.directory)?;
        match &volume.files {
            InitialFiles::Unmanaged if volume.subpath.as_os_str().is_empty() => Ok(root),
            InitialFiles::Unmanaged => open_subpath(&root, &volume.subpath),
            InitialFiles::Project { package, overwrite } => {
                sync(package, &root, *overwrite, RESERVED_BYTES).map_err(io::Error::other)?;
                let source = open_subpath(&root, &volume.subpath)?;
                self.give_to_user(volume, &source, image)?;
                Ok(source)
            }
            InitialFiles::Empty | InitialFiles::Image => {
                recover(&root)?;
                let source = open_subpath(&root, &volume.subpath)?;
                if source.metadata().is_dir() {
                    recover(&source)?;
                    let marker =
                        records.join(format!("{}{}", VolumeDir::SEEDED_PREFIX, Revision::of(&volume.subpath).short()));
                    if is_empty(&source)? {
                        self.initialize(
                            volume,
                            &source,
                            image,
                            volume.files == InitialFiles::Image && !marker.exists(),
                        )?;
                    }
                    if !marker.exists() && !is_empty(&source)? {
                        File::create(marker)?;
                    }
                }
                Ok(source)
            }
        }
    }

    /// Seeds an empty directory if the image has one at the mount point. Otherwise the container's user gets it.
    fn initialize(
        &self,
        volume: &VolumeSetup,
        directory: &Handle,
        image: &mut MountedImage<'_>,
        may_seed: bool,
    ) -> io::Result<()> {
        if may_seed && let Some(source) = image.find(&volume.target)?.filter(|source| source.metadata().is_dir()) {
            return seed(&source, directory, self.owners, RESERVED_BYTES);
        }
        // Entry points that drop their privileges expect the mode of a Docker volume. The parent keeps out the users of the node.
        if self.owners.is_root_owned(directory) && directory.metadata().mode() & 0o777 == 0o700 {
            set_attributes(directory, FileOwner::of(directory.metadata()), 0o755)?;
        }
        self.give_to_user(volume, &reopen(directory)?, image)
    }

    /// Gives the files of the container's root to the user that it runs as, unless another user has got them. Root can write anyway.
    fn give_to_user(&self, volume: &VolumeSetup, top: &Handle, image: &mut MountedImage<'_>) -> io::Result<()> {
        if volume.read_only || !self.owners.is_root_owned(top) {
            return Ok(());
        }
        let FileOwner { uid, gid } = self.owners.apply(image.user()?);
        if uid == top.metadata().uid() {
            return Ok(());
        }
        if top.metadata().is_dir() {
            for entry in top.walk()? {
                let (_, file) = entry?;
                // A hard link may be somebody else's file.
                if self.owners.is_root_owned(&file) && (file.metadata().is_dir() || file.metadata().nlink() == 1) {
                    file.set_owner(uid, gid)?;
                }
            }
        }
        // Last, so that an interrupted change is repeated.
        top.set_owner(uid, gid)
    }

    fn pin(&self, volume: &VolumeSetup, source: &Handle) -> io::Result<()> {
        let Some(pinned) = self.pinned_path(volume).filter(|pinned| !pinned.exists()) else { return Ok(()) };
        self.create_run_directory(&self.subpaths_dir)?;
        if source.metadata().is_dir() {
            fs::create_dir(&pinned)?;
        } else {
            File::create_new(&pinned)?;
        }
        Ok(mount_bind(source.proc_path(), &pinned)?)
    }
}

/// Unmounts the subpaths of all runs, through which deleting the agent's other directories would reach into volumes.
pub(super) fn unpin_all(dirs: &DataDir) {
    fs::read_dir(dirs.subpaths()).into_iter().flatten().flatten().for_each(|run| unpin(&run.path()));
}

fn unpin(directory: &Path) {
    for pinned in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        // After a reboot, nothing is mounted.
        let _ = unmount(&pinned, UnmountFlags::DETACH);
        if let Err(error) = fs::remove_dir(&pinned).or_else(|_| fs::remove_file(&pinned)) {
            tracing::warn!(%error, "cannot unmount {}", pinned.display());
        }
    }
    // It is missing if nothing was pinned, and stays after the warning above.
    let _ = fs::remove_dir(directory);
}

/// Opens a regular file or a directory in a volume. A missing one is created as a directory.
fn open_subpath(root: &Handle, subpath: &Path) -> io::Result<Handle> {
    match find(root, subpath)? {
        Some(file) if file.metadata().is_file() => Ok(file),
        _ => ensure_directory(root, subpath)
            .context(format_args!("open the subpath {} without following symlinks", subpath.display())),
    }
}
