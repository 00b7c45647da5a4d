//! The container driver, based on Podman.
//!
//! The monitor runs `podman run --detach --log-driver=passthrough`. Podman exits as soon as the container runs. Its `conmon` is reparented
//! to the monitor, and exits with the container's status. The container writes to the monitor's pipe. So there is no Podman daemon, and no
//! polling.
//!
//! - `spec` turns a unit into options of Podman.
//! - `run` is the monitor's work.
//! - `hook` runs between the creation of the container's network namespace and the start of its program.
//! - `enter` does tasks in a running container.
//! - `nixos` and `terminal` have what a container with its own systemd needs besides.

mod enter;
mod hook;
mod nixos;
mod run;
mod spec;
mod terminal;

use std::fs;
use std::io;
use std::net::Ipv4Addr;

use icefield_spec::{Image, Run, Unit};
use rustix::process::geteuid;

pub(crate) use self::hook::network_hook;
use self::spec::ContainerSpec;
use super::sandbox::{self, NodeImage, Podman, monitor_main, run_tool};
use super::{Driver, DriverHost, DriverSpec, Launch, built_closure};
use crate::data::{DataDir, ReplicaDir, record};
use crate::launch::{ExecError, LaunchSpec, Task, fail, join_monitor_cgroups, take_secret_variables};
use crate::process::Process;
use crate::{Account, StartError};

/// Marker files in a replica's directory. They exist while Podman may still hold its container, or secrets for it.
const CONTAINER_MARKER_FILE: &str = "container";
const SECRETS_MARKER_FILE: &str = "container-secrets";
/// The record of the container's init process, in a replica's directory.
const INIT_PROCESS_FILE: &str = "container.json";

/// The file with the container's address on the bridge, in a replica's directory.
const ADDRESS_FILE: &str = "container.address";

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

    fn prepare(&self, host: &DriverHost, unit: &Unit, system: &str) -> io::Result<()> {
        let podman = Podman::open(host)?;
        match &unit.run {
            Run::Nixos(_) => nixos::prepare(host, built_closure(unit, system).map_err(io::Error::other)?),
            Run::Container(container) if matches!(container.image, Image::Nix { .. }) => Ok(()),
            _ => NodeImage::of(host, unit, system).map_err(io::Error::other)?.load(&podman),
        }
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
        monitor_main(dirs, supervisor, join_cgroups, async |monitor| {
            run::run(monitor, spec, dirs, container, secrets).await
        })
    }

    fn exec(&self, spec: &LaunchSpec, dirs: &ReplicaDir, task: &Task) -> i32 {
        // Podman parses the container's /etc/passwd, which can have any size.
        if matches!(task, Task::Command(..))
            && let Err(error) = join_monitor_cgroups(spec)
        {
            return fail(&error);
        }
        let done = sandbox::settings(spec).and_then(|container| enter::enter(&container, dirs, task));
        done.unwrap_or_else(|error| fail(&error))
    }

    fn clean_up(&self, spec: &LaunchSpec, dirs: &ReplicaDir) {
        let Ok(ContainerSpec { podman, name, .. }) = sandbox::settings(spec) else { return };
        let remove = |record: &str, words: &[&str]| {
            let record = dirs.root().join(record);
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
            let _ = fs::remove_file(record);
        };
        remove(CONTAINER_MARKER_FILE, &["rm", "--force", "--ignore", "--time=0"]);
        remove(SECRETS_MARKER_FILE, &["secret", "rm"]);
        let _ = fs::remove_file(run::env_file_path(&podman, &name));
    }

    fn prune(&self, host: &DriverHost) {
        match self {
            Self::Application => NodeImage::unload_unused(host),
            Self::Nixos => nixos::remove_unused(host),
        }
    }

    fn shut_down(&self, dirs: &DataDir) {
        Podman::remove(dirs);
    }
}

/// Returns the address that Podman has given the running container of a replica, if it is on the bridge.
pub fn bridge_address(dirs: &ReplicaDir) -> Option<Ipv4Addr> {
    let process: Process = record::read(&dirs.root().join(INIT_PROCESS_FILE)).ok()??;
    if !process.is_alive() {
        return None;
    }
    fs::read_to_string(dirs.root().join(ADDRESS_FILE)).ok()?.trim().parse().ok()
}
