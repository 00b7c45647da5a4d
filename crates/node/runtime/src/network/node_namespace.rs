//! The private network namespace of a user-mode node.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_datapath::Netlink;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use rustix::process::{Signal, getegid, geteuid, setsid};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};

use super::{helper, interfaces, namespace, slirp};
use crate::context::Context as _;
use crate::data::DataDir;
use crate::data::record::{self, Durability};
use crate::driver::DriverHost;
use crate::driver::sandbox::{Podman, run_tool};
use crate::process::{Process, signal_process};

/// The records in [`DataDir::network`].
const NAMESPACE_RECORD: &str = "namespace.json";
const UPLINK_RECORD: &str = "uplink.json";
/// The directory with the control sockets of `wireguard-go`.
const WIREGUARD_SOCKETS: &str = "/run/wireguard";
/// The time to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the holder checks that its node still exists.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The private network namespace of a user-mode node. A detached process holds it, so it outlives the agent.
///
/// It comes with a mount namespace in which `/run/wireguard` is private, and without root also with a user namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNamespace {
    holder: Process,
}

/// The slirp4netns process that connects a [`NodeNamespace`] to other nodes.
#[derive(Serialize, Deserialize)]
struct Uplink {
    process: Process,
    udp: SocketAddr,
}

impl NodeNamespace {
    /// Returns the node's namespace, and creates it if necessary. It blocks.
    ///
    /// # Errors
    /// The machine does not let the agent create namespaces, or rootless Podman does not work.
    pub fn open(host: &DriverHost) -> io::Result<Self> {
        if let Some(found) = Self::find(&host.dirs) {
            return Ok(found);
        }
        Self::remove(&host.dirs);
        fs::create_dir_all(host.dirs.network())?;
        let mut command = helper::command(&host.shim, &host.tool_path)?;
        if !geteuid().is_root() && host.has_tools(&["podman"]) {
            // Both ends of a veth must belong to the same user namespace.
            let mut podman = Podman::open(host)?.command();
            podman.arg("unshare").arg(command.get_program()).args(command.get_args());
            command = podman;
        }
        command.arg("create").arg(host.dirs.root()).args(&host.shim);
        run_tool(&mut command, Podman::TIMEOUT).context("create the node's network namespace")?;
        Self::existing(&host.dirs)
    }

    /// Returns the node's namespace, if it exists.
    pub fn find(dirs: &DataDir) -> Option<Self> {
        let recorded: Self = record::read_or_warn(&dirs.network().join(NAMESPACE_RECORD))?;
        recorded.holder.is_alive().then_some(recorded)
    }

    fn existing(dirs: &DataDir) -> io::Result<Self> {
        Self::find(dirs).ok_or_else(|| io::Error::other("the node's network namespace is gone"))
    }

    /// Moves this process into the namespace, and its working directory to `/`. It must have only one thread.
    ///
    /// # Errors
    /// The namespace is gone.
    pub fn enter(&self) -> io::Result<()> {
        ["user", "net", "mnt"].into_iter().try_for_each(|kind| self.join(kind))
    }

    pub(super) fn join(&self, kind: &str) -> io::Result<()> {
        namespace::join(&self.holder, kind).context("enter the node's network namespace")
    }

    /// Opens a pipe that is closed when the holder exits.
    pub(super) fn exit_pipe(&self) -> io::Result<File> {
        File::open(self.holder_file("fd/1")).context("watch the node's network namespace")
    }

    fn holder_file(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.holder.pid()).into()
    }

    /// Routes the namespace to the addresses of other nodes, and forwards the host's address `udp` to the same port in it. It blocks,
    /// and is idempotent.
    ///
    /// # Errors
    /// slirp4netns is missing, or `udp` is in use or not IPv4.
    pub fn connect_uplink(&self, host: &DriverHost, udp: SocketAddr) -> io::Result<()> {
        if let Some(uplink) = Uplink::recorded(&host.dirs) {
            if uplink.udp == udp && uplink.process.is_alive() {
                return Ok(());
            }
            kill_and_wait(&[uplink.process]);
        }
        let mut command = helper::command(&host.shim, &host.tool_path)?;
        run_tool(command.arg("uplink").arg(host.dirs.root()).arg(udp.to_string()), Podman::TIMEOUT)
    }

    /// Kills the uplink and all processes in the node's namespace, if there is one. It blocks.
    pub fn remove(dirs: &DataDir) {
        let mut processes = Self::find(dirs).map(|found| members(&found.holder)).unwrap_or_default();
        processes.extend(Uplink::recorded(dirs).map(|uplink| uplink.process));
        kill_and_wait(&processes);
        for file in [NAMESPACE_RECORD, UPLINK_RECORD, slirp::SOCKET] {
            if let Err(error) = record::delete(&dirs.network().join(file)) {
                tracing::warn!("{error}");
            }
        }
    }
}

impl Uplink {
    fn recorded(dirs: &DataDir) -> Option<Self> {
        record::read_or_warn(&dirs.network().join(UPLINK_RECORD))
    }
}

/// Returns the processes in the network namespace of `holder`, except the caller.
fn members(holder: &Process) -> Vec<Process> {
    let namespace_of = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let Some(namespace) = namespace_of(holder.pid()).filter(|_| holder.is_alive()) else { return Vec::new() };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| *pid != std::process::id() && namespace_of(*pid).as_ref() == Some(&namespace))
        .filter_map(|pid| Process::of(pid).ok())
        .collect()
}

fn kill_and_wait(processes: &[Process]) {
    processes.iter().for_each(|process| signal_process(process, Signal::KILL));
    let started = Instant::now();
    while processes.iter().any(Process::is_alive) && started.elapsed() < KILL_TIMEOUT {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Creates the namespaces, and leaves a recorded holder in them.
pub(super) fn create(dirs: &DataDir, shim: &[&str]) -> io::Result<()> {
    if !geteuid().is_root() {
        become_namespace_root().context("create a user namespace")?;
    }
    namespace::unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS)?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    mount_wireguard_sockets().context(format_args!("mount {WIREGUARD_SOCKETS}"))?;
    interfaces::disable_ipv6("default")?;
    interfaces::share_loopback(&Netlink::open()?)?;
    let mut command = helper::command(shim, "")?;
    // Nothing is written to its stdout; see `NodeNamespace::exit_pipe`.
    let child = command.arg("hold").arg(dirs.root()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let created = NodeNamespace { holder: Process::of(child.id())? };
    record::write(&dirs.network().join(NAMESPACE_RECORD), &created, Durability::ThisBoot).map_err(io::Error::other)
}

fn become_namespace_root() -> io::Result<()> {
    let uid = geteuid().as_raw();
    let gid = getegid().as_raw();
    namespace::unshare(UnshareFlags::NEWUSER)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("0 {gid} 1"))
}

/// Replaces `/run` by a tmpfs with the same directories and links, because only root could create a mount point in the real one.
fn mount_wireguard_sockets() -> io::Result<()> {
    let original = File::open("/run")?;
    mount("tmpfs", "/run", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755")?;
    fs::create_dir(WIREGUARD_SOCKETS)?;
    for entry in fs::read_dir(format!("/proc/self/fd/{}", original.as_raw_fd()))? {
        let entry = entry?;
        let target = Path::new("/run").join(entry.file_name());
        if target == Path::new(WIREGUARD_SOCKETS) {
            continue;
        }
        match mirror(&entry, &target) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn mirror(entry: &fs::DirEntry, target: &Path) -> io::Result<()> {
    let kind = entry.file_type()?;
    if kind.is_symlink() {
        symlink(fs::read_link(entry.path())?, target)?;
    } else if kind.is_dir() {
        fs::create_dir(target)?;
        mount_bind_recursive(entry.path(), target)?;
    }
    Ok(())
}

/// Keeps the namespaces alive, until the node's directory is deleted or names another holder.
pub(super) fn hold(dirs: &DataDir) -> io::Result<()> {
    setsid()?;
    let own = Process::of(std::process::id())?;
    let path = dirs.network().join(NAMESPACE_RECORD);
    // Waiting for the record also keeps a holder that `create` has not started from killing the processes of the host.
    let started = Instant::now();
    while NodeNamespace::find(dirs).is_none_or(|recorded| recorded.holder != own) {
        if started.elapsed() > ORPHAN_CHECK_INTERVAL {
            return Err(io::Error::other("this process does not hold the node's network namespace"));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    loop {
        std::thread::sleep(ORPHAN_CHECK_INTERVAL);
        if let Ok(recorded) = record::read::<NodeNamespace>(&path)
            && recorded.is_none_or(|recorded| recorded.holder != own)
        {
            kill_and_wait(&members(&own));
            return Ok(());
        }
    }
}

/// Starts and records the uplink. It keeps running after this process has exited.
pub(super) fn start_uplink(dirs: &DataDir, udp: &str) -> io::Result<()> {
    let udp: SocketAddrV4 = udp
        .parse()
        .map_err(|_| io::Error::other(format!("cannot listen on {udp}: without root, a node needs an IPv4 address")))?;
    let node = NodeNamespace::existing(dirs)?;
    std::env::set_current_dir(dirs.network())?;
    node.join("user")?;
    let mut child = slirp::start(&mut Command::new(slirp::PROGRAM), &node, &node.holder_file("ns/net"))?;
    let configure = || {
        // The forward comes before the route. An earlier packet would get a random source port, and all later ones too.
        slirp::forward_udp(udp)?;
        node.join("net")?;
        let netlink = Netlink::open()?;
        netlink.add_address(interfaces::index(&netlink, slirp::INTERFACE)?, slirp::CLIENT_ADDRESS.into())?;
        interfaces::route_through_slirp()?;
        let uplink = Uplink { process: Process::of(child.id())?, udp: udp.into() };
        record::write(&dirs.network().join(UPLINK_RECORD), &uplink, Durability::ThisBoot).map_err(io::Error::other)
    };
    let configured = configure();
    if configured.is_err() {
        // It may have exited already.
        let _ = child.kill();
    }
    configured
}
