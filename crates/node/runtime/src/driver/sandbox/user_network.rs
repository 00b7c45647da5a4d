use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_spec::{Port, Protocols};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::{delete, inner_ports};
use crate::context::Context as _;
use crate::driver::Launch;
use crate::network::GUEST_ADDRESS;

/// The socket of slirp4netns, in the working directory. A whole path could be too long for a socket.
const SOCKET: &str = "slirp.sock";
/// The startup timeout of slirp4netns.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A host port that is forwarded into a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forward {
    pub(crate) protocol: Protocol,
    pub(crate) from: SocketAddr,
    pub(crate) to: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

impl Forward {
    pub(crate) const fn tcp(from: SocketAddr, to: u16) -> Self {
        Self { protocol: Protocol::Tcp, from, to }
    }

    /// Returns the host address. User-mode networking requires IPv4.
    pub(crate) fn ipv4(&self) -> io::Result<Ipv4Addr> {
        match self.from.ip() {
            IpAddr::V4(address) => Ok(address),
            IpAddr::V6(address) => {
                Err(io::Error::other(format!("cannot forward ports from {address}: user-mode networking needs IPv4")))
            }
        }
    }
}

/// Returns the ports of a replica, with their numbers on the node and in its sandbox. Their address is unspecified until
/// [`listening_address`] fills it in.
pub(crate) fn forwards(launch: &Launch<'_>) -> Vec<Forward> {
    let inner = inner_ports(launch.unit, &launch.incarnation.ports);
    let mut forwards = Vec::new();
    for ((name, number), to) in launch.incarnation.ports.iter().zip(inner.into_values()) {
        let protocols = launch.unit.ports.get(name).copied().unwrap_or(Port::Dynamic).claim(*number).protocols;
        let from = (Ipv4Addr::UNSPECIFIED, *number).into();
        forwards.extend((protocols != Protocols::Udp).then_some(Forward { protocol: Protocol::Tcp, from, to }));
        forwards.extend((protocols != Protocols::Tcp).then_some(Forward { protocol: Protocol::Udp, from, to }));
    }
    forwards
}

/// Looks up the node's address, and makes it that of `forwards`. It blocks if the node is known by a host name.
pub(crate) fn listening_address(node: &str, forwards: &mut [Forward]) -> io::Result<IpAddr> {
    let found = (node, 0).to_socket_addrs().context(format_args!("resolve {node}"))?;
    let address = found.map(|found| found.ip()).min_by_key(IpAddr::is_ipv6);
    let address = address.ok_or_else(|| io::Error::other(format!("{node} has no address")))?;
    forwards.iter_mut().for_each(|forward| forward.from.set_ip(address));
    Ok(address)
}

/// The device that slirp4netns uses in a network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tap {
    /// slirp4netns creates `tap0`, with an address and a route.
    Configured,
    /// The namespace has a `tap0` that leads to a guest.
    Bridged,
}

/// User-mode networking (slirp4netns) for a process's network namespace. It needs no privileges, and changes nothing on the host.
pub(crate) struct UserNetwork {
    pub(crate) process: Pid,
}

impl UserNetwork {
    /// Connects the network namespace of `target`, and forwards ports into it. `path` is searched for the program.
    pub(crate) async fn start(path: &str, target: Pid, tap: Tap, forwards: &[Forward]) -> io::Result<Self> {
        delete(Path::new(SOCKET))?;
        let namespaces = format!("/proc/{}/ns", target.as_raw_nonzero());
        let mut command = Command::new("slirp4netns");
        command.env_clear().env("PATH", path).args(["--enable-seccomp", "--api-socket", SOCKET, "--netns-type=path"]);
        if tap == Tap::Configured {
            command.args(["--configure", "--mtu=65520"]);
        }
        // Never add `--enable-sandbox`: as root, version 1.2 then unmounts what is mounted below the node's shared mounts.
        if !rustix::process::geteuid().is_root() {
            command.arg(format!("--userns-path={namespaces}/user"));
        }
        command.arg(format!("{namespaces}/net")).arg("tap0");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut child =
            child.context("start slirp4netns for user-mode networking (Debian: apt install slirp4netns)")?;
        let started = tokio::time::Instant::now();
        // It answers only when the device is ready.
        while request(&json!({"execute": "list_hostfwd"})).await.is_err() {
            if started.elapsed() > TIMEOUT || child.try_wait()?.is_some() {
                let _ = child.kill();
                let errors = io::read_to_string(child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?)?;
                let reason = errors.lines().find(|line| !line.starts_with("WARNING")).unwrap_or("timed out");
                return Err(io::Error::other(format!("slirp4netns cannot set up the network: {reason}")));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        for forward in forwards {
            let arguments = json!({
                "proto": forward.protocol,
                "host_addr": forward.ipv4()?,
                "host_port": forward.from.port(),
                "guest_addr": GUEST_ADDRESS,
                "guest_port": forward.to,
            });
            if request(&json!({"execute": "add_hostfwd", "arguments": arguments})).await?.get("error").is_some() {
                let hint = if forward.from.port() < 1024 { ", or is a privileged port" } else { "" };
                return Err(io::Error::other(format!("cannot listen on {}: it is in use{hint}", forward.from)));
            }
        }
        Ok(Self { process: Pid::from_child(&child) })
    }
}

async fn request(request: &Value) -> io::Result<Value> {
    let exchange = async {
        let mut stream = UnixStream::connect(SOCKET).await?;
        stream.write_all(request.to_string().as_bytes()).await?;
        stream.shutdown().await?;
        let mut reply = Vec::new();
        stream.take(64 << 10).read_to_end(&mut reply).await?;
        Ok(serde_json::from_slice(&reply)?)
    };
    tokio::time::timeout(TIMEOUT, exchange).await?
}
