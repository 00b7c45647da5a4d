//! Network volumes: mounted before their replica starts, and unmounted after it exits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use icefield_runtime::driver::find_executable;
use icefield_runtime::launch::Mount;
use icefield_spec::VolumeSource;
use tokio::process::Command;

/// The timeout for each command, so that an unreachable file server cannot block a replica forever.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// The directories that are searched for mount programs in addition to `PATH`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The directory in which the kernel lists the mapped images of Ceph: `0/pool` and `0/name` say which one is `/dev/rbd0`.
const MAPPED_IMAGES: &str = "/sys/bus/rbd/devices";

/// Mounts volumes with the host's mount helpers, looked up in `path`.
#[derive(Debug, Clone)]
pub(crate) struct Mounter {
    path: String,
    /// See [`MAPPED_IMAGES`].
    mapped_images: PathBuf,
}

/// An error while mounting or unmounting a volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("cannot mount the volume at {}: {source}", target.display())]
    Mount { target: PathBuf, source: MountHelperError },
    #[error("cannot unmount {}: {source}", target.display())]
    Unmount { target: PathBuf, source: MountHelperError },
    #[error("cannot unmap {device}, so no other node can use it: {source}")]
    Unmap { device: String, source: MountHelperError },
}

/// An error from a mount helper.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountHelperError {
    #[error("{program} not found on this node; install the package {package}")]
    Missing { program: &'static str, package: &'static str },
    #[error("{command}: {source}")]
    Spawn { command: String, source: io::Error },
    /// The command failed with this message.
    #[error("{command}: {message}")]
    Failed { command: String, message: String },
}

impl Mounter {
    /// Creates a mounter that searches `path` for programs first, and then the usual system directories.
    pub(crate) fn new(path: &str) -> Self {
        Self { path: format!("{path}:{SYSTEM_PATH}"), mapped_images: MAPPED_IMAGES.into() }
    }

    /// Mounts all of `mounts` that are not mounted yet.
    pub(crate) async fn mount(&self, mounts: &[Mount]) -> Result<(), MountError> {
        for mount in mounts {
            if is_mounted(&mount.target) {
                continue;
            }
            let failed = |source| MountError::Mount { target: mount.target.clone(), source };
            for (program, arguments) in self.commands(mount).map_err(failed)? {
                if let Err(error) = run(&program, &arguments).await {
                    // No other node could map a device that stays mapped here.
                    let _ = self.unmap(mount).await;
                    return Err(failed(error));
                }
            }
        }
        Ok(())
    }

    /// Unmounts all of `mounts` that are mounted, and unmaps all of their images that are mapped. Returns an error for each volume
    /// that stays.
    pub(crate) async fn unmount(&self, mounts: &[Mount]) -> Vec<MountError> {
        let mut errors = Vec::new();
        for mount in mounts {
            errors.extend(self.unmount_one(mount).await.err());
        }
        errors
    }

    async fn unmount_one(&self, mount: &Mount) -> Result<(), MountError> {
        let was_mounted = is_mounted(&mount.target);
        if was_mounted {
            let unmounted = match self.find("umount", "mount") {
                Ok(umount) => run(&umount, &[mount.target.display().to_string()]).await,
                Err(error) => Err(error),
            };
            unmounted.map_err(|source| MountError::Unmount { target: mount.target.clone(), source })?;
        }
        // An agent may have exited between the two steps, or the second one may have failed.
        if was_mounted || self.is_mapped(&mount.source) {
            let unmapped = self.unmap(mount).await;
            unmapped.map_err(|source| MountError::Unmap { device: mount.source.device(), source })?;
        }
        Ok(())
    }

    async fn unmap(&self, mount: &Mount) -> Result<(), MountHelperError> {
        let VolumeSource::Rbd { pool, image, .. } = &mount.source else { return Ok(()) };
        run(&self.find("rbd", "ceph-common")?, &["unmap".into(), format!("{pool}/{image}")]).await
    }

    /// True if `source` is an RBD image that is mapped on this node.
    fn is_mapped(&self, source: &VolumeSource) -> bool {
        let VolumeSource::Rbd { pool, image, .. } = source else { return false };
        let is = |file: PathBuf, name: &str| fs::read_to_string(file).is_ok_and(|text| text.trim() == name);
        let devices = fs::read_dir(&self.mapped_images).into_iter().flatten().flatten().map(|device| device.path());
        devices.into_iter().any(|device| is(device.join("pool"), pool) && is(device.join("name"), image))
    }

    /// Returns the commands that mount a volume, in order.
    fn commands(&self, mount: &Mount) -> Result<Vec<(PathBuf, Vec<String>)>, MountHelperError> {
        let mut commands = Vec::new();
        match &mount.source {
            VolumeSource::Host => return Ok(commands),
            VolumeSource::Nfs { .. } => {
                self.find("mount.nfs", "nfs-common")?;
            }
            VolumeSource::Rbd { pool, image, .. } => {
                let rbd = self.find("rbd", "ceph-common")?;
                // With `--exclusive`, Ceph also refuses a second node that tries to map it.
                commands.push((rbd, vec!["map".into(), "--exclusive".into(), format!("{pool}/{image}")]));
            }
        }
        // A tenant chooses what is mounted, so no file on it may grant privileges on this node. The last option wins.
        let options = mount.source.options();
        let mut arguments = ["-t", mount.source.filesystem(), "-o", &options].map(str::to_owned).to_vec();
        arguments.extend([mount.source.device(), mount.target.display().to_string()]);
        commands.push((self.find("mount", "mount")?, arguments));
        Ok(commands)
    }

    fn find(&self, program: &'static str, package: &'static str) -> Result<PathBuf, MountHelperError> {
        find_executable(program, &self.path, Path::new("/")).map_err(|_| MountHelperError::Missing { program, package })
    }
}

/// True if something is mounted on `directory`.
fn is_mounted(directory: &Path) -> bool {
    mounted_within(directory).any(|within| within.is_empty())
}

/// Returns true if something is mounted on `directory` or anywhere in it.
pub(crate) fn has_mounts(directory: &Path) -> bool {
    mounted_within(directory).next().is_some()
}

/// Returns the paths within `directory` on which something is mounted, as the kernel writes them.
fn mounted_within(directory: &Path) -> impl Iterator<Item = String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned()).display().to_string();
    // The kernel writes spaces and similar characters in octal there.
    let written = directory.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011").replace('\n', "\\012");
    let within = |line: &str| {
        let within = line.split(' ').nth(4)?.strip_prefix(&written)?;
        (within.is_empty() || within.starts_with('/')).then(|| within.to_owned())
    };
    mounts.lines().filter_map(within).collect::<Vec<_>>().into_iter()
}

async fn run(program: &Path, arguments: &[String]) -> Result<(), MountHelperError> {
    let command = format!("{} {}", program.display(), arguments.join(" "));
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(MOUNT_TIMEOUT, output).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => Err(MountHelperError::Failed {
            command,
            message: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        }),
        Ok(Err(source)) => Err(MountHelperError::Spawn { command, source }),
        Err(_) => Err(MountHelperError::Spawn { command, source: io::ErrorKind::TimedOut.into() }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Creates programs that record their arguments. `mount` really mounts, but always a local directory. `rbd` lists the image that
    /// is mapped, as the kernel does.
    fn programs(directory: &Path, names: &[&str]) -> Mounter {
        std::fs::create_dir_all(directory.join("export")).unwrap();
        for name in names {
            let real = match *name {
                "mount" => {
                    format!("for last; do :; done; exec /bin/mount --bind {0}/export \"$last\"", directory.display())
                }
                "umount" => "exec /bin/umount \"$@\"".to_owned(),
                "rbd" => format!(
                    "cd {}\nif [ $1 = unmap ]; then exec rm -r images/0; fi\n\
                     mkdir -p images/0 && echo data > images/0/pool && echo db > images/0/name",
                    directory.display()
                ),
                _ => "exit 0".to_owned(),
            };
            let text = format!("#!/bin/sh\necho \"{name} $*\" >> {}/called\n{real}\n", directory.display());
            std::fs::write(directory.join(name), text).unwrap();
            std::fs::set_permissions(directory.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        Mounter { path: directory.display().to_string(), mapped_images: directory.join("images") }
    }

    fn nfs(target: &Path) -> Mount {
        let source = VolumeSource::Nfs {
            server: "10.0.0.5".into(),
            path: "/export/db".into(),
            options: "hard".into(),
            shared: false,
        };
        Mount { target: target.to_owned(), source }
    }

    fn rbd(target: &Path) -> Mount {
        let source = VolumeSource::Rbd { pool: "data".into(), image: "db".into(), filesystem: "xfs".into() };
        Mount { target: target.to_owned(), source }
    }

    #[test]
    fn a_missing_program_is_named_with_its_package() {
        let directory = tempfile::tempdir().unwrap();
        let mounter = programs(directory.path(), &["mount", "umount"]);
        let missing = |mount: Mount| mounter.commands(&mount).unwrap_err().to_string();
        assert_eq!(missing(nfs(directory.path())), "mount.nfs not found on this node; install the package nfs-common");
        assert_eq!(missing(rbd(directory.path())), "rbd not found on this node; install the package ceph-common");
    }

    #[tokio::test]
    async fn an_image_that_is_mapped_but_not_mounted_is_unmapped() {
        let directory = tempfile::tempdir().unwrap();
        let mounter = programs(directory.path(), &["mount", "umount", "rbd"]);
        let mapped = rbd(&directory.path().join("a"));
        let mut other = rbd(&directory.path().join("b"));
        other.source = VolumeSource::Rbd { pool: "data".into(), image: "other".into(), filesystem: "xfs".into() };
        // The agent exits before it can mount the image.
        let (program, arguments) = mounter.commands(&mapped).unwrap().remove(0);
        run(&program, &arguments).await.unwrap();
        let mounts = [mapped, other];
        assert!(mounter.unmount(&mounts).await.is_empty());
        assert!(mounter.unmount(&mounts).await.is_empty());
        let called = std::fs::read_to_string(directory.path().join("called")).unwrap();
        assert_eq!(called.lines().collect::<Vec<_>>(), ["rbd map --exclusive data/db", "rbd unmap data/db"]);
    }

    mod system {
        use super::*;

        #[tokio::test]
        async fn mounts_once_and_unmounts_again() {
            icefield_lab::require::root();
            let directory = tempfile::tempdir().unwrap();
            let mounter = programs(directory.path(), &["mount", "umount", "mount.nfs", "rbd"]);
            let targets = ["a b", "c"].map(|name| directory.path().join(name));
            targets.iter().for_each(|target| std::fs::create_dir(target).unwrap());
            std::fs::write(directory.path().join("export/file"), "kept").unwrap();
            let mounts = [nfs(&targets[0]), rbd(&targets[1])];
            mounter.mount(&mounts).await.unwrap();
            mounter.mount(&mounts).await.unwrap();
            assert!(targets.iter().all(|target| target.join("file").exists() && is_mounted(target)));
            assert!(mounter.unmount(&mounts).await.is_empty());
            assert!(mounter.unmount(&mounts).await.is_empty());
            assert!(targets.iter().all(|target| !target.join("file").exists() && !is_mounted(target)));
            let called = std::fs::read_to_string(directory.path().join("called")).unwrap();
            let [first, second] = targets.map(|target| target.display().to_string());
            let expected = [
                format!("mount -t nfs -o hard,nosuid,nodev 10.0.0.5:/export/db {first}"),
                "rbd map --exclusive data/db".into(),
                format!("mount -t xfs -o nosuid,nodev /dev/rbd/data/db {second}"),
                format!("umount {first}"),
                format!("umount {second}"),
                "rbd unmap data/db".into(),
            ];
            assert_eq!(called.lines().collect::<Vec<_>>(), expected);
        }
    }
}
