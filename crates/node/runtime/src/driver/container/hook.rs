//! The network of a container.
//!
//! A rootful node with a non-loopback address uses Podman's bridge, where the kernel forwards the ports. Other nodes use user-mode
//! networking. Both need setup after the network namespace is created and before the entrypoint runs. So the runtime calls the shim as an
//! OCI hook, which calls the monitor and waits for its response.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_cgroup::delegate_to_container;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::process::{Pid, geteuid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};
use tokio::net::UnixListener;

use super::spec::{ContainerNetwork, ContainerSpec};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::{Forward, Tap, UserNetwork, delete, listening_address, text};
use crate::launch::{LaunchSpec, fail};
use crate::network::resolver::Resolver;
use crate::network::{NAME_SERVER, netlink};

/// The monitor's socket, in the replica's directory. Only the agent's user can reach it.
const SOCKET: &str = "hook/socket";
/// The timeout for the hook's message.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sets up a container's network when its OCI hook connects to the monitor process.
pub(super) struct NetworkSetup<'a> {
    spec: &'a ContainerNetwork,
    directory: PathBuf,
    forwards: Vec<Forward>,
    is_in_user_space: bool,
    listener: UnixListener,
    running: Option<UserNetwork>,
}

impl<'a> NetworkSetup<'a> {
    /// Writes the hook's files. The working directory must be the replica's.
    pub(super) fn new(spec: &'a ContainerNetwork, run: &LaunchSpec, dirs: &ReplicaDir) -> io::Result<Self> {
        use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
        let mut forwards = spec.forwards.clone();
        let is_local = listening_address(&run.incarnation.address, &mut forwards)?.is_loopback();
        delete("hook".as_ref())?;
        fs::DirBuilder::new().mode(0o700).create("hook")?;
        let directory = dirs.root().to_owned();
        let own = ["hook".to_owned(), text(&directory), if is_local { "local" } else { "" }.to_owned()];
        let words = [&spec.shim[..], &own].concat();
        let hook = json!({
            "version": "1.0.0",
            "hook": {"path": words[0], "args": words, "timeout": 60},
            "when": {"always": true},
            "stages": ["createRuntime"],
        });
        fs::write("hook/network.json", hook.to_string())?;
        let resolver = spec.resolver.as_ref().map(Resolver::configuration);
        fs::write("resolv.conf", resolver.unwrap_or_else(|| format!("nameserver {NAME_SERVER}\n")))?;
        fs::set_permissions("resolv.conf", fs::Permissions::from_mode(0o644))?;
        let listener = UnixListener::bind(SOCKET)?;
        Ok(Self {
            spec,
            directory,
            forwards,
            is_in_user_space: is_local || !geteuid().is_root(),
            listener,
            running: None,
        })
    }

    /// True if the container is on Podman's bridge.
    pub(super) const fn is_bridged(&self) -> bool {
        !self.is_in_user_space
    }

    /// Adds the options that come before `run`.
    pub(super) fn add_global_options(&self, podman: &mut Command) {
        podman.arg("--hooks-dir").arg(self.directory.join("hook"));
    }

    /// Returns the options of `podman run`.
    pub(super) fn options(&self) -> Vec<String> {
        // As under Docker, every user of the container may listen on its low ports.
        let mut options = vec!["--sysctl=net.ipv4.ip_unprivileged_port_start=0".to_owned()];
        if self.is_in_user_space || self.spec.resolver.is_some() {
            options.push(format!("--volume={}:/etc/resolv.conf:ro", self.directory.join("resolv.conf").display()));
        }
        if self.is_in_user_space {
            options.push("--network=none".into());
        } else {
            options.push("--network=bridge".into());
            options
                .extend(self.forwards.iter().map(|one| format!("--publish={}:{}/{}", one.from, one.to, one.protocol)));
        }
        options
    }

    /// Accepts the hook's connection. Without a network setup, it never returns.
    pub(super) async fn accept_hook(setup: Option<&Self>) -> io::Result<UnixStream> {
        match setup {
            Some(setup) => setup.listener.accept().await?.0.into_std(),
            None => std::future::pending().await,
        }
    }

    /// Takes the sockets that the hook has opened in the container, connects its network, and lets the hook end.
    pub(super) async fn connect(&mut self, mut hook: UnixStream, container: &ContainerSpec) -> io::Result<()> {
        hook.set_nonblocking(false)?;
        hook.set_read_timeout(Some(TIMEOUT))?;
        let mut pid = [0; 4];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::io::retry_on_intr(|| {
            recvmsg(&hook, &mut [IoSliceMut::new(&mut pid)], &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        if let (Some(resolver), Some(RecvAncillaryMessage::ScmRights(mut sockets))) =
            (&self.spec.resolver, control.drain().next())
            && let (Some(udp), Some(tcp)) = (sockets.next(), sockets.next())
        {
            resolver.serve(udp.into(), tcp.into())?;
        }
        let pid = Pid::from_raw(i32::from_ne_bytes(pid))
            .ok_or_else(|| io::Error::other("the container's network hook failed"))?;
        if self.is_in_user_space {
            self.running =
                Some(UserNetwork::start(&container.podman.path, pid, Tap::Configured, &self.forwards).await?);
        }
        if let Some(user) = container.systemd_user {
            delegate_to_container(pid.as_raw_nonzero().get().unsigned_abs(), user)
                .context("delegate the container's cgroup")?;
        }
        hook.write_all(b"!")
    }

    /// Returns the PID of slirp4netns, if it is used.
    pub(super) fn process(&self) -> Option<Pid> {
        self.running.as_ref().map(|network| network.process)
    }
}

/// Runs as the hook for the replica in `directory`, and returns the exit status. `is_local` is true if the node has a loopback address.
pub(crate) fn network_hook(directory: &Path, is_local: bool) -> i32 {
    call_monitor(directory, is_local).map_or_else(|error| fail(&error), |()| 0)
}

fn call_monitor(directory: &Path, is_local: bool) -> io::Result<()> {
    let state: Value = serde_json::from_reader(io::stdin().lock().take(16 << 20))?;
    let pid = state["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.ok_or_else(|| io::Error::other("the OCI runtime reported no PID"))?;
    std::env::set_current_dir(directory)?;
    let mut monitor = UnixStream::connect(SOCKET).context("connect to the container's monitor process")?;
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("enter the container's network namespace")?;
    if is_local {
        netlink::share_loopback()?
    } else {
        disable_ipv6().context("disable IPv6 on the container's interface")?;
        netlink::set_up_loopback()?
    }
    let (udp, tcp) = Resolver::bind()?;
    let sockets = [udp.as_fd(), tcp.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&sockets));
    sendmsg(&monitor, &[IoSlice::new(&pid.to_ne_bytes())], &mut control, SendFlags::empty())?;
    monitor.read_exact(&mut [0])
}

/// Disables IPv6 in this network namespace, except on loopback. The bridge routes none, but a link-local address would bypass the mesh
/// firewall.
fn disable_ipv6() -> io::Result<()> {
    // Podman creates the interface after this hook if the container has a user namespace, and else before.
    for interface in ["default", "eth0"] {
        match fs::write(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6"), "1") {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
