//! Identifies the service that opened a connection.
//!
//! A node's firewall redirects each user's connections to another local address, so that address names the caller. Without a firewall,
//! the proxy asks the kernel for the user of the calling socket, and for its process if services share a user.

use std::fs;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use icefield_spec::MeshConfig;
use parking_lot::Mutex;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONFIG_LAG_TIMEOUT, Identities, Identity};
use crate::table::Table;
use crate::worker::Proxy;

/// The PIDs of recent callers, most recent first. The next connection is likely to be from one of them.
static RECENT_CALLERS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Returns the local service at the other end of `socket`, if any.
pub(super) async fn identify(proxy: &Proxy, socket: &TcpStream) -> Option<Arc<Identity>> {
    let v4 = |address: SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => Some(SocketAddrV4::new(ip, address.port())),
        IpAddr::V6(_) => None,
    };
    let own = v4(socket.local_addr().ok()?)?;
    let peer = v4(socket.peer_addr().ok()?)?;
    let identities = Arc::clone(&proxy.table().mesh.identities);
    if !proxy.table().mesh.is_redirected {
        return tokio::task::spawn_blocking(move || by_socket(&identities, own, peer)).await.ok()?;
    }
    if own.ip().is_loopback() {
        let has_address = |user: &u32| MeshConfig::address_for_uid(*user) == Some(*own.ip());
        return only(&identities, |identity| identity.local.users.iter().any(has_address));
    }
    // The agent learns a container's address only after the container has started.
    let find = |table: &Table| only(&table.mesh.identities, |identity| identity.local.containers.contains(peer.ip()));
    timeout(CONFIG_LAG_TIMEOUT, proxy.table.until(find)).await.ok()
}

/// Returns the only service that matches `condition`; `None` if several do.
fn only(identities: &Identities, condition: impl Fn(&Identity) -> bool) -> Option<Arc<Identity>> {
    let mut found = identities.all.values().filter(|identity| condition(identity));
    let first = found.next()?;
    found.next().is_none().then(|| first.clone())
}

fn by_socket(identities: &Identities, own: SocketAddrV4, peer: SocketAddrV4) -> Option<Arc<Identity>> {
    // A socket that was closed has no inode, and no user either.
    let (user, inode) = socket_owner(peer, own).filter(|(_, inode)| *inode != 0)?;
    only(identities, |identity| identity.local.users.contains(&user)).or_else(|| {
        let ancestors =
            std::iter::successors(socket_pid(inode), |process| parent(*process).filter(|parent| *parent > 1));
        // The outermost one counts, because a replica chooses the arguments of its own processes.
        ancestors.take(64).filter_map(|process| supervised_by(identities, process)).last()
    })
}

/// Returns the user and the inode of the TCP socket from `source` to `target`; see sock_diag(7).
fn socket_owner(source: SocketAddrV4, target: SocketAddrV4) -> Option<(u32, u32)> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    let address = |address: SocketAddrV4| [&address.ip().octets()[..], &[0; 12]].concat();
    let request = [
        // `nlmsghdr`: length, type, `NLM_F_REQUEST`, sequence number and port.
        &72_u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`: IPv4, TCP, all states, the two ends, any device, and no cookie.
        &[2, 6, 0, 0, 255, 255, 255, 255],
        &source.port().to_be_bytes(),
        &target.port().to_be_bytes(),
        &address(source),
        &address(target),
        &[0; 4],
        &[255; 8],
    ];
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let kernel = kernel.ok()?;
    let mut response = [0; 88];
    rustix::net::send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    rustix::net::recv(&kernel, &mut response, RecvFlags::DONTWAIT).ok()?;
    let number = |at: usize| u32::from_ne_bytes([response[at], response[at + 1], response[at + 2], response[at + 3]]);
    // Without that connection, the kernel answers with a socket that listens at its port.
    let is_found =
        response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && response[22..24] == target.port().to_be_bytes();
    is_found.then(|| (number(80), number(84)))
}

/// Returns the PID of a process that holds the socket with this inode.
fn socket_pid(inode: u32) -> Option<u32> {
    let link = format!("socket:[{inode}]");
    let holds = |process: &u32| {
        let mut files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == link.as_str()))
    };
    let recent = RECENT_CALLERS.lock().clone();
    let found = recent.into_iter().find(holds).or_else(|| {
        let all = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        // Recently started processes are the most likely owners.
        all.collect::<Vec<u32>>().into_iter().rev().find(holds)
    })?;
    let mut recent = RECENT_CALLERS.lock();
    recent.retain(|process| *process != found);
    recent.truncate(31);
    recent.insert(0, found);
    Some(found)
}

fn parent(process: u32) -> Option<u32> {
    let status = fs::read(format!("/proc/{process}/stat")).ok()?;
    String::from_utf8_lossy(&status).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

/// Returns the service that `process` supervises, if it is a shim.
fn supervised_by(identities: &Identities, process: u32) -> Option<Arc<Identity>> {
    let line = fs::read(format!("/proc/{process}/cmdline")).ok()?;
    let is_argument = |directory: &std::path::PathBuf| {
        line.split(|byte| *byte == 0).any(|word| word == directory.as_os_str().as_bytes())
    };
    only(identities, |identity| identity.local.directories.iter().any(is_argument))
}
