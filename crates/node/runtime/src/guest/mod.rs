//! The guest agent, which runs inside a virtual machine. It is the agent's own executable, on a read-only disk.
//!
//! - `guest setup` unpacks the identity to `/run/icefield`, and sets up the host name, the network and the volumes.
//! - `guest serve` does what the node asks for over TCP: commands, health checks, copies, new files.
//! - `guest init` is the first process if the guest is a container's image. It starts `guest main`, which does both of the above
//!   and runs the image's program.
//! - `guest enter` becomes a program of the replica.
//!
//! A guest with a system of its own calls the first two itself, or does without them.

mod enter;
mod frame;
mod init;
mod serve;
mod setup;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::process::Command;

use icefield_spec::{Bytes, Stop, Timestamp};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(crate) use self::enter::ImageUser;
pub(crate) use self::frame::{CHUNK_SIZE, Frame};
use crate::context::Context as _;
use crate::launch::{ExecContext, Outcome, fail};

/// The port in the guest on which `guest serve` listens. It is below those that a node gives to replicas.
pub(crate) const CHANNEL_PORT: u16 = 19_999;
/// The size of the config drive, in bytes.
pub(crate) const MAX_IDENTITY_BYTES: usize = 16 << 20;
/// The file name of the [`GuestSpec`] on the config drive.
pub(crate) const SPEC_FILE: &str = "machine.json";

/// The directory to which the config drive is unpacked.
const CONFIG_DIR: &str = "/run/icefield";
/// The directory at which the image of a container is mounted.
const IMAGE_MOUNT_POINT: &str = "/run/root";

/// The settings of a guest.
#[derive(Serialize, Deserialize)]
pub(crate) struct GuestSpec {
    pub(crate) host_name: String,
    /// The token that authenticates the host's requests.
    pub(crate) token: String,
    /// The replica's variables, with its secrets.
    pub(crate) variables: BTreeMap<String, Zeroizing<String>>,
    pub(crate) network: GuestNetwork,
    pub(crate) disks: Vec<GuestDisk>,
    /// The program, if the guest is a container's image.
    pub(crate) program: Option<GuestProgram>,
    /// An RNG seed and the current time, if the guest resumes from a snapshot.
    pub(crate) resumed: Option<([u8; 32], Timestamp)>,
}

impl std::fmt::Debug for GuestSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GuestSpec").field("host_name", &self.host_name).finish_non_exhaustive()
    }
}

/// The settings of the guest's interface to its monitor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuestNetwork {
    pub(crate) address: Ipv4Addr,
    /// The text of `/etc/hosts` for a container's image.
    pub(crate) hosts: String,
    /// The way into the cluster network; `None` for a guest on a bridge, which configures its other interface itself.
    pub(crate) routing: Option<GuestRouting>,
}

/// The default route and the resolver of a guest in the cluster network.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuestRouting {
    pub(crate) gateway: Ipv4Addr,
    pub(crate) mtu: u32,
    /// The text of `/etc/resolv.conf`.
    pub(crate) resolv_conf: String,
}

/// A disk with an ext4 file system that the guest mounts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuestDisk {
    pub(crate) device: String,
    pub(crate) target: String,
    /// True for a volume. Other disks are read-only.
    pub(crate) is_volume: bool,
}

/// The entrypoint and execution settings of a container image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuestProgram {
    pub(crate) arguments: Vec<String>,
    pub(crate) stop: Stop,
    /// The image's own variables, as `NAME=VALUE`.
    pub(crate) image_env: Vec<String>,
    /// `USER` or `USER:GROUP`; empty for root.
    pub(crate) user: String,
    /// The image's working directory; empty for the root.
    pub(crate) workdir: String,
    pub(crate) exec_context: ExecContext,
    pub(crate) read_only_root: bool,
    pub(crate) tmpfs: Vec<String>,
    /// The volumes that are seeded if they are empty, each with its mount point in the image.
    #[serde(default)]
    pub(crate) seeds: Vec<(String, String)>,
    /// The bind mounts.
    pub(crate) binds: Vec<(String, String)>,
}

/// A console line with which the guest's init reports to the monitor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GuestMessage {
    /// The guest is waiting for its config drive, and can be snapshotted.
    Waiting,
    /// The workload has started.
    Ready,
    /// The program cannot be started, for this reason.
    Failed(String),
    /// The workload has exited, and the volumes are synced.
    Exited(i32),
    Signalled(i32),
    OutOfMemory,
}

impl GuestMessage {
    /// Returns the run's outcome, if this message reports one. `memory` is the guest's memory size.
    pub(crate) fn outcome(self, memory: Bytes) -> Option<Outcome> {
        match self {
            Self::Waiting | Self::Ready => None,
            Self::Failed(message) => Some(Outcome::Failed { message }),
            Self::Exited(code) => Some(Outcome::Exited { code, left: None }),
            Self::Signalled(signal) => Some(Outcome::Signalled { signal }),
            Self::OutOfMemory => Some(Outcome::OutOfMemory { limit: Some(memory) }),
        }
    }
}

/// A request of the node to `guest serve`.
#[derive(Serialize, Deserialize)]
pub(crate) struct GuestRequest {
    pub(crate) token: String,
    pub(crate) action: GuestAction,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GuestAction {
    /// Runs a task. A terminal has its rows and columns, and its type.
    Run { task: GuestTask, terminal: Option<([u16; 2], Option<String>)> },
    /// Sends the workload its stop signal.
    Stop,
    /// Replaces files by those of the archive in the input, then sends the image's program a signal.
    Update { signal: Option<i32> },
}

/// An operation that `guest enter` performs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GuestTask {
    /// Runs the image's entrypoint.
    Program,
    Command(Vec<String>),
    Pack(String),
    Unpack(String),
}

/// Runs `guest` with these arguments, and returns the exit status.
pub(crate) fn guest_main(arguments: &[OsString]) -> i32 {
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let done = match words[..] {
        // The kernel adds the words of its command line that it does not know.
        ["init", ..] => init::run_init(),
        ["main"] => init::run_image(),
        ["setup"] => setup::set_up_system().map(|()| 0),
        ["serve"] => read_spec().and_then(|spec| serve::Server::start(spec)?.accept()),
        ["enter", task] => serde_json::from_str(task).map_err(io::Error::other).and_then(enter::enter),
        _ => Err(io::Error::other("usage: guest setup | guest serve")),
    };
    done.unwrap_or_else(|error| fail(&error))
}

fn read_spec() -> io::Result<GuestSpec> {
    let text = std::fs::read(format!("{CONFIG_DIR}/{SPEC_FILE}"))
        .context("read the guest's config; `guest setup` unpacks it from the config drive")?;
    Ok(serde_json::from_slice(&Zeroizing::new(text))?)
}

/// Returns the command that runs `guest` again. This process was started through a loader, which `/proc/self/exe` would name.
fn own_command() -> io::Result<Command> {
    let line = std::fs::read_to_string("/proc/self/cmdline")?;
    let mut words = line.split('\0').take_while(|word| *word != "guest");
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).arg("guest");
    Ok(command)
}

/// Returns the command that runs a task as a part of the replica.
fn enter_command(task: &GuestTask) -> io::Result<Command> {
    let mut command = own_command()?;
    command.arg("enter").arg(serde_json::to_string(task)?);
    Ok(command)
}
