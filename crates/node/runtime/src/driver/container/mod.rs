//! The container driver, based on Podman.
//!
//! The monitor runs `podman run --detach --log-driver=passthrough`. Podman exits as soon as the container runs. Its `conmon` is reparented
//! to the monitor, and exits with the container's status. The container writes to the monitor's pipe. So there is no Podman daemon, and no
//! polling.
//!
//! - `spec` and `options` turn a unit into options of Podman.
//! - `run` is the monitor's work. `pod`, `environment` and `streams` handle single containers for it.
//! - `mounts` has the options for mounts; `mount_setup` prepares their sources before the first container starts, using `idmap`.
//! - `hook` runs between the creation of the container's network namespace and the start of its program.
//! - `check` proves that the machine can run a container.
//! - `enter` does tasks in a running container, and `one_off` starts another beside it.
//! - `closure` makes the root of a container without an image.
//! - `nixos` and `terminal` have what a container with its own systemd needs besides.

mod check;
mod closure;
mod enter;
mod environment;
mod hook;
mod idmap;
mod mount_setup;
mod mounted_image;
mod mounts;
mod nixos;
mod one_off;
mod options;
mod pod;
mod run;
mod spec;
mod streams;
mod terminal;

use std::fs;
use std::io;
use std::path::PathBuf;

use icefield_spec::{Image, Unit};
use rustix::process::geteuid;

pub use self::enter::container_listeners;
pub(crate) use self::hook::network_hook;
pub(crate) use self::mount_setup::set_up_mounts;
use self::spec::ContainerSpec;
use super::sandbox::{self, NodeImage, Podman, monitor_main, run_tool};
use super::{Driver, DriverHost, DriverSpec, Launch, built_closure};
use crate::data::trash::delete_or_warn;
use crate::data::{DataDir, ReplicaDir};
use crate::launch::{ExecError, LaunchSpec, Task, fail, join_monitor_cgroups, take_secret_variables};
use crate::{Account, StartError};

/// Marker files in a replica's directory. They exist while Podman may still hold its container, or secrets for it.
const CONTAINER_MARKER_FILE: &str = "container";
const SECRETS_MARKER_FILE: &str = "container-secrets";
const ONE_OFF_MARKER_FILE: &str = "container-one-off";
/// The record of the container's init process, in a replica's directory.
const INIT_PROCESS_FILE: &str = "container.json";

/// Runs containers that share the kernel of their node.
#[derive(PartialEq, Eq)]
pub(super) enum ContainerDriver {
    /// For `container(…)`.
    Application,
    /// For `nixos(…)`.
    Nixos,
}

impl Driver for ContainerDriver {
    fn name(&self) -> &'static str {
        match self {
            Self::Application => "container",
            Self::Nixos => "nixos",
        }
    }

    fn is_available(&self, host: &DriverHost) -> bool {
        // Only root can delegate a cgroup to a container.
        host.has_tools(&["podman"]) && (*self == Self::Application || host.has_nix() && geteuid().is_root())
    }

    fn has_check(&self) -> bool {
        true
    }

    fn check(&self, host: &DriverHost, groups: &[PathBuf]) -> io::Result<()> {
        check::run_tiny_container(host, groups, *self == Self::Nixos)
    }

    fn prepare(&self, host: &DriverHost, unit: &Unit, system: &str) -> io::Result<()> {
        let podman = Podman::open(host)?;
        if unit.run.closures().is_some() {
            closure::prepare(host, built_closure(unit, system).map_err(io::Error::other)?)?;
        }
        for container in unit.run.containers().filter(|container| !matches!(container.image, Image::Nix { .. })) {
            NodeImage::of_container(host, container, system).map_err(io::Error::other)?.load(&podman)?;
        }
        Ok(())
    }

    fn account(&self, _host: &DriverHost, own: Option<Account>) -> Option<Account> {
        Some(Account { names: None, ..own? })
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        spec::build_spec(host, launch)
    }

    fn start(&self, spec: &LaunchSpec, dirs: &ReplicaDir, supervisor: &str) -> Result<(), ExecError> {
        let secrets = take_secret_variables(spec)?;
        let container = sandbox::settings(spec).map_err(ExecError::Sandbox)?;
        // Podman needs the agent's privileges. But an image decides how much memory it takes, and a container does for its network.
        let join_cgroups = || join_monitor_cgroups(spec);
        monitor_main(dirs, supervisor, join_cgroups, async |monitor, ()| {
            run::run(monitor, spec, dirs, container, secrets).await
        })
    }

    fn exec(&self, spec: &LaunchSpec, dirs: &ReplicaDir, task: &Task) -> i32 {
        // Podman parses the container's /etc/passwd, which can have any size.
        if matches!(task, Task::Command(..) | Task::OneOff(..))
            && let Err(error) = join_monitor_cgroups(spec)
        {
            return fail(&error);
        }
        let done = sandbox::settings(spec).and_then(|container| enter::enter(&container, dirs, task));
        done.unwrap_or_else(|error| fail(&error))
    }

    fn clean_up(&self, spec: &LaunchSpec, dirs: &ReplicaDir) {
        let Ok(settings) = sandbox::settings::<ContainerSpec>(spec) else { return };
        let podman = &settings.podman;
        let remove = |record: &str, words: &[&str]| {
            let record = dirs.root().join(record);
            // Without a marker, nothing was created.
            let Ok(names) = fs::read_to_string(&record) else { return };
            let run = || run_tool(podman.command().args(words).args(names.lines()), Podman::TIMEOUT);
            // Podman fails if a container exits while it is being removed; a retry then succeeds.
            let again = |_| {
                std::thread::sleep(std::time::Duration::from_millis(500));
                run()
            };
            if podman.is_set_up()
                && let Err(error) = run().or_else(again).or_else(again)
            {
                tracing::warn!(replica = %spec.replica, %error, "cannot remove the container; Podman may keep leftovers");
            }
            delete_or_warn(&record);
        };
        // The marker names the first container, on which all others depend.
        for marker in [CONTAINER_MARKER_FILE, ONE_OFF_MARKER_FILE] {
            remove(marker, &["rm", "--depend", "--force", "--ignore", "--time=0"]);
        }
        one_off::RunRecord::paths(&settings).iter().for_each(|path| delete_or_warn(path));
        remove(SECRETS_MARKER_FILE, &["secret", "rm"]);
        delete_or_warn(&environment::env_file_path(&settings));
        settings.mounts.clean_up(podman);
    }

    fn prune(&self, host: &DriverHost) {
        if *self == Self::Application {
            NodeImage::unload_unused(host);
            closure::remove_unused(host);
        }
    }

    fn shut_down(&self, dirs: &DataDir) {
        Podman::remove(dirs);
        mount_setup::unpin_all(dirs);
    }
}
