//! The DNS server of a sandbox. Its sockets are in the sandbox's network namespace, and its process is in the host's. It responds from a
//! file, so it works while the agent is down.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_dns::{ReplicaResolver, serve_replica};

use super::{MONITOR_ADDRESS, ReplicaNetwork, namespace};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::run_tool;
use crate::launch::{LaunchSpec, enter_replica, read_spec};

/// The server's address in a container. It is Docker's, which some configurations name.
pub(crate) const CONTAINER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
pub(super) const DNS_PORT: u16 = 53;
const NFT_TIMEOUT: Duration = Duration::from_secs(30);

/// The sockets of a DNS server.
pub(crate) struct DnsSockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
}

impl DnsSockets {
    fn bind(address: Ipv4Addr, port: u16) -> io::Result<Self> {
        Ok(Self { udp: UdpSocket::bind((address, port))?, tcp: TcpListener::bind((address, port))? })
    }

    /// Binds random ports in the caller's network namespace, and redirects DNS for [`CONTAINER_ADDRESS`] to them. The container can
    /// then bind port 53 itself. `path` is searched for `nft`.
    pub(crate) fn bind_in_container(path: &str) -> io::Result<Self> {
        let sockets = Self::bind(CONTAINER_ADDRESS, 0)?;
        let udp = sockets.udp.local_addr()?;
        let tcp = sockets.tcp.local_addr()?;
        let rules = format!(
            "table ip icefield_dns {{
                chain output {{
                    type nat hook output priority -100;
                    ip daddr {CONTAINER_ADDRESS} udp dport {DNS_PORT} dnat to {udp};
                    ip daddr {CONTAINER_ADDRESS} tcp dport {DNS_PORT} dnat to {tcp};
                }};
            }}"
        );
        run_tool(Command::new("nft").env_clear().env("PATH", path).arg(rules).stdin(Stdio::null()), NFT_TIMEOUT)?;
        Ok(sockets)
    }

    /// Responds to the replica's queries, in tasks of the current runtime.
    pub(crate) fn serve(self, spec: &LaunchSpec) -> io::Result<()> {
        let attachment = &ReplicaNetwork::required(spec)?.attachment;
        let resolver = ReplicaResolver {
            names: attachment.names.clone(),
            service: spec.replica.service.clone(),
            address: attachment.address,
        };
        serve_replica(self.udp, self.tcp, resolver)
    }
}

/// Serves DNS to the guest behind the network namespace at `path`, as the replica's user.
pub(super) fn start_for_guest(dirs: &ReplicaDir, path: &Path) -> io::Result<()> {
    let spec = read_spec(dirs).map_err(io::Error::other)?;
    let bound = namespace::in_thread(|| {
        namespace::enter(&File::open(path)?)?;
        Ok([DnsSockets::bind(MONITOR_ADDRESS, DNS_PORT)?, DnsSockets::bind(CONTAINER_ADDRESS, DNS_PORT)?])
    });
    let bound = bound.context("serve DNS to the guest")?;
    enter_replica(&spec, dirs).map_err(io::Error::other)?;
    bound.into_iter().try_for_each(|sockets| sockets.serve(&spec))
}

/// Returns the text of `/etc/resolv.conf` for a sandbox whose DNS server is at `server`.
pub(crate) fn resolv_conf(server: Ipv4Addr) -> String {
    // A machine without the file has no search list.
    with_search_list(server, &icefield_fs::read_lossy("/etc/resolv.conf").unwrap_or_default())
}

fn with_search_list(server: Ipv4Addr, of_host: &str) -> String {
    // With `ndots:0`, the name of a service wins over a host in one of the search domains.
    let mut text = format!("nameserver {server}\noptions ndots:0\n");
    let is_search_list = |line: &&str| matches!(line.split_whitespace().next(), Some("search" | "domain"));
    if let Some(line) = of_host.lines().rfind(is_search_list) {
        text.extend([line, "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_search_list_of_the_host_is_kept() {
        let host = "domain a.test\nnameserver 192.0.2.1\nsearch b.test c.test\n# search d.test\noptions ndots:5\n";
        let expected = "nameserver 127.0.0.11\noptions ndots:0\nsearch b.test c.test\n";
        assert_eq!(with_search_list(CONTAINER_ADDRESS, host), expected);
    }
}
