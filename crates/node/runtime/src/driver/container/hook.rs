//! The network of a container.
//!
//! Podman only creates an empty network namespace. It must be connected before the entrypoint runs, so the runtime calls the shim as an
//! OCI hook. The hook configures the namespace, hands the DNS sockets to the monitor, and waits for it to do the rest.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_cgroup::delegate_to_container;
use icefield_spec::Run;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::UnixListener;

use super::spec::ContainerSpec;
use crate::StartError;
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::{Monitor, delete, text};
use crate::driver::{DriverHost, Launch};
use crate::launch::{LaunchSpec, fail, read_spec};
use crate::network::helper::NetworkHelpers;
use crate::network::resolver::{self, DnsSockets};
use crate::network::{ReplicaNetwork, hosts_file, interfaces};

/// The monitor's socket, in the replica's directory. Only the agent's user can reach it.
const SOCKET: &str = "hook/socket";
/// The timeout for the hook's message.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The network settings of a container that does not use host networking.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ContainerNetwork {
    /// The texts of the generated files in `/etc`, by name.
    files: BTreeMap<String, String>,
    is_read_only: bool,
}

impl ContainerNetwork {
    /// Returns the settings for a replica; `None` with host networking.
    pub(super) fn of(host: &DriverHost, launch: &Launch<'_>) -> Result<Option<Self>, StartError> {
        let unit = launch.unit;
        if !unit.run.has_own_network() {
            return Ok(None);
        }
        if !host.has_tools(&["nft"]) {
            return Err(StartError::retryable("a container's network needs nft (Debian: apt install nftables)"));
        }
        let mut files = BTreeMap::new();
        for (name, content) in
            [("hosts", hosts_file(launch)), ("resolv.conf", resolver::resolv_conf(resolver::CONTAINER_ADDRESS))]
        {
            let path = format!("/etc/{name}");
            let is_mounted = matches!(&unit.run, Run::Container(container) if container.mounts.contains_key(&path));
            if !is_mounted && !unit.files.contains_key(&path) {
                files.insert(name.to_owned(), content);
            }
        }
        Ok(Some(Self { files, is_read_only: unit.process.read_only_root }))
    }
}

/// Sets up a container's network when its OCI hook connects to the monitor process.
pub(super) struct NetworkSetup<'a> {
    spec: &'a ContainerNetwork,
    run: &'a LaunchSpec,
    directory: PathBuf,
    listener: UnixListener,
    helpers: NetworkHelpers,
}

impl<'a> NetworkSetup<'a> {
    /// Writes the hook's files, and binds the replica's ports on the host. The working directory must be the replica's.
    pub(super) fn new(spec: &'a ContainerNetwork, run: &'a LaunchSpec, dirs: &ReplicaDir) -> io::Result<Self> {
        let network = ReplicaNetwork::required(run)?;
        let mut helpers = NetworkHelpers::default();
        helpers.start_port_proxy(network, dirs)?;
        delete("hook".as_ref())?;
        fs::DirBuilder::new().mode(0o700).create("hook")?;
        let directory = dirs.root().to_owned();
        let words = [&network.shim[..], &["hook".to_owned(), text(&directory)]].concat();
        let hook = json!({
            "version": "1.0.0",
            "hook": {"path": words[0], "args": words, "timeout": 60},
            "when": {"always": true},
            "stages": ["createRuntime"],
        });
        fs::write("hook/network.json", hook.to_string())?;
        for (name, content) in &spec.files {
            // As under Docker, the container may edit these. So the file of the previous run is not reused.
            delete(name.as_ref())?;
            fs::write(name, content)?;
            fs::set_permissions(name, fs::Permissions::from_mode(0o644))?;
            if let Some(account) = &run.account {
                chown(name, Some(account.uid), Some(account.gid))?;
            }
        }
        Ok(Self { spec, run, directory, listener: UnixListener::bind(SOCKET)?, helpers })
    }

    /// Adds the options that come before `run`.
    pub(super) fn add_global_options(&self, podman: &mut Command) {
        podman.arg("--hooks-dir").arg(self.directory.join("hook"));
    }

    /// Returns the options of `podman run` for the container that creates the network namespace.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options = self.file_options();
        // As under Docker, every user of the container may listen on its low ports.
        options.extend(["--network=none", "--sysctl=net.ipv4.ip_unprivileged_port_start=0"].map(str::to_owned));
        options
    }

    /// Returns the options that mount `/etc/hosts` and `/etc/resolv.conf`.
    pub(super) fn file_options(&self) -> Vec<String> {
        let mode = if self.spec.is_read_only { "ro" } else { "rw" };
        let mount = |name: &String| format!("--volume={}:/etc/{name}:{mode}", self.directory.join(name).display());
        self.spec.files.keys().map(mount).collect()
    }

    /// Accepts the hook's connection. Without a network setup, it never returns.
    pub(super) async fn accept_hook(setup: Option<&Self>) -> io::Result<UnixStream> {
        match setup {
            Some(setup) => setup.listener.accept().await?.0.into_std(),
            None => std::future::pending().await,
        }
    }

    /// Serves DNS on the sockets that the hook has opened in the container, starts slirp4netns in user mode, and lets the hook go on.
    pub(super) fn connect(&mut self, mut hook: UnixStream, container: &ContainerSpec) -> io::Result<()> {
        let network = ReplicaNetwork::required(self.run)?;
        let Attached { pid, dns } = Attached::receive(&hook)?;
        dns.serve(self.run)?;
        self.helpers.start_slirp(network, &namespace_path(pid))?;
        if let Some(user) = container.systemd_user {
            delegate_to_container(pid.as_raw_nonzero().get().unsigned_abs(), user)
                .context("delegate the container's cgroup")?;
        }
        hook.write_all(b"!")
    }

    /// Fails if a process that the network depends on has exited.
    pub(super) fn check(&self, monitor: &Monitor) -> io::Result<()> {
        self.helpers.check(monitor)
    }
}

/// The hook's message to the monitor: the PID as text, with the sockets attached. A message without sockets is an error.
struct Attached {
    pid: Pid,
    dns: DnsSockets,
}

impl Attached {
    fn send(&self, monitor: &UnixStream) -> io::Result<()> {
        let sockets = [self.dns.udp.as_fd(), self.dns.tcp.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        let pid = self.pid.as_raw_nonzero().to_string();
        sendmsg(monitor, &[IoSlice::new(pid.as_bytes())], &mut control, SendFlags::empty())?;
        Ok(())
    }

    fn receive(hook: &UnixStream) -> io::Result<Self> {
        hook.set_nonblocking(false)?;
        hook.set_read_timeout(Some(TIMEOUT))?;
        let mut buffer = [0; 1_024];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = rustix::io::retry_on_intr(|| {
            recvmsg(hook, &mut [IoSliceMut::new(&mut buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        let message = String::from_utf8_lossy(&buffer[..received.bytes]);
        if let Some(RecvAncillaryMessage::ScmRights(mut sockets)) = control.drain().next()
            && let Some(udp) = sockets.next()
            && let Some(tcp) = sockets.next()
            && let Some(pid) = message.parse().ok().and_then(Pid::from_raw)
        {
            return Ok(Self { pid, dns: DnsSockets { udp: udp.into(), tcp: tcp.into() } });
        }
        Err(io::Error::other(format!("cannot set up the container's network: {message}")))
    }
}

fn namespace_path(pid: Pid) -> PathBuf {
    format!("/proc/{}/ns/net", pid.as_raw_nonzero()).into()
}

/// Runs as the hook for the replica in `directory`, and returns the exit status.
pub(crate) fn network_hook(directory: &Path) -> i32 {
    run_hook(directory).map_or_else(|error| fail(&error), |()| 0)
}

fn run_hook(directory: &Path) -> io::Result<()> {
    std::env::set_current_dir(directory)?;
    let spec = read_spec(&ReplicaDir::new(directory)).map_err(io::Error::other)?;
    let network = ReplicaNetwork::required(&spec)?;
    let attached = attach(&spec, network);
    let mut monitor = UnixStream::connect(SOCKET).context("connect to the container's monitor process")?;
    match attached {
        Ok(attached) => attached.send(&monitor)?,
        Err(error) => {
            // Some runtimes discard a hook's output.
            monitor.write_all(error.to_string().as_bytes())?;
            return Err(error);
        }
    }
    monitor.read_exact(&mut [0])?;
    if network.attachment.is_user_mode() {
        interfaces::route_through_slirp()?;
    }
    Ok(())
}

/// Connects the container to its node, and moves this process into its network namespace. Without root, Podman runs the hook in the
/// user namespace that owns both.
fn attach(spec: &LaunchSpec, network: &ReplicaNetwork) -> io::Result<Attached> {
    let state: Value = serde_json::from_reader(io::stdin().lock().take(16 << 20))?;
    let pid = state["pid"].as_u64().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the OCI runtime reported no PID"))?;
    let attachment = &network.attachment;
    let netlink = interfaces::attach(attachment, &File::open(namespace_path(pid))?, spec.is_node_on_loopback()?)?;
    netlink.add_address(interfaces::index(&netlink, interfaces::VETH)?, attachment.address.into())?;
    Ok(Attached { pid, dns: DnsSockets::bind_in_container(&network.path).context("redirect DNS")? })
}
