//! The self-test of the container drivers.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use icefield_cgroup::prepare_for_runtime;
use icefield_spec::Bytes;

use super::pod::{limit_options, reason};
use super::spec::empty_root;
use super::{nixos, options};
use crate::accounts::ContainerIds;
use crate::driver::DriverHost;
use crate::driver::sandbox::{Podman, run_tool};

const MEMORY: Bytes = Bytes::new(64 << 20);
/// A `podman run` may hang after its container has exited (containers/podman#21504). Replicas that wait for the check must not miss
/// the deadline of their rollout because of that.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs `catatonit --version` in an empty root, with the storage, the OCI runtime, the user namespace and the limits of a replica. That
/// program is static, and `--init` mounts it.
pub(super) fn run_tiny_container(host: &DriverHost, groups: &[PathBuf], is_nixos: bool) -> io::Result<()> {
    host.tool("nft").map_err(|_| io::Error::other("a container's network needs nft (Debian: apt install nftables)"))?;
    let podman = Podman::open(host)?;
    prepare_for_runtime(groups);
    let mut command = podman.command();
    command.args(["run", "--rm", "--replace", "--name=driver.check", "--network=none", "--log-driver=none"]);
    command.args(["--systemd=false", "--sdnotify=ignore", "--passwd=false", "--init", "--entrypoint=/run/podman-init"]);
    command.args(limit_options(groups, Some(MEMORY)));
    command.args(options::rlimits(BTreeMap::new()).map_err(io::Error::other)?);
    if host.separates_users || is_nixos {
        command.args(options::user_namespace(*ContainerIds::HOST_ID_RANGE.start()));
    }
    if is_nixos {
        command.args(nixos::OPTIONS);
    }
    command.args(empty_root(&podman)).arg("--version");
    let result = run_tool(&mut command, FIRST_TIMEOUT).or_else(|error| match error.kind() {
        io::ErrorKind::TimedOut => {
            tracing::warn!(%error, "trying the container driver again");
            run_tool(&mut command, Podman::TIMEOUT)
        }
        _ => Err(error),
    });
    result.map_err(|error| io::Error::other(reason(&error.to_string())))
}
