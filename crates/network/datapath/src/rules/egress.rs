//! The egress policy: where a namespace's sandboxes, log sinks and builds may connect to outside the cluster network.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use icefield_spec::{CLOUD_METADATA_NETWORKS, Egress, EgressDestination};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{REJECT, Table, with_set};
use crate::DatapathConfig;

/// The set that remembers the denied connections of sandboxes, by source, destination and port.
pub(crate) const DENIED_SET: &str = "egress_denied";

/// The addresses of a cluster's machines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// All of them.
    pub all: BTreeSet<IpAddr>,
    /// The ports that are open to everybody, each with an address that has it.
    pub public_ports: BTreeSet<(IpAddr, u16)>,
}

impl NodeAddresses {
    pub(super) fn of(config: &DatapathConfig) -> Self {
        let network = &config.network;
        // Every node has private ports: its dynamic range.
        let all = network.private_ports.values().flatten().filter_map(|host| config.resolve(host)).collect();
        let public = network.public_ports.iter().flat_map(|(port, hosts)| hosts.iter().map(move |host| (host, *port)));
        Self { all, public_ports: public.filter_map(|(host, port)| Some((config.resolve(host)?, port))).collect() }
    }
}

/// The destinations that a build may connect to. Neither kind includes the machine's loopback addresses or a cloud's metadata service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildAccess {
    /// All others, for the build of an operator.
    Operator,
    /// Those outside the cluster network that a team's policy allows. Of the nodes, it reaches only the public ports.
    Team {
        /// The team's policy.
        egress: Egress,
        /// The range of the cluster network.
        range: Ipv4Net,
        /// The nodes, and the machine that builds.
        nodes: NodeAddresses,
    },
}

/// Returns the nftables script for the network namespace of a build, whose name server is `resolver`.
pub fn build_rules(access: &BuildAccess, resolver: Ipv4Addr) -> String {
    let mut table = Table::default();
    table.chain("egress_denied", [REJECT.to_owned()]);
    let verdict = match access {
        BuildAccess::Operator => String::new(),
        BuildAccess::Team { egress, range, nodes } => {
            // A node takes the packets of a build for those of the machine, so it cannot tell its daemons from other teams' processes.
            let mut egress = egress.clone();
            egress.0.retain(|rule| match rule.destination {
                EgressDestination::Internet => true,
                EgressDestination::Nodes => false,
                EgressDestination::Network(network) => {
                    network.prefix_len() < 32 || !nodes.all.contains(&network.addr().into())
                }
            });
            add_chains(&mut table, &[(String::new(), &egress)], nodes);
            format!("ip daddr {range} goto egress_denied\ngoto egress")
        }
    };
    // A socket that is bound to the interface sends there even to a loopback address.
    let metadata = CLOUD_METADATA_NETWORKS.join(", ");
    let rules = format!(
        "type filter hook output priority 0
        oif lo accept
        ip daddr {resolver} meta l4proto {{ tcp, udp }} th dport 53 accept
        ip daddr {{ 0.0.0.0/8, 127.0.0.0/8, {resolver}, {metadata} }} goto egress_denied"
    );
    table.chain("filter_output", [rules, verdict]);
    table.script()
}

/// Adds the chain that rejects a packet, and records it in [`DENIED_SET`] if it comes from `subnet`.
pub(super) fn add_denial(table: &mut Table, subnet: Ipv4Net) {
    table.0 += &format!(
        "set {DENIED_SET} {{ type ipv4_addr . ipv4_addr . inet_service; flags dynamic, timeout; timeout 2m; size 1024; }}\n"
    );
    let record = format!(
        "ip saddr {subnet} meta l4proto {{ tcp, udp }} update @{DENIED_SET} {{ ip saddr . ip daddr . th dport }}"
    );
    table.chain("egress_denied", [record, REJECT.to_owned()]);
}

/// Adds the chain `egress`, which accepts a packet or goes to `egress_denied`. Each of `senders` is a match for packets, with their policy.
pub(super) fn add_chains(table: &mut Table, senders: &[(String, &Egress)], nodes: &NodeAddresses) {
    let mut to_addresses = String::new();
    let mut to_nodes = String::new();
    let mut to_networks = String::new();
    let mut to_internet = String::new();
    for (sender, egress) in senders {
        for rule in &egress.0 {
            let (rules, destination) = match rule.destination {
                EgressDestination::Internet => (&mut to_internet, String::new()),
                EgressDestination::Nodes => (&mut to_nodes, String::new()),
                EgressDestination::Network(one) if one.prefix_len() == 32 => {
                    (&mut to_addresses, format!("ip daddr {one}"))
                }
                EgressDestination::Network(network) => (&mut to_networks, format!("ip daddr {network}")),
            };
            let port = rule.port.map(|port| format!("meta l4proto {{ tcp, udp }} th dport {port}")).unwrap_or_default();
            *rules += &format!("{sender} {destination} {port} accept\n");
        }
    }
    table.chain("egress_to_nodes", [to_nodes, "goto egress_denied".to_owned()]);

    let mut rules = vec![to_addresses];
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        let public = nodes.public_ports.iter().filter(|(address, _)| address.is_ipv4() == is_ipv4);
        rules.push(with_set(public.map(|(address, port)| format!("{address} . {port}")), |ports| {
            format!("meta l4proto {{ tcp, udp }} {family} daddr . th dport {ports} accept")
        }));
        rules.push(with_set(nodes.all.iter().filter(|address| address.is_ipv4() == is_ipv4), |addresses| {
            format!("{family} daddr {addresses} goto egress_to_nodes")
        }));
    }
    rules.extend([
        "fib daddr type local goto egress_to_nodes".to_owned(),
        to_networks,
        with_set(Egress::PRIVATE_NETWORKS, |networks| format!("ip daddr {networks} goto egress_denied")),
        with_set(CLOUD_METADATA_NETWORKS, |networks| format!("ip daddr {networks} goto egress_denied")),
        "ip6 daddr != 2000::/3 goto egress_denied".to_owned(),
        to_internet,
        "goto egress_denied".to_owned(),
    ]);
    table.chain("egress", rules);
}
