use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use icefield_plan::PeerPath;
use icefield_spec::{ClusterNetwork, Name, Routing};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::error::failed_to;
use crate::tool::Tool;
use crate::{
    DatapathConfig, DatapathError, Netlink, Route, TABLE, TUNNEL_INTERFACE, forwarding, replica_interface, rules,
    tunnel,
};

/// The label of the cluster address on `lo`.
const ADDRESS_LABEL: &str = "lo:ice";
/// The largest MTU that a path between two nodes is assumed to have, in bytes.
const ETHERNET_MTU: u32 = 1_500;
/// The headers of IPv6, UDP and WireGuard, in bytes.
const TUNNEL_OVERHEAD: u32 = 80;
/// The rules that exempt the cluster network from a host firewall's default policy, by chain. Its own table still filters it.
const IPTABLES_RULES: [&str; 3] =
    ["FORWARD -i ice-+ -j ACCEPT", "FORWARD -o ice-+ -j ACCEPT", "INPUT -i ice-+ -j ACCEPT"];

/// The state of a datapath that works at least within its node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatapathReport {
    /// The MTU for replicas, in bytes.
    pub mtu: u32,
    /// The reason why some or all other nodes cannot be reached.
    pub peer_error: Option<String>,
    /// The WireGuard peers without a current handshake, including those that were just added.
    pub disconnected: BTreeSet<Name>,
    /// The next value of [`DatapathConfig::inbound_endpoints`].
    pub inbound_endpoints: BTreeMap<Name, SocketAddr>,
    /// One destination for each sandbox that its egress policy has denied in the last two minutes.
    pub denied: DeniedEgress,
}

/// Denied destinations, by the address of the sandbox.
pub type DeniedEgress = BTreeMap<Ipv4Addr, SocketAddrV4>;

/// Returns the nftables script that adds the rules for `config` to [`TABLE`], in the current network namespace.
///
/// # Errors
/// The range overlaps a route of the host, whose traffic the rules would drop.
pub fn network_rules(config: &DatapathConfig) -> Result<String, DatapathError> {
    let netlink = Netlink::open().map_err(failed_to("open a netlink socket"))?;
    check_overlap(config.network.settings.range, &netlink.routes().map_err(failed_to("list the routes"))?)?;
    Ok(rules::script(config, forwarding::is_router()))
}

/// Makes the current network namespace match `config`. Its [`network_rules`] must be loaded, so that nothing is ever routed without them. It
/// blocks, and finds its tools in `PATH`.
///
/// # Errors
/// The address or the routes cannot be set.
pub fn apply(config: &DatapathConfig) -> Result<DatapathReport, DatapathError> {
    let network = &config.network;
    let netlink = Netlink::open().map_err(failed_to("open a netlink socket"))?;
    netlink.set_up(Netlink::LOOPBACK, None).map_err(failed_to("bring up lo"))?;
    netlink
        .set_labeled_address(ADDRESS_LABEL, Some(network.node.subnet.addr()))
        .map_err(failed_to("add the cluster address"))?;
    if network.local_replicas().any(|(_, replica)| replica.ip.is_some()) || !network.relayed_agents.is_empty() {
        forwarding::set_enabled(true).map_err(failed_to("enable IP forwarding"))?;
    }

    let mut report = DatapathReport { mtu: mtu(&netlink, config), ..DatapathReport::default() };
    let tunnel = tunnel::sync(&netlink, config, &mut report).unwrap_or_else(|error| {
        report.peer_error = Some(error.to_string());
        report.inbound_endpoints.clone_from(&config.inbound_endpoints);
        // The peers that it has may still work.
        Some(netlink.link(TUNNEL_INTERFACE).ok()??.index)
    });
    sync_routes(&netlink, config, tunnel, &mut report)?;
    if !network.node.link.user_mode {
        open_host_firewall()?;
    }
    delete_stale_flows(config);
    if !network.node.link.user_mode && config.running.values().any(|sandbox| sandbox.service.namespace().is_some()) {
        // This only explains failures, and must not cause one.
        let listing = Tool::NFT.run(&["list", "set", "inet", TABLE, rules::DENIED_SET]).unwrap_or_default();
        report.denied = denied_destinations(&listing);
    }
    Ok(report)
}

/// Undoes [`apply`].
///
/// # Errors
/// Something cannot be deleted.
pub fn remove() -> Result<(), DatapathError> {
    let netlink = Netlink::open().map_err(failed_to("open a netlink socket"))?;
    netlink.delete_link(TUNNEL_INTERFACE).map_err(failed_to("delete the tunnel"))?;
    forwarding::set_enabled(false).map_err(failed_to("disable IP forwarding"))?;
    // The kernel deletes the routes that have it as their source.
    netlink.set_labeled_address(ADDRESS_LABEL, None).map_err(failed_to("delete the cluster address"))?;
    for rule in IPTABLES_RULES {
        // Most hosts never had it.
        let _ = iptables("-D", rule);
    }
    Ok(())
}

/// Reads the elements of a set as nft lists them: `{ SOURCE . DESTINATION . PORT expires 1m, … }`.
fn denied_destinations(listing: &str) -> DeniedEgress {
    let elements = listing.split(['{', ',']).filter_map(|element| {
        let [source, ".", address, ".", port, ..] = element.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        Some((source.parse().ok()?, SocketAddrV4::new(address.parse().ok()?, port.parse().ok()?)))
    });
    elements.collect()
}

fn check_overlap(range: Ipv4Net, routes: &[Route]) -> Result<(), DatapathError> {
    // Shorter prefixes are default routes, which VPNs split into halves.
    let specific =
        routes.iter().filter(|route| route.protocol != Route::PROTOCOL && route.destination.prefix_len() >= 8);
    match specific.map(|route| route.destination).find(|route| range.contains(route) || route.contains(&range)) {
        Some(route) => Err(DatapathError::Overlap { range, route }),
        None => Ok(()),
    }
}

fn mtu(netlink: &Netlink, config: &DatapathConfig) -> u32 {
    let network = &config.network;
    if let Some(declared) = network.settings.mtu {
        return declared.into();
    }
    let uplink = config.resolve(&network.node.host).and_then(|address| netlink.link_with_address(address).ok()?);
    let uplink = uplink.map_or(ETHERNET_MTU, |link| link.mtu.min(ETHERNET_MTU));
    let is_direct =
        network.settings.routing == Routing::Direct && network.peers.values().all(|peer| peer.path == PeerPath::Direct);
    let overhead = if is_direct { 0 } else { TUNNEL_OVERHEAD };
    uplink.saturating_sub(overhead).max((*ClusterNetwork::MTUS.start()).into())
}

/// Sets the routes to the peers' subnets. Those to replicas have no source address, and come and go with their interfaces.
fn sync_routes(
    netlink: &Netlink,
    config: &DatapathConfig,
    tunnel: Option<u32>,
    report: &mut DatapathReport,
) -> Result<(), DatapathError> {
    let network = &config.network;
    let source = Some(network.node.subnet.addr());
    // A virtual address needs a route before it is translated, and nothing in the range may leak to the default gateway.
    let fallback = Route { source, ..Route::on_link(network.settings.range, Netlink::LOOPBACK) };
    netlink.add_route(&fallback).map_err(failed_to("add a route for the cluster's range"))?;

    for address in config.running.keys() {
        // A network manager may have deleted the route as foreign. If this fails, the replica has just exited.
        if let Ok(Some(link)) = netlink.link(&replica_interface(*address)) {
            let _ = netlink.add_route(&Route::on_link((*address).into(), link.index));
        }
    }

    let mut kept = BTreeSet::from([fallback.destination]);
    for (name, peer) in &network.peers {
        let subnet = peer.node.subnet.trunc();
        let added = match (&peer.path, config.resolve(&peer.node.host), tunnel) {
            (PeerPath::Direct, Some(IpAddr::V4(gateway)), _) => {
                netlink.add_route(&Route { source, ..Route::via(subnet, gateway) })
            }
            (PeerPath::Direct, ..) => Err(std::io::Error::other("it has no IPv4 address")),
            (_, _, Some(tunnel)) => netlink.add_route(&Route { source, ..Route::on_link(subnet, tunnel) }),
            (_, _, None) => continue,
        };
        kept.insert(subnet);
        if let Err(error) = added {
            let hint = if peer.path == PeerPath::Direct { "; direct routing needs all nodes in one LAN" } else { "" };
            report.peer_error.get_or_insert(format!("cannot add a route to node {name}: {error}{hint}"));
        }
    }
    for route in netlink.routes().map_err(failed_to("list the routes"))? {
        if route.protocol == Route::PROTOCOL
            && route.source == source
            && route.destination.prefix_len() < 32
            && !kept.contains(&route.destination)
        {
            netlink.delete_route(&route).map_err(failed_to(format!("delete the route to {}", route.destination)))?;
        }
    }
    Ok(())
}

/// Docker, ufw and some cloud images drop by default, and a packet must pass every table.
fn open_host_firewall() -> Result<(), DatapathError> {
    let Ok(rules) = Tool::IPTABLES.run(&["-w", "-S"]) else { return Ok(()) };
    for rule in IPTABLES_RULES {
        let chain = rule.split(' ').next().unwrap_or_default();
        let defaults = [format!("-P {chain} DROP"), format!("-A {chain} -j DROP"), format!("-A {chain} -j REJECT")];
        if defaults.iter().any(|default| rules.contains(default)) && !rules.contains(&format!("-A {rule}")) {
            iptables("-I", rule)?;
        }
    }
    Ok(())
}

fn iptables(action: &str, rule: &str) -> Result<String, DatapathError> {
    Tool::IPTABLES.run(&["-w", action].into_iter().chain(rule.split(' ')).collect::<Vec<_>>())
}

/// Without `conntrack`, a flow stays with its former replica until it pauses for two minutes.
fn delete_stale_flows(config: &DatapathConfig) {
    if config.stale_targets.is_empty() {
        return;
    }
    let flows = Tool::CONNTRACK.run(&["-L", "-p", "udp", "--dst-nat"]).unwrap_or_default();
    for target in config.stale_targets.iter().filter(|target| flows.contains(&format!("src={target} "))) {
        // It fails if the flow has just expired.
        let _ = Tool::CONNTRACK.run(&["-D", "-p", "udp", "--dst-nat", "--reply-src", &target.to_string()]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_specific_routes_of_others_overlap() {
        let overlaps = |destination: &str, protocol| {
            let route = Route { protocol, ..Route::on_link(destination.parse().unwrap(), 2) };
            check_overlap(ClusterNetwork::default().range, &[route]).is_err()
        };
        assert!(overlaps("10.0.0.0/8", 3));
        assert!(overlaps("10.70.1.0/24", 3));
        assert!(!overlaps("10.70.1.0/24", Route::PROTOCOL));
        assert!(!overlaps("10.80.0.0/16", 3));
        assert!(!overlaps("0.0.0.0/1", 3));
    }
}
