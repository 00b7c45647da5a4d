use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_cgroup::has_cgroup_v1;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Signal, geteuid};
use serde::{Deserialize, Serialize};

use super::{delete, random_hex, run_tool};
use crate::context::Context as _;
use crate::data::DataDir;
use crate::data::access::open_to_services;
use crate::data::private::{TMPFS_PATHS, is_in_memory};
use crate::data::record::{self, Durability};
use crate::driver::DriverHost;
use crate::process::{Process, boot_id, signal_process};

/// The directories of Podman's storage that describe containers. They contain the values of secret variables, so they are in memory.
const CONTAINER_STATE_DIRS: [&str; 3] = ["libpod", "overlay-containers", "secrets"];

/// The directories of Podman's storage that hold its images.
const IMAGE_DIRS: [&str; 3] = ["overlay", "overlay-images", "overlay-layers"];

/// The Podman of one agent, with its own storage. Its containers last until the machine reboots, and its images until they are unloaded.
/// A storage that a power cut may have damaged is deleted, so it cannot keep a node from working: the images are then loaded again from
/// their packages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Podman {
    program: PathBuf,
    /// The on-disk storage for images and writable layers.
    pub(crate) directory: PathBuf,
    /// The tmpfs directory, with the state of the containers.
    pub(crate) memory: PathBuf,
    /// The boot ID for which these directories are valid.
    boot: String,
    /// The variables `PATH` and `HOME`.
    pub(crate) path: String,
    home: Option<String>,
    /// The OCI runtime, if not Podman's default.
    runtime: Option<PathBuf>,
    /// True if Podman forgets its containers' layers at a reboot, which takes version 4.4 and root. Otherwise the whole storage goes.
    is_transient: bool,
}

impl Podman {
    /// The timeout for commands that do not copy an image. It includes waiting for other Podman commands.
    pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

    /// Returns the agent's Podman, if it was set up since the last boot.
    pub(crate) fn find(dirs: &DataDir) -> Option<Self> {
        Self::recorded(dirs).filter(Self::is_set_up)
    }

    /// Returns the agent's Podman, and sets it up if necessary.
    pub(crate) fn open(host: &DriverHost) -> io::Result<Self> {
        // The node's network namespace may be created while an image is being prepared.
        static SETUP: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _guard = SETUP.lock();
        let program = host.tool("podman")?;
        // Only runc supports cgroup paths relative to its own, which cgroup v1 requires.
        let runtime = if has_cgroup_v1() { host.tool("runc").ok() } else { None };
        let path = host.tool_path.clone();
        let home = host.base_env.get("HOME").cloned();
        let podman = match Self::find(&host.dirs) {
            Some(known) => Self { program, path, home, runtime, ..known },
            None => {
                let memory = memory_directory(&host.dirs)?;
                let mut probe = Command::new(&program);
                let is_transient = geteuid().is_root()
                    && run_tool(probe.args(["--transient-store", "--version"]), Self::TIMEOUT).is_ok();
                let (directory, boot) = (host.dirs.podman(), boot_id()?);
                let podman = Self { program, directory, memory, boot, path, home, runtime, is_transient };
                podman.set_up().inspect_err(|_| podman.remove_memory())?;
                podman
            }
        };
        record::write(&podman.directory.join("podman.json"), &podman, Durability::ThisBoot)
            .map_err(io::Error::other)?;
        Ok(podman)
    }

    /// True if this Podman's runtime state is still valid, so that its containers may exist.
    pub(crate) fn is_set_up(&self) -> bool {
        boot_id().is_ok_and(|boot| boot == self.boot) && self.memory.exists()
    }

    /// Returns the command line of Podman, without a subcommand.
    pub(crate) fn command(&self) -> Command {
        self.command_for(&self.directory.join("storage"), "run")
    }

    /// Returns a command that runs `program` as root of Podman's user namespace, who owns the files of the images.
    pub(crate) fn userns_root_command(&self, program: &str) -> Command {
        self.unshare(self.command(), program)
    }

    /// Returns the name of each container, with the directory of its writable layer.
    ///
    /// This reads the records of containers/storage, because `podman inspect` takes too long for a disk that is filling up.
    pub(crate) fn writable_layers(&self) -> Vec<(String, PathBuf)> {
        #[derive(Deserialize)]
        struct Container {
            names: Vec<String>,
            layer: String,
        }
        // The file that Podman uses depends on its version.
        let directories = ["overlay-containers", "run/overlay-containers"].map(|name| self.memory.join(name));
        let files = directories.iter().flat_map(|at| [at.join("containers.json"), at.join("volatile-containers.json")]);
        let containers = files.filter_map(|file| serde_json::from_slice::<Vec<Container>>(&fs::read(file).ok()?).ok());
        let layer = |Container { mut names, layer }| {
            Some((names.pop()?, self.directory.join("storage/overlay").join(layer).join("diff")))
        };
        containers.flatten().filter_map(layer).collect()
    }

    /// Returns the directory with a file for each image that is loaded.
    pub(crate) fn images(&self) -> PathBuf {
        self.directory.join("images")
    }

    /// Runs `change`, which adds or removes an image. Podman does not sync what it unpacks, so a mark says that the storage is not to be
    /// trusted after a reboot, until all is on the disk. Nothing waits for that.
    pub(crate) fn change_images(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if !self.is_transient {
            return change();
        }
        let mark = self.unsynced().join(random_hex::<8>()?);
        icefield_fs::write_private(&mark, b"")?;
        let changed = change();
        std::thread::Builder::new().spawn(move || {
            rustix::fs::syncfs(File::open(&mark)?)?;
            fs::remove_file(mark)
        })?;
        changed
    }

    fn unsynced(&self) -> PathBuf {
        self.directory.join("unsynced")
    }

    /// Deletes all Podman state of the agent with this data directory. No container may be running.
    pub(crate) fn remove(dirs: &DataDir) {
        let Some(podman) = Self::find(dirs) else { return };
        let removed = run_tool(podman.command().args(["rm", "--all", "--force", "--time=0"]), Self::TIMEOUT);
        if let Err(error) = removed.and_then(|()| podman.delete_directory()) {
            tracing::warn!(%error, "cannot delete the images in {}", podman.directory.display());
        }
        podman.remove_memory();
    }

    fn recorded(dirs: &DataDir) -> Option<Self> {
        record::read_or_warn(&dirs.podman().join("podman.json"))
    }

    fn set_up(&self) -> io::Result<()> {
        if self.is_transient && fs::read_dir(self.unsynced()).is_ok_and(|mut marks| marks.next().is_none()) {
            match self.set_up_with_images() {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "cannot use the images of the last boot; unpacking them again"),
            }
            delete_except(&self.memory, &[])?;
        }
        self.delete_directory()?;
        self.create_directories()
    }

    fn set_up_with_images(&self) -> io::Result<()> {
        delete_except(&self.directory, &["storage", "images", "unsynced"])?;
        delete_except(&self.directory.join("storage"), &IMAGE_DIRS)?;
        self.create_directories()?;
        // This deletes the writable layers of the last boot's containers.
        run_tool(self.command().args(["system", "prune", "--external", "--force"]), Self::TIMEOUT)
    }

    fn create_directories(&self) -> io::Result<()> {
        // Podman 5 mounts a container's root file system below `TMPDIR`, in a directory that only that container's root can enter.
        for directory in self.directory.parent().into_iter().chain([&*self.directory, &self.directory.join("tmp")]) {
            open_to_services(directory).context(format_args!("create {}", directory.display()))?;
        }
        let storage = self.directory.join("storage");
        for directory in [&storage, &self.images()] {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
            made.context(format_args!("create {}", directory.display()))?;
        }
        if self.is_transient {
            fs::create_dir_all(self.unsynced())?;
        }
        fs::create_dir(self.directory.join("empty"))?;
        for name in CONTAINER_STATE_DIRS {
            // Without root, Podman has made one of them while it deleted the storage of an earlier boot.
            DirBuilder::new().recursive(true).mode(0o700).create(self.memory.join(name))?;
            symlink(self.memory.join(name), storage.join(name))?;
        }
        // The root of each container passes through here to a directory that only it can enter.
        fs::set_permissions(self.memory.join("overlay-containers"), fs::Permissions::from_mode(0o711))?;
        // Since version 4.8, Podman has a database of SQLite instead of the directory `libpod`.
        symlink(self.memory.join("libpod/db.sql"), storage.join("db.sql"))?;
        // The first rootless command leaves a pause process that holds the user namespace. It must not belong to a replica.
        run_tool(self.command().args(["images", "--quiet"]), Self::TIMEOUT).context("use Podman")
    }

    fn command_for(&self, storage: &Path, run: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().env("PATH", &self.path).envs(self.home.iter().map(|path| ("HOME", path)));
        command.env("XDG_RUNTIME_DIR", &self.memory).env("TMPDIR", self.directory.join("tmp"));
        command.arg("--root").arg(storage).arg("--runroot").arg(self.memory.join(run));
        command.arg("--tmpdir").arg(self.memory.join("tmp"));
        command.args(["--cgroup-manager=cgroupfs", "--events-backend=none", "--log-level=error"]);
        command.args(self.is_transient.then_some("--transient-store"));
        if let Some(runtime) = &self.runtime {
            command.arg("--runtime").arg(runtime);
        }
        command.current_dir("/").stdin(Stdio::null());
        command
    }

    fn unshare(&self, mut podman: Command, program: &str) -> Command {
        if geteuid().is_root() {
            let mut command = Command::new(program);
            command.env_clear().env("PATH", &self.path).stdin(Stdio::null());
            return command;
        }
        podman.args(["unshare", program]);
        podman
    }

    /// Deletes the directory on the disk. Without root, its files belong to the subordinate users of the agent's user.
    fn delete_directory(&self) -> io::Result<()> {
        if !self.directory.exists() {
            return Ok(());
        }
        // Podman makes this directory a mount of its own. Without root, only the script below can unmount it.
        let overlay = self.directory.join("storage/overlay");
        let _ = unmount(&overlay, UnmountFlags::DETACH);
        let mut command = self.unshare(self.command_for(&self.memory.join("spare"), "spare-run"), "sh");
        let script = r#"umount -l "$1" 2> /dev/null; exec rm -rf --one-file-system "$0""#;
        let deleted = run_tool(command.args(["-c", script]).arg(&self.directory).arg(overlay), Self::TIMEOUT);
        deleted.context(format_args!("delete {}", self.directory.display()))
    }

    /// Kills the pause process, and deletes the runtime directory.
    fn remove_memory(&self) {
        for file in ["tmp/pause.pid", "libpod/tmp/pause.pid"] {
            // Only one of the files exists, and its process may be gone.
            let pid = fs::read_to_string(self.memory.join(file)).ok().and_then(|pid| pid.trim().parse::<u32>().ok());
            let name = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/comm")).ok()).unwrap_or_default();
            if let Some(process) = pid.and_then(|pid| Process::of(pid).ok())
                && ["catatonit", "podman"].iter().any(|known| name.starts_with(known))
            {
                signal_process(&process, Signal::KILL);
            }
        }
        if let Err(error) = delete(&self.memory) {
            tracing::warn!("{error}");
        }
    }
}

/// Deletes what is in `directory`, except for the entries with these names.
fn delete_except(directory: &Path, kept: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !kept.iter().any(|name| entry.file_name() == *name) {
            delete(&entry.path())?;
        }
    }
    Ok(())
}

/// Creates a tmpfs directory that only the agent can enter. Its path is short, because Podman puts sockets there.
fn memory_directory(dirs: &DataDir) -> io::Result<PathBuf> {
    if let Some(before) = Podman::recorded(dirs) {
        before.remove_memory();
    }
    let name = format!("icefield-{}", random_hex::<6>()?);
    let directories = TMPFS_PATHS.iter().map(Path::new).filter(|directory| is_in_memory(directory));
    let made = directories
        .map(|directory| directory.join(&name))
        .find(|directory| DirBuilder::new().mode(0o700).create(directory).is_ok());
    made.ok_or_else(|| io::Error::other(format!("neither {} is a writable tmpfs", TMPFS_PATHS.join(" nor "))))
}
