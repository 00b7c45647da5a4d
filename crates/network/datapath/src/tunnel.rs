//! The WireGuard interface. `wg` configures the kernel's implementation and `wireguard-go` alike.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use icefield_plan::PeerPath;
use icefield_spec::{ClusterNetwork, Name};

use crate::error::failed_to;
use crate::tool::Tool;
use crate::{DatapathConfig, DatapathError, DatapathReport, Netlink, TUNNEL_INTERFACE};

/// The seconds between keepalives. They hold NAT mappings open, and cause the handshakes that show if a tunnel works.
const KEEPALIVE: &str = "25";
/// `REJECT_AFTER_TIME` of the protocol: a working peer has a newer handshake.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);

/// A peer as the interface should have it.
struct DesiredPeer<'a> {
    name: &'a Name,
    is_inbound: bool,
    endpoint: Option<SocketAddr>,
    allowed: BTreeSet<String>,
}

/// A peer as the interface has it.
#[derive(Debug, PartialEq, Eq)]
struct ActualPeer {
    endpoint: Option<SocketAddr>,
    allowed: BTreeSet<String>,
    handshake: Option<SystemTime>,
}

/// Gives the interface exactly the node's peers, and records their state in `report`. Returns the interface's index; `None` if it
/// is not needed.
pub(crate) fn sync(
    netlink: &Netlink,
    config: &DatapathConfig,
    report: &mut DatapathReport,
) -> Result<Option<u32>, DatapathError> {
    let desired = desired_peers(config);
    if desired.is_empty() {
        // wireguard-go exits when its interface is deleted.
        return netlink.delete_link(TUNNEL_INTERFACE).map(|()| None).map_err(failed_to("delete the tunnel"));
    }
    let device = open(netlink)?;
    let dump = Tool::WG.run(&["show", TUNNEL_INTERFACE, "dump"])?;
    let port = ClusterNetwork::WIREGUARD_PORT.to_string();
    let own_key = config.network.node.link.key.as_ref().map(ToString::to_string).unwrap_or_default();
    // Setting the port again would make wireguard-go reopen its socket, and lose packets.
    if !dump.split('\t').skip(1).take(2).eq([own_key.as_str(), port.as_str()]) {
        set(["private-key", &config.key_file.to_string_lossy(), "listen-port", &port].map(str::to_owned).into())?;
    }
    netlink.set_up(device, Some(report.mtu)).map_err(failed_to(format!("listen on UDP port {port} for WireGuard")))?;

    let mut actual = parse_peers(&dump);
    // Peers learn of each other at different moments, so the first handshake may be refused. WireGuard would repeat it only after
    // five seconds, but does so at once for a peer that is added again.
    let removed = actual
        .extract_if(.., |key, peer| !desired.contains_key(key) || peer.handshake.is_none() && peer.endpoint.is_some());
    set(removed.flat_map(|(key, _)| ["peer".into(), key, "remove".into()]).collect())?;

    let mut changes = Vec::new();
    for (key, peer) in desired {
        let known = actual.get(&key);
        let is_connected = known
            .and_then(|known| known.handshake)
            .is_some_and(|time| time.elapsed().unwrap_or_default() < SESSION_LIFETIME);
        if !is_connected {
            report.disconnected.insert(peer.name.clone());
        }
        if peer.is_inbound
            && let Some(endpoint) = known.and_then(|known| known.endpoint).or(peer.endpoint)
        {
            report.inbound_endpoints.insert(peer.name.clone(), endpoint);
        }
        // A connected peer has the endpoint that its packets come from. But NAT lets none in from a new address.
        let has_moved =
            config.network.node.link.behind_nat && known.is_some_and(|known| known.endpoint != peer.endpoint);
        let keeps_endpoint = is_connected && !has_moved;
        if keeps_endpoint && known.is_some_and(|known| known.allowed == peer.allowed) {
            continue;
        }
        changes.extend(["peer".into(), key, "allowed-ips".into(), Vec::from_iter(peer.allowed).join(",")]);
        changes.extend(["persistent-keepalive".into(), KEEPALIVE.into()]);
        if !keeps_endpoint && let Some(endpoint) = peer.endpoint {
            changes.extend(["endpoint".into(), endpoint.to_string()]);
        }
    }
    set(changes)?;
    Ok(Some(device))
}

/// Returns the index of the interface, which it creates if necessary.
fn open(netlink: &Netlink) -> Result<u32, DatapathError> {
    let find = || netlink.link(TUNNEL_INTERFACE).map_err(failed_to("find the tunnel"));
    if find()?.is_none() && netlink.add_wireguard(TUNNEL_INTERFACE).is_err() {
        Tool::WIREGUARD_GO.run(&[TUNNEL_INTERFACE])?;
    }
    Ok(find()?.ok_or_else(|| failed_to("create the tunnel")(io::ErrorKind::NotFound.into()))?.index)
}

fn set(arguments: Vec<String>) -> Result<(), DatapathError> {
    if arguments.is_empty() {
        return Ok(());
    }
    Tool::WG.run(&[vec!["set".into(), TUNNEL_INTERFACE.into()], arguments].concat()).map(drop)
}

/// Returns the peers by public key. The relay also gets the subnets that it forwards for.
fn desired_peers(config: &DatapathConfig) -> BTreeMap<String, DesiredPeer<'_>> {
    let mut desired = BTreeMap::new();
    for peer in config.network.peers.values() {
        let hop = match &peer.path {
            PeerPath::Direct => None,
            PeerPath::Tunnel | PeerPath::Inbound => Some(peer),
            PeerPath::Relayed(relay) => config.network.peers.get(relay),
        };
        let Some(hop) = hop else { continue };
        let Some(key) = &hop.node.link.key else { continue };
        let name = &hop.node.name;
        let is_inbound = hop.path == PeerPath::Inbound;
        let endpoint = if is_inbound {
            config.inbound_endpoints.get(name).copied()
        } else {
            config.resolve(&hop.node.host).map(|address| SocketAddr::new(address, ClusterNetwork::WIREGUARD_PORT))
        };
        let entry = desired.entry(key.to_string()).or_insert(DesiredPeer {
            name,
            is_inbound,
            endpoint,
            allowed: BTreeSet::new(),
        });
        entry.allowed.insert(peer.node.subnet.trunc().to_string());
    }
    desired
}

/// Parses the output of `wg show INTERFACE dump`; see wg(8).
fn parse_peers(dump: &str) -> BTreeMap<String, ActualPeer> {
    let peers = dump.lines().skip(1).filter_map(|line| {
        let [key, _, endpoint, allowed, handshake, ..] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
        let seconds = handshake.parse().ok().filter(|seconds| *seconds > 0);
        let peer = ActualPeer {
            endpoint: endpoint.parse().ok(),
            allowed: allowed.split(',').map(str::to_owned).collect(),
            handshake: seconds.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)),
        };
        Some((key.to_owned(), peer))
    });
    peers.collect()
}
