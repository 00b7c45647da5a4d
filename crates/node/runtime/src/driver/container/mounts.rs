//! Turns the mounts of a replica's containers into options of Podman, and into the [`MountSetup`] that must precede them.

use std::fs;
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use icefield_spec::{BindMount, Container, ContainerMount, Name, Package, VolumeMount};

use super::mount_setup::{InitialFiles, MountSetup, VolumeSetup};
use super::spec::bind;
use crate::StartError;
use crate::driver::sandbox::{ENDPOINTS_DIR, FILES_DIR, NodeImage, VOLUMES_DIR, package_directory, text};
use crate::driver::{DriverHost, Launch};
use crate::volume_files::find;

/// The mounts of all containers of one run.
pub(super) struct Mounts<'a> {
    host: &'a DriverHost,
    launch: &'a Launch<'a>,
    setup: MountSetup,
}

const fn flags(read_only: bool) -> &'static str {
    if read_only { "ro,nosuid,nodev" } else { "rw,nosuid,nodev" }
}

impl<'a> Mounts<'a> {
    pub(super) fn new(host: &'a DriverHost, launch: &'a Launch<'a>) -> Self {
        Self { host, launch, setup: MountSetup::new(host, launch) }
    }

    /// Returns all mount options of a container, which is `None` for NixOS. Of several that could seed a volume, the first one does.
    pub(super) fn add(
        &mut self,
        container: Option<&Container>,
        image: Option<&NodeImage>,
    ) -> Result<Vec<String>, StartError> {
        let launch = self.launch;
        let mut options = Vec::new();
        for path in launch.unit.files.keys() {
            // An absolute path replaces the directory.
            let target = Path::new(FILES_DIR).join(path);
            options.push(bind(&launch.files.join(path.trim_start_matches('/')), &text(&target), "ro"));
        }
        if !launch.unit.uses.is_empty() {
            options.push(bind(launch.endpoints, ENDPOINTS_DIR, "ro"));
        }
        let Some(container) = container else {
            options.extend(
                launch.volumes.iter().map(|(key, path)| bind(path, &format!("{VOLUMES_DIR}/{key}"), flags(false))),
            );
            return Ok(options);
        };
        let settings = image.map(NodeImage::settings).transpose().map_err(StartError::retryable)?;
        let user = container.user.clone().or(settings.and_then(|settings| settings.user));
        self.setup.add_container(image.map(NodeImage::tag), user.unwrap_or_default());
        for (target, mount) in &container.mounts {
            options.push(self.declared(container, target, mount)?);
        }
        for key in launch.volumes.keys() {
            options.extend(self.standard_path(container, key)?);
        }
        options.extend(container.tmpfs.iter().map(|path| format!("--tmpfs={path}:mode=1777")));
        options.extend(container.devices.iter().map(|path| format!("--device={path}")));
        Ok(options)
    }

    /// Returns the directory from which to mount the Nix store, or paths in it.
    pub(super) fn nix_store(&mut self) -> PathBuf {
        self.setup.add_store(self.host.nix.physical_directory())
    }

    pub(super) fn finish(self) -> MountSetup {
        self.setup
    }

    /// Mounts a volume at its `$VOLUME_…` path, with no more access than the container's declared mounts give.
    fn standard_path(&mut self, container: &Container, key: &Name) -> Result<Option<String>, StartError> {
        let target = format!("{VOLUMES_DIR}/{key}");
        if container.mounts.contains_key(&target) {
            return Ok(None);
        }
        let mut all_mounts = self.launch.unit.run.containers().flat_map(|container| container.mounts.values());
        if !all_mounts.any(|mount| volume_of(mount) == Some(key)) {
            return self.volume(&target, &VolumeMount { seed: false, ..VolumeMount::new(key.clone()) }).map(Some);
        }
        let read_only = container.mounts.values().filter_map(|mount| match mount {
            ContainerMount::Volume(mount) if mount.volume == *key && mount.subpath.is_none() => Some(mount.read_only),
            _ => None,
        });
        let directory = self.launch.volume(key)?;
        Ok(read_only.min().map(|read_only| bind(directory, &target, flags(read_only))))
    }

    fn declared(&mut self, container: &Container, target: &str, mount: &ContainerMount) -> Result<String, StartError> {
        match mount {
            ContainerMount::Node { path, writable } => {
                Ok(bind(Path::new(path), target, if *writable { "rw" } else { "ro" }))
            }
            // Podman reads `passwd` and `group` there as the agent's user, and follows links to files and devices of the node.
            _ if self.host.separates_users && Path::new(target) == Path::new("/etc") => {
                Err(StartError::permanent("cannot mount /etc as a whole; mount a directory in it, or use files"))
            }
            // The runtime trusts what it finds below /proc.
            _ if target == "/" || Path::new(target).starts_with("/proc") => {
                Err(StartError::permanent(format!("cannot mount over {target}")))
            }
            ContainerMount::Volume(mount) => self.volume(target, mount),
            ContainerMount::Scratch { name } => Ok(bind(&self.setup.add_scratch(name), target, flags(false))),
            ContainerMount::Package { package } => self.package(container, target, package, ""),
            ContainerMount::Bind(mount) => self.project_files(container, target, mount),
        }
    }

    fn volume(&mut self, target: &str, mount: &VolumeMount) -> Result<String, StartError> {
        let directory = self.launch.volume(&mount.volume)?.to_owned();
        let files = if !self.launch.unit.local_volumes().any(|key| *key == mount.volume) {
            InitialFiles::Unmanaged
        } else if mount.seed {
            InitialFiles::Image
        } else {
            InitialFiles::Empty
        };
        let subpath = mount.subpath.clone().unwrap_or_default().into();
        let source = self.setup.add_volume(VolumeSetup {
            directory,
            subpath,
            target: target.into(),
            read_only: mount.read_only,
            files,
        });
        Ok(bind(&source, target, flags(mount.read_only)))
    }

    fn project_files(&mut self, container: &Container, target: &str, mount: &BindMount) -> Result<String, StartError> {
        let Some(upload) = &mount.upload else {
            return Ok(bind(&self.live_path(&mount.path)?, target, flags(mount.read_only)));
        };
        let subpath = upload.subpath.as_deref().unwrap_or_default();
        let Some(volume) = &upload.volume else { return self.package(container, target, &upload.package, subpath) };
        let package = package_directory(self.host, &upload.package).map_err(StartError::permanent)?;
        let source = self.setup.add_volume(VolumeSetup {
            directory: self.launch.volume(volume)?.to_owned(),
            subpath: Path::new(icefield_spec::BindUpload::FILES_DIR).join(subpath),
            target: target.into(),
            read_only: mount.read_only,
            files: InitialFiles::Project { package, overwrite: mount.overwrite },
        });
        Ok(bind(&source, target, flags(mount.read_only)))
    }

    /// Resolves a path in the project of `icefield dev`. Such an agent runs any program as its own user, so this grants nothing new.
    fn live_path(&self, path: &str) -> Result<PathBuf, StartError> {
        let Some(project) = self.host.exec_dir.as_ref().filter(|_| !self.host.separates_users) else {
            return Err(StartError::permanent(format!(
                "bind({path:?}) was not uploaded; `icefield apply FILE` does that"
            )));
        };
        let resolve = |full: &Path| {
            fs::canonicalize(full).map_err(|error| StartError::retryable(format!("cannot bind {path}: {error}")))
        };
        let resolved = resolve(&project.join(path))?;
        if !resolved.starts_with(resolve(project)?) {
            return Err(StartError::retryable(format!(
                "cannot bind {path}: a symlink leads out of the project directory"
            )));
        }
        // Podman would take the rest for the mount point. A container can choose such a name with a symlink.
        if text(&resolved).contains(':') {
            return Err(StartError::retryable(format!("cannot bind {}: the path contains ':'", resolved.display())));
        }
        Ok(resolved)
    }

    /// Mounts a package, or a path in it. Packages are immutable, so the path cannot turn into a symlink after this check.
    fn package(
        &self,
        container: &Container,
        target: &str,
        package: &Package,
        subpath: &str,
    ) -> Result<String, StartError> {
        let mut source = package_directory(self.host, package).map_err(StartError::permanent)?;
        let root = Handle::open(&source).map_err(StartError::retryable)?;
        let open = |path: &Path| find(&root, path).map_err(StartError::retryable);
        if open(subpath.as_ref())?.is_none_or(|file| file.metadata().is_symlink()) {
            return Err(StartError::permanent(format!("cannot mount {target}: its package has no file {subpath}")));
        }
        for inner in container.mounts.keys().chain(&container.tmpfs).chain(self.launch.unit.files.keys()) {
            if let Ok(within) = Path::new(inner).strip_prefix(target)
                && open(&Path::new(subpath).join(within))?.is_none()
            {
                let within = within.display();
                return Err(StartError::permanent(format!(
                    "cannot mount {inner}: the directory at {target} is read-only, and has no {within}; create an empty one in it"
                )));
            }
        }
        source.extend(Path::new(subpath));
        Ok(bind(&source, target, "ro"))
    }
}

/// Returns the key of the volume behind a mount.
fn volume_of(mount: &ContainerMount) -> Option<&Name> {
    match mount {
        ContainerMount::Volume(mount) => Some(&mount.volume),
        ContainerMount::Bind(mount) => mount.upload.as_ref()?.volume.as_ref(),
        _ => None,
    }
}
