//! The microVM driver, based on QEMU or Firecracker. The guest is a NixOS system, any kernel with a root disk, or a container image.
//!
//! All replicas of a unit boot from the same read-only files. A replica gets its name, variables and secrets on a small disk in memory, and
//! the guest agent on another one; see [`crate::guest`]. The serial console is the log.
//!
//! - `boot` finds or generates the files that a unit boots from, using `disks`.
//! - `spec` describes the virtual machine of one replica.
//! - `run` is the monitor's main loop, and `identity` writes the config drive.
//! - `qemu` and `firecracker` start and control the VMMs; `kernel` extracts a compressed kernel, and `snapshot` saves a booted one.
//! - `network` connects the guest, and `client` talks to the guest agent.
//! - `check` proves that the machine can run a guest.

mod boot;
mod check;
mod client;
mod disks;
mod firecracker;
mod identity;
mod kernel;
mod network;
mod qemu;
mod run;
mod snapshot;
mod spec;

use std::io;
use std::path::PathBuf;

use icefield_spec::{Unit, Vmm};

use self::boot::BootFiles;
use self::spec::VmSpec;
use super::sandbox::{self, Podman, monitor_main};
use super::{Driver, DriverHost, DriverSpec, Launch};
use crate::data::{DataDir, ReplicaDir};
use crate::launch::{ExecError, LaunchSpec, Task, enter_replica, fail, join_cgroups, take_secret_variables};
use crate::{Account, StartError};

/// Runs one kind of guest on one VMM.
pub(super) struct MicrovmDriver {
    name: &'static str,
    vmm: Vmm,
    /// True if the guests are images of containers, which boot the node's kernel.
    runs_images: bool,
}

pub(super) const MICROVM_QEMU: MicrovmDriver =
    MicrovmDriver { name: "microvm-qemu", vmm: Vmm::Qemu, runs_images: false };
pub(super) const MICROVM_FIRECRACKER: MicrovmDriver =
    MicrovmDriver { name: "microvm-firecracker", vmm: Vmm::Firecracker, runs_images: false };
pub(super) const CONTAINER_QEMU: MicrovmDriver =
    MicrovmDriver { name: "container-qemu", vmm: Vmm::Qemu, runs_images: true };
pub(super) const CONTAINER_FIRECRACKER: MicrovmDriver =
    MicrovmDriver { name: "container-firecracker", vmm: Vmm::Firecracker, runs_images: true };

impl Driver for MicrovmDriver {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_available(&self, host: &DriverHost) -> bool {
        let has_vmm = match self.vmm {
            Vmm::Qemu => cfg!(target_arch = "x86_64") && host.has_tools(&[qemu::QEMU_EXECUTABLE]),
            // Firecracker is only installed where KVM exists, and reports the error itself if KVM is unusable.
            Vmm::Firecracker => host.has_tools(&[firecracker::EXECUTABLE]),
        };
        let has_guest = !self.runs_images || (host.kernel.is_some() && host.has_tools(&["podman"]));
        has_vmm && has_guest && host.has_tools(&["mke2fs", "ip"])
    }

    fn has_check(&self) -> bool {
        cfg!(target_arch = "x86_64")
    }

    fn check(&self, host: &DriverHost, _groups: &[PathBuf]) -> io::Result<()> {
        check::run_tiny_guest(host, self.vmm)
    }

    fn prepare(&self, host: &DriverHost, unit: &Unit, system: &str) -> io::Result<()> {
        let files = BootFiles::of(host, unit, system).map_err(io::Error::other)?;
        files.generate(host)?;
        match files.snapshot(host, unit) {
            Some(file) if !file.exists() => snapshot::take(host, unit, &files, &file),
            _ => Ok(()),
        }
    }

    fn account(&self, host: &DriverHost, own: Option<Account>) -> Option<Account> {
        let mut account = Account { names: None, ..own? };
        // If `/dev/kvm` belongs to the root group, the service must not be added to that group.
        account.groups.extend(host.kvm.filter(|group| *group != 0));
        Some(account)
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        spec::build_spec(host, launch)
    }

    fn start(&self, spec: &LaunchSpec, dirs: &ReplicaDir, supervisor: &str) -> Result<(), ExecError> {
        let secrets = take_secret_variables(spec)?;
        let prepare = || {
            let machine = sandbox::settings(spec).map_err(ExecError::Sandbox)?;
            // The helpers count against the replica's limits.
            join_cgroups(spec)?;
            let helpers = network::set_up(spec, dirs, &machine).map_err(ExecError::Sandbox)?;
            // A guest that escapes its VM has only the permissions of the service's user.
            enter_replica(spec, dirs)?;
            Ok((machine, helpers))
        };
        monitor_main(dirs, supervisor, prepare, async |monitor, (machine, helpers)| {
            run::run(monitor, spec, machine, helpers, secrets).await
        })
    }

    fn exec(&self, spec: &LaunchSpec, dirs: &ReplicaDir, task: &Task) -> i32 {
        let done = sandbox::settings(spec).and_then(|machine: VmSpec| {
            network::enter(dirs)?;
            enter_replica(spec, dirs).map_err(io::Error::other)?;
            client::run_task(&machine.channel, task)
        });
        done.unwrap_or_else(|error| fail(&error))
    }

    fn prune(&self, host: &DriverHost) {
        disks::delete_unused(host);
    }

    fn shut_down(&self, dirs: &DataDir) {
        if let Err(error) = sandbox::delete(&dirs.machines()) {
            tracing::warn!("{error}");
        }
        Podman::remove(dirs);
    }
}
