//! The parts that containers and virtual machines share.
//!
//! The supervisor of such a replica starts a `Monitor` rather than the workload itself. The monitor starts Podman or the VMM, forwards
//! output and signals, and records readiness and the exit status in the replica's directory ([`RunProgress`]). Everything that it starts
//! stays its descendant, so the replica can be killed without external tools.

mod draft;
mod image;
mod monitor;
mod podman;
mod progress;
mod tool;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use icefield_spec::{Bytes, Package};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use self::draft::Draft;
pub(super) use self::image::{ImageSettings, NodeImage, is_orphaned};
pub(crate) use self::monitor::{Monitor, MonitorEvent, monitor_main};
pub(crate) use self::podman::Podman;
pub use self::progress::RunProgress;
pub(crate) use self::tool::query_tool;
pub use self::tool::run_tool;
pub(crate) use self::tool::{delete, run_tool_with_disk_guard};
use super::{DriverHost, DriverSpec, Launch};
use crate::StartError;
use crate::context::Context as _;
use crate::launch::{LaunchSpec, ProgramSpec, SandboxSpec};
use crate::network::ReplicaNetwork;

/// The directory in a sandbox with a directory for each volume.
pub const VOLUMES_DIR: &str = "/volumes";
/// The directory in a sandbox with the endpoints of the services that the replica uses.
pub const ENDPOINTS_DIR: &str = "/run/icefield/endpoints";
/// The directory in a virtual machine with the replica's files.
pub const FILES_DIR: &str = "/run/icefield/files";

/// Builds the driver spec for a sandbox. `closure` must stay in the store while it runs.
pub(super) fn build_spec(
    host: &DriverHost,
    launch: &Launch<'_>,
    closure: Option<PathBuf>,
    overhead: Bytes,
    settings: &impl Serialize,
) -> Result<DriverSpec, StartError> {
    let sandbox = SandboxSpec {
        driver: launch.unit.run.driver().to_owned(),
        network: ReplicaNetwork::of(host, launch)?,
        overhead,
        settings: serde_json::to_value(settings).map_err(StartError::permanent)?,
    };
    let program = ProgramSpec {
        program: closure.unwrap_or_default(),
        arguments: Vec::new(),
        environment: launch.variables.clone(),
        directory: launch.dirs.work(),
    };
    Ok(DriverSpec { program, sandbox: Some(sandbox) })
}

/// Reads the settings that a driver gave to [`build_spec`].
pub(super) fn settings<T: DeserializeOwned>(spec: &LaunchSpec) -> io::Result<T> {
    let sandbox = spec.sandbox.as_ref().ok_or_else(|| io::Error::other("the replica has no sandbox"))?;
    T::deserialize(&sandbox.settings).context("read the launch spec")
}

/// Returns the host name of a replica.
pub(crate) fn host_name(launch: &Launch<'_>) -> String {
    if let Some(name) = launch.unit.run.containers().next().and_then(|main| main.options.hostname.clone()) {
        return name;
    }
    // With the largest index, the name has the 63 characters that a label may have.
    format!("{:.52}-{}", launch.id.service.name(), launch.id.index)
}

/// Returns the directory of a package on this node.
pub(super) fn package_directory(host: &DriverHost, package: &Package) -> io::Result<PathBuf> {
    let stored =
        package.stored().ok_or_else(|| io::Error::other("the package has not been uploaded to the cluster"))?;
    Ok(host.dirs.packages().path(stored.base_name()))
}

/// Returns `path` if it is a regular file. A package can contain a link to any file of the node.
pub(super) fn regular_file(path: PathBuf) -> io::Result<PathBuf> {
    match path.symlink_metadata().context(format_args!("read {}", path.display()))?.is_file() {
        true => Ok(path),
        false => Err(io::Error::other(format!("{} is not a regular file", path.display()))),
    }
}

/// Returns random bytes from the kernel.
pub(super) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Returns `N` random bytes as hexadecimal digits.
pub(super) fn random_hex<const N: usize>() -> io::Result<String> {
    Ok(random::<N>()?.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns a path as text. The agent's directory is UTF-8, and so is everything that a spec names.
pub(crate) fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
