//! slirp4netns, which turns a namespace's packets into sockets of the host. It needs no privileges, and changes nothing on the host.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::NodeNamespace;
use crate::context::Context as _;
use crate::driver::sandbox::delete;

pub(super) const PROGRAM: &str = "slirp4netns";
/// The interface that slirp4netns creates, and its MTU.
pub(super) const INTERFACE: &str = "tap0";
pub(super) const MTU: u32 = 65_520;
/// The address of slirp4netns on that interface, and the one to which it forwards ports.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
pub(super) const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 100);
/// The API socket, in the working directory. A whole path could be too long for a socket.
pub(super) const SOCKET: &str = "slirp.sock";
/// The timeout for the start, and for an API request.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts `command`, which names [`PROGRAM`], and waits until the network namespace at `namespace` has an unconfigured [`INTERFACE`].
/// The process exits when `node` is gone.
pub(super) fn start(command: &mut Command, node: &NodeNamespace, namespace: &Path) -> io::Result<Child> {
    delete(Path::new(SOCKET))?;
    command.arg("--exit-fd=0").stdin(node.exit_pipe()?);
    // Never add `--enable-sandbox`: as root, version 1.2 then unmounts what is mounted below the node's shared mounts.
    command.args(["--enable-seccomp", "--api-socket", SOCKET, "--netns-type=path", &format!("--mtu={MTU}")]);
    if !rustix::process::geteuid().is_root() {
        command.arg("--userns-path").arg(namespace.with_file_name("user"));
    }
    let child = command.arg(namespace).arg(INTERFACE).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = child.context("start slirp4netns for user-mode networking (Debian: apt install slirp4netns)")?;
    let started = Instant::now();
    // It responds only when the interface exists.
    while request(&json!({"execute": "list_hostfwd"})).is_err() {
        if started.elapsed() > TIMEOUT || child.try_wait()?.is_some() {
            // It may have exited already.
            let _ = child.kill();
            let errors = io::read_to_string(child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?)?;
            let reason = errors.lines().find(|line| !line.starts_with("WARNING")).unwrap_or("timed out");
            return Err(io::Error::other(format!("slirp4netns cannot set up the network: {reason}")));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(child)
}

/// Forwards a UDP address of the host to the same port of [`CLIENT_ADDRESS`].
pub(super) fn forward_udp(address: SocketAddrV4) -> io::Result<()> {
    let arguments = json!({
        "proto": "udp",
        "host_addr": address.ip(),
        "host_port": address.port(),
        "guest_addr": CLIENT_ADDRESS,
        "guest_port": address.port(),
    });
    if request(&json!({"execute": "add_hostfwd", "arguments": arguments}))?.get("error").is_some() {
        return Err(io::Error::other(format!("cannot listen on {address}/udp: it is in use, or not this machine's")));
    }
    Ok(())
}

fn request(request: &Value) -> io::Result<Value> {
    let mut stream = UnixStream::connect(SOCKET)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.to_string().as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let mut response = Vec::new();
    stream.take(64 << 10).read_to_end(&mut response)?;
    Ok(serde_json::from_slice(&response)?)
}
