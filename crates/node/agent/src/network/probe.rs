//! Probes the paths to peers with ICMP echoes through the cluster network. Full-size packets can vanish where small ones pass.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use icefield_plan::NodeNetwork;
use icefield_spec::{ClusterNetwork, Name};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, ipproto, recv, sendto, socket_with,
};

/// The time between two rounds.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
/// The time that a round waits for its replies.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of peers in one round. A large fleet is covered in turns.
const MAX_PEERS: usize = 16;
/// The number of consecutive failed rounds after which a path is reported. By then, a dead peer is known to be lost.
const MAX_FAILURES: u32 = 4;
/// The lengths of an IPv4 header without options, and of an ICMP header, in bytes.
const IP_HEADER: usize = 20;
const ICMP_HEADER: usize = 8;
/// The smallest MTU that `network()` accepts.
const MIN_MTU: usize = 1280;

/// The state of the paths to all peers.
#[derive(Debug, Default)]
pub(super) struct Paths {
    peers: BTreeMap<Name, Path>,
    round: u64,
}

#[derive(Debug, Default)]
struct Path {
    /// The round of the last probe.
    probed: u64,
    /// True once a reply has come. A machine may ignore all echoes.
    has_replied: bool,
    /// The number of consecutive rounds with the same loss.
    failures: u32,
    loss: Option<Loss>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    All,
    FullSize,
}

impl Paths {
    /// Probes the next peers, and blocks for up to [`TIMEOUT`]. `mtu` is that of the tunnel, in bytes.
    pub(super) fn probe(&mut self, network: &NodeNetwork, mtu: usize) -> io::Result<()> {
        let peers = network.peers.iter().filter(|(_, peer)| !peer.lost && !peer.node.link.user_mode);
        let addresses: BTreeMap<&Name, Ipv4Addr> = peers.map(|(name, peer)| (name, peer.node.subnet.addr())).collect();
        let chosen = self.choose(addresses.keys().copied());
        if chosen.is_empty() {
            return Ok(());
        }
        let sizes = [IP_HEADER + ICMP_HEADER, mtu];
        let requests = chosen.iter().flat_map(|name| sizes.map(|size| (addresses[name], size))).collect();
        let unanswered = exchange(network.node.subnet.addr(), requests)?;
        for name in chosen {
            let [small, full] = sizes.map(|size| !unanswered.contains(&(addresses[&name], size)));
            self.record(name, small, full);
        }
        Ok(())
    }

    /// Forgets former peers, and returns those for the next round: the failing ones, and those that have waited longest.
    fn choose<'a>(&mut self, peers: impl Iterator<Item = &'a Name>) -> Vec<Name> {
        self.peers = peers.map(|name| (name.clone(), self.peers.remove(name).unwrap_or_default())).collect();
        self.round += 1;
        let mut order: Vec<_> = self.peers.iter().collect();
        order.sort_by_key(|(_, path)| (path.loss.is_none(), path.probed));
        order.into_iter().take(MAX_PEERS).map(|(name, _)| name.clone()).collect()
    }

    fn record(&mut self, peer: Name, has_small: bool, has_full: bool) {
        let path = self.peers.entry(peer).or_default();
        path.has_replied |= has_small || has_full;
        let loss = (!has_full && path.has_replied).then_some(if has_small { Loss::FullSize } else { Loss::All });
        path.failures = if loss == path.loss { path.failures.saturating_add(1) } else { 1 };
        path.loss = loss;
        path.probed = self.round;
    }

    /// Describes the first path that keeps losing packets.
    pub(super) fn problem(&self, mtu: usize) -> Option<String> {
        let mut failing = self.peers.iter().filter(|(_, path)| path.failures >= MAX_FAILURES);
        failing.find_map(|(name, path)| {
            Some(match path.loss? {
                Loss::All => format!(
                    "no packets reach node {name}; check that UDP port {} is open between them",
                    ClusterNetwork::WIREGUARD_PORT
                ),
                Loss::FullSize => {
                    let lost = format!("large packets to node {name} are lost: small ones pass, but not {mtu} bytes");
                    if mtu > MIN_MTU { format!("{lost}; declare network(mtu = {MIN_MTU})") } else { lost }
                }
            })
        })
    }
}

/// Sends an echo request of each size, in bytes with the IP header, to each address. Returns those without a reply.
fn exchange(source: Ipv4Addr, mut pending: BTreeSet<(Ipv4Addr, usize)>) -> io::Result<BTreeSet<(Ipv4Addr, usize)>> {
    const ECHO_REPLY: u8 = 0;
    let socket = socket_with(AddressFamily::INET, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMP))?;
    bind(&socket, &SocketAddrV4::new(source, 0))?;
    for (address, size) in &pending {
        // A request that cannot be sent, for lack of a route or a session, counts as lost.
        let _ = sendto(&socket, &echo_request(*size - IP_HEADER), SendFlags::DONTWAIT, &SocketAddrV4::new(*address, 0));
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut packet = [0; IP_HEADER + ICMP_HEADER];
    while !pending.is_empty()
        && let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    {
        set_socket_timeout(&socket, Timeout::Recv, Some(left))?;
        match recv(&socket, &mut packet[..], RecvFlags::TRUNC) {
            Ok((_, size)) if packet[IP_HEADER] == ECHO_REPLY => {
                pending.remove(&(Ipv4Addr::new(packet[12], packet[13], packet[14], packet[15]), size));
            }
            Ok(_) | Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(pending)
}

/// Returns an echo request of `length` bytes (RFC 792). All other fields are zero, so its checksum is that of its type.
fn echo_request(length: usize) -> Vec<u8> {
    const TYPE_AND_CODE: u16 = 8 << 8;
    let mut message = [TYPE_AND_CODE.to_be_bytes(), (!TYPE_AND_CODE).to_be_bytes()].concat();
    message.resize(length, 0);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(rounds: &[(bool, bool)]) -> Option<String> {
        let mut paths = Paths::default();
        for (has_small, has_full) in rounds {
            paths.record("two".parse().unwrap(), *has_small, *has_full);
        }
        paths.problem(1420)
    }

    #[test]
    fn only_a_lasting_loss_is_a_problem() {
        let (good, narrow, dead) = ((true, true), (true, false), (false, false));
        assert!(after(&[narrow; 4]).unwrap().contains("network(mtu = 1280)"));
        assert!(after(&[good, dead, dead, dead, dead]).unwrap().contains("no packets reach node two"));
        assert_eq!(after(&[narrow, narrow, good, narrow, narrow]), None);
        assert_eq!(after(&[dead; 9]), None, "it may ignore all echoes");
    }

    #[test]
    fn many_peers_take_turns() {
        let names: Vec<Name> = (0..40).map(|number| format!("n{number}").parse().unwrap()).collect();
        let mut paths = Paths::default();
        for _ in 0..3 {
            paths.choose(names.iter()).into_iter().for_each(|name| paths.record(name, true, true));
        }
        assert!(paths.peers.values().all(|path| path.has_replied));
    }
}
