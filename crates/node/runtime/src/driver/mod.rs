//! Drivers: each runs one kind of unit. [`Driver`] is their contract, and `tests/common/conformance.rs` holds all of them to it.
//!
//! A new driver is a module here, and a line in `DRIVERS`.

mod container;
mod ephemeral;
mod exec;
mod host;
mod microvm;
mod nix;
mod package;
mod proxy;
pub mod sandbox;
mod search;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use icefield_plan::ReplicaId;
use icefield_spec::{Name, Run, StorePath, Unit};

pub use container::container_listeners;
pub(crate) use container::{network_hook, set_up_mounts};
pub use ephemeral::EphemeralStorage;
pub use host::DriverHost;
pub use host::GuestConfig;
pub use search::{ExecutableNotFound, find_executable};

use crate::data::{DataDir, ReplicaDir};
use crate::launch::{ExecError, Incarnation, LaunchSpec, ProgramSpec, SandboxSpec, Task, exec_program, run_task};
use crate::network::{Attachment, NodeNamespace};
use crate::{Account, StartError};

/// All drivers, in the order in which an agent reports them.
const DRIVERS: &[&dyn Driver] = &[
    &exec::ExecDriver,
    &package::PackageDriver,
    &nix::NixDriver,
    &container::ContainerDriver::Nixos,
    &container::ContainerDriver::Application,
    &microvm::MICROVM_QEMU,
    &microvm::MICROVM_FIRECRACKER,
    &microvm::CONTAINER_QEMU,
    &microvm::CONTAINER_FIRECRACKER,
    &proxy::ProxyDriver::Gateway,
    &proxy::ProxyDriver::Mesh,
];

/// The contract between the agent and the code for one kind of unit.
///
/// | step | method | process |
/// |---|---|---|
/// | check | [`check`](Self::check) at the start, and after a system switch | the agent |
/// | prepare | [`prepare`](Self::prepare) once for a unit, [`build_spec`](Self::build_spec) for each run | the agent |
/// | start | [`start`](Self::start) | a child of the replica's supervisor |
/// | stop | a signal to that child; after the grace period, all of its descendants are killed | the supervisor |
/// | observe | the child's output is the log, and its end is that of the run | the supervisor |
/// | exec | [`exec`](Self::exec), also for health checks and copies | a process of its own |
/// | usage | the replica's cgroups, else the descendants of the supervisor | the agent |
/// | adopt | the supervisor's lock and the records in the replica's directory | the next agent |
/// | clean up | [`clean_up`](Self::clean_up) after a run, [`prune`](Self::prune), [`shut_down`](Self::shut_down) | the agent |
///
/// So stopping, observing, measuring and adopting are the same for all drivers, and a driver keeps no state in the agent's memory.
pub trait Driver: Sync {
    /// Returns the name: see [`Run::driver`].
    fn name(&self) -> &'static str;

    /// True if the machine has what the driver needs: see [`Run::driver_requirements`].
    fn is_available(&self, _host: &DriverHost) -> bool {
        true
    }

    /// True if the driver implements [`Self::check`], as those of containers and virtual machines do.
    fn has_check(&self) -> bool {
        false
    }

    /// Runs a tiny workload in the way that replicas run, in these empty cgroups. It blocks.
    fn check(&self, _host: &DriverHost, _groups: &[PathBuf]) -> io::Result<()> {
        Ok(())
    }

    /// Does the slow work that all replicas of a sandboxed unit share, such as unpacking an image. The unit's packages and closures are
    /// present. It blocks, runs beside other calls and beside [`Self::prune`], and must be fast if the work is already done.
    fn prepare(&self, _host: &DriverHost, _unit: &Unit, _system: &str) -> io::Result<()> {
        Ok(())
    }

    /// Returns the host account that runs a replica. Drivers may adjust `own`, the service's account.
    fn account(&self, _host: &DriverHost, own: Option<Account>) -> Option<Account> {
        own
    }

    /// Returns everything that [`Self::start`] needs for one run.
    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError>;

    /// Execs the workload, or monitors it until it exits. `supervisor` is the parent's PID.
    fn start(&self, spec: &LaunchSpec, dirs: &ReplicaDir, supervisor: &str) -> Result<(), ExecError> {
        Err(exec_program(spec, dirs, supervisor))
    }

    /// Runs a task in the execution context of a running replica, with this process's stdio. Returns the exit status.
    fn exec(&self, spec: &LaunchSpec, dirs: &ReplicaDir, task: &Task) -> i32 {
        run_task(spec, dirs, task)
    }

    /// Cleans up a run's resources other than processes, however it exited. It blocks, and must be idempotent.
    fn clean_up(&self, _spec: &LaunchSpec, _dirs: &ReplicaDir) {}

    /// Removes the results of [`Self::prepare`] whose packages are gone. It blocks.
    fn prune(&self, _host: &DriverHost) {}

    /// Removes everything that the driver has on the machine, when no replica runs any more. It blocks.
    fn shut_down(&self, _dirs: &DataDir) {}
}

/// The properties of a replica that a driver needs.
#[derive(Debug)]
pub struct Launch<'a> {
    /// The cluster's name.
    pub cluster: &'a Name,
    /// The replica ID.
    pub id: &'a ReplicaId,
    /// The run ID.
    pub run: u64,
    /// The revision, ports and volumes that the replica starts with.
    pub incarnation: &'a Incarnation,
    /// The definition of the replica.
    pub unit: &'a Unit,
    /// The system of its node, such as `x86_64-linux`.
    pub system: &'a str,
    /// The environment variables: Icefield's and the unit's.
    pub variables: &'a BTreeMap<String, String>,
    /// The Unix user that the replica runs as; `None` for the agent's user.
    pub account: Option<&'a Account>,
    /// The replica's directory.
    pub dirs: &'a ReplicaDir,
    /// The directory of each of its volumes, by key.
    pub volumes: &'a BTreeMap<Name, PathBuf>,
    /// The directory with its rendered configuration files.
    pub files: &'a Path,
    /// The directory with the endpoint files of the services that it uses.
    pub endpoints: &'a Path,
    /// Its place in the cluster network, if it has its own address.
    pub network: Option<&'a Attachment>,
}

impl Launch<'_> {
    /// Returns the directory of the volume `key`.
    ///
    /// # Errors
    /// The replica has no such volume.
    pub fn volume(&self, key: &Name) -> Result<&Path, StartError> {
        let directory = self.volumes.get(key).map(PathBuf::as_path);
        directory.ok_or_else(|| StartError::retryable(format!("its volume {key:?} is not ready")))
    }
}

/// The driver-specific part of a launch spec.
#[derive(Debug)]
pub struct DriverSpec {
    /// The process to execute. For a sandbox, only its environment counts.
    pub program: ProgramSpec,
    /// The container or virtual machine, if there is one.
    pub sandbox: Option<SandboxSpec>,
}

impl From<ProgramSpec> for DriverSpec {
    fn from(program: ProgramSpec) -> Self {
        Self { program, sandbox: None }
    }
}

/// Returns the closure or the package that a unit runs from on nodes of `system`.
pub(crate) fn built_closure<'a>(unit: &'a Unit, system: &str) -> Result<&'a StorePath, StartError> {
    unit.run.store_path_for_system(system).ok_or_else(|| not_built(system))
}

fn not_built(system: &str) -> StartError {
    StartError::permanent(format!("the service was not built for {system}; `icefield apply FILE` builds it"))
}

/// Returns the driver of a run. Programs without a sandbox are all started and entered in the same way.
pub fn driver_of(spec: &LaunchSpec) -> &'static dyn Driver {
    let name = spec.sandbox.as_ref().map(|sandbox| sandbox.driver.as_str());
    DRIVERS.iter().copied().find(|driver| Some(driver.name()) == name).unwrap_or(&exec::ExecDriver)
}

/// Removes the node's private network namespace, and calls [`Driver::shut_down`] of all drivers.
pub fn shut_down_drivers(dirs: &DataDir) {
    NodeNamespace::remove(dirs);
    DRIVERS.iter().for_each(|driver| driver.shut_down(dirs));
}

/// The drivers that work on a machine.
pub struct Drivers {
    /// The machine's tools and directories.
    pub host: DriverHost,
    available: Vec<&'static dyn Driver>,
}

impl Drivers {
    /// Detects which drivers work on `host`.
    pub fn new(host: DriverHost) -> Self {
        let available = DRIVERS.iter().copied().filter(|driver| driver.is_available(&host)).collect();
        Self { host, available }
    }

    /// Adds the drivers of `units` whose programs have disappeared. They fail their checks, but the scheduler leaves their replicas here.
    pub fn keep<'a>(&mut self, units: impl Iterator<Item = &'a Unit>) {
        let used: Vec<&str> = units.map(|unit| unit.run.driver()).collect();
        let names = self.names();
        let is_kept = |driver: &&dyn Driver| {
            names.iter().any(|name| name == driver.name()) || driver.has_check() && used.contains(&driver.name())
        };
        self.available = DRIVERS.iter().copied().filter(is_kept).collect();
    }

    /// Says what a machine needs for the driver `name`.
    pub fn lack_of(name: &str) -> String {
        let needs = Run::driver_requirements(name).unwrap_or("a newer version");
        format!("this agent has no {name} driver, which needs {needs}")
    }

    /// Returns the names that the agent reports to the scheduler.
    pub fn names(&self) -> Vec<String> {
        self.available.iter().map(|driver| driver.name().to_owned()).collect()
    }

    /// Returns the drivers that [`Driver::check`] can try.
    pub fn with_check(&self) -> impl Iterator<Item = &'static dyn Driver> {
        self.available.iter().copied().filter(|driver| driver.has_check())
    }

    /// Returns the driver for a unit, or says what the machine needs for it.
    pub fn of(&self, unit: &Unit) -> Result<&'static dyn Driver, StartError> {
        let name = unit.run.driver();
        let found = self.available.iter().copied().find(|driver| driver.name() == name);
        found.ok_or_else(|| StartError::permanent(Self::lack_of(name)))
    }

    /// Calls [`Driver::prune`] of the available drivers.
    pub fn prune(&self) {
        self.available.iter().for_each(|driver| driver.prune(&self.host));
    }
}

#[cfg(test)]
mod tests;
