//! Address translation: virtual addresses, published ports, the way to plain programs, and masquerading.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use icefield_plan::{NetworkNode, NetworkReplica};
use icefield_spec::{ClusterNetwork, Mesh, Name, Protocols};

use super::{PORT, Table, port_keys, with_map, with_set};
use crate::{DatapathConfig, REPLICA_INTERFACE_PREFIX, TUNNEL_INTERFACE};

pub(super) fn add_chains(table: &mut Table, config: &DatapathConfig) {
    let network = &config.network;
    let range = network.settings.range;
    let gateway = network.node.subnet.addr();
    let subnet = network.node.subnet.trunc();

    let rules = [virtual_addresses(table, config), mesh_ports(config), node_ports(config), cluster_address(config)];
    table.chain("translate", rules);
    table.chain("into_tunnel", [into_tunnel(config)]);
    table.chain(
        "nat_prerouting",
        [format!(
            r#"type nat hook prerouting priority -105
        jump translate
        iifname "{REPLICA_INTERFACE_PREFIX}*" jump into_tunnel"#
        )],
    );
    let behind_nat = if network.node.link.behind_nat { "jump into_tunnel" } else { "" };
    table.chain("nat_output", ["type nat hook output priority -105", "jump translate", behind_nat].map(str::to_owned));

    // A replica would drop a packet from its own address.
    let hairpins = network.local_replicas().filter_map(|(_, replica)| replica.ip).map(|ip| format!("{ip} . {ip}"));
    table.chain(
        "nat_postrouting",
        [
            "type nat hook postrouting priority 95".to_owned(),
            with_set(hairpins, |pairs| format!("ip saddr . ip daddr {pairs} snat ip to {gateway}")),
            // Peers accept only cluster addresses. A local replica sees the real clients of its published ports.
            format!(
                "ip saddr != {range} ip daddr {range} ip daddr != {subnet} snat ip to {gateway}
            ip saddr {subnet} ip daddr != {range} oif != lo masquerade"
            ),
        ],
    );
    // A socket derives its MSS from the route that it had before the translation.
    table.chain(
        "clamp_mss",
        [format!(
            r#"type filter hook postrouting priority 0
        oifname "{TUNNEL_INTERFACE}" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"#
        )],
    );
}

/// Adds a chain for each service with a virtual address, and returns the rule that dispatches to them.
fn virtual_addresses(table: &mut Table, config: &DatapathConfig) -> String {
    let mut chains = BTreeMap::new();
    for (name, service) in &config.network.services {
        let Some((address, dns)) = service.virtual_address.zip(service.dns.as_ref()) else { continue };
        let backends: Vec<&NetworkReplica> =
            config.backends_of(name).filter(|replica| replica.ip.is_some() || !replica.node.link.user_mode).collect();
        // A plain program shares its address, so only its declared ports lead to it.
        let programs = backends.iter().filter(|replica| replica.ip.is_none());
        let mut ports: BTreeMap<u16, &Name> =
            programs.flat_map(|replica| &replica.ports).map(|(name, port)| (port.listen, name)).collect();
        ports.extend(dns.virtual_ports.iter().map(|(number, name)| (*number, name)));

        let mut rules = Vec::new();
        for (number, port) in ports {
            let targets = backends.iter().filter_map(|replica| {
                Some(format!("{} . {}", config.target(replica), replica.ports.get(port)?.listen))
            });
            rules.push(balance(&format!("meta l4proto {{ tcp, udp }} th dport {number} dnat ip addr . port"), targets));
        }
        rules.push(balance("dnat ip", backends.iter().filter_map(|replica| replica.ip).map(|ip| ip.to_string())));
        let chain = format!("balance_{}", chains.len());
        table.chain(&chain, rules);
        chains.insert(address, format!("goto {chain}"));
    }
    with_map(&chains, |chains| format!("ip daddr vmap {chains}"))
}

/// Completes a DNAT statement with a random one of `targets`. A round-robin counter would start again with each version of the table.
fn balance(statement: &str, targets: impl Iterator<Item = String>) -> String {
    let targets: BTreeMap<usize, String> = targets.enumerate().collect();
    with_map(&targets, |map| format!("{statement} to numgen random mod {} map {map}", targets.len()))
}

/// Leads the host ports by which the mesh knows sandboxes to the sandboxes. Nothing listens on them, so they work only from inside.
fn mesh_ports(config: &DatapathConfig) -> String {
    let network = &config.network;
    let mut targets = BTreeMap::new();
    let members = network.services.values().filter(|service| service.in_mesh).flat_map(|service| &service.replicas);
    for replica in members.filter(|replica| !replica.node.link.user_mode) {
        let Some(ip) = replica.ip else { continue };
        let host =
            if network.is_local(replica) { Some(config.listen_address()) } else { host_address(config, &replica.node) };
        for address in host.into_iter().chain([replica.node.subnet.addr()]) {
            for port in replica.ports.values() {
                for key in port_keys(port.protocols, port.host).map(|key| format!("{address} . {key}")) {
                    // A placed replica may already have the port of a terminating one.
                    if !replica.terminating || !targets.contains_key(&key) {
                        targets.insert(key, format!("{ip} . {}", port.listen));
                    }
                }
            }
        }
    }
    with_map(&targets, |map| {
        let dnat = format!("dnat ip addr . port to ip daddr . {PORT} map {map}");
        format!("ip saddr {} {dnat}\nfib saddr type local {dnat}", network.settings.range)
    })
}

/// Forwards the published ports, and on the relay those of agents behind NAT. A replica's port proxy serves loopback and IPv6.
fn node_ports(config: &DatapathConfig) -> String {
    let network = &config.network;
    let mut targets = BTreeMap::new();
    for (_, replica) in network.local_replicas() {
        let Some(ip) = replica.ip else { continue };
        let Some(running) = config.running.get(&ip) else { continue };
        for port in replica.ports.values().filter(|port| port.public && running.ports.contains(&port.host)) {
            targets.extend(port_keys(port.protocols, port.host).map(|key| (key, format!("{ip} . {}", port.listen))));
        }
    }
    for (port, agent) in &network.relayed_agents {
        targets.extend(port_keys(Protocols::Tcp, *port).map(|key| (key, format!("{} . {}", agent.ip(), agent.port()))));
    }
    // Port 53 is bound on one address only, since a resolver of the host usually has it on another.
    let listen = config.listen_address();
    with_map(&targets, |map| {
        let dnat = format!("dnat ip addr . port to {PORT} map {map}");
        format!("ip daddr {listen} {dnat}\nip daddr != 127.0.0.0/8 th dport != 53 fib daddr type local {dnat}")
    })
}

/// Leads from the cluster address to the plain programs and daemons, which listen on the host address.
fn cluster_address(config: &DatapathConfig) -> String {
    let network = &config.network;
    let programs = network.local_replicas().filter(|(_, replica)| replica.ip.is_none());
    let ports = programs.flat_map(|(_, replica)| replica.ports.values()).map(|port| (port.protocols, port.host));
    let daemons = [config.agent_port, Mesh::PORT].map(|port| (Protocols::Tcp, port));
    with_set(ports.chain(daemons).flat_map(|(protocols, port)| port_keys(protocols, port)), |ports| {
        format!("ip daddr {} {PORT} {ports} dnat ip to {}", network.node.subnet.addr(), config.listen_address())
    })
}

/// Diverts connections to the private ports of peers from their host addresses into the cluster network. They are then encrypted, and
/// come from an address that the peer's firewall knows.
fn into_tunnel(config: &DatapathConfig) -> String {
    /// SSH, the control plane and the tunnel itself never depend on the tunnel, whichever ports a tenant declares.
    const OUTSIDE: [u16; 3] = [22, 7700, ClusterNetwork::WIREGUARD_PORT];
    let network = &config.network;
    let mut targets = BTreeMap::new();
    let mut add = |node: &NetworkNode, protocols, port| {
        if let Some(host) = host_address(config, node)
            && !node.link.user_mode
            && network.peers.contains_key(&node.name)
            && !OUTSIDE.contains(&port)
        {
            targets.extend(
                port_keys(protocols, port).map(|key| (format!("{host} . {key}"), node.subnet.addr().to_string())),
            );
        }
    };
    for (_, replica) in network.replicas().filter(|(_, replica)| replica.ip.is_none()) {
        replica
            .ports
            .values()
            .filter(|port| !port.public)
            .for_each(|port| add(&replica.node, port.protocols, port.host));
    }
    if config.users.mesh_proxy.is_some() {
        network.peers.values().for_each(|peer| add(&peer.node, Protocols::Tcp, Mesh::PORT));
    }
    with_map(&targets, |map| format!("dnat ip to ip daddr . {PORT} map {map}"))
}

/// Returns the IPv4 host address by which endpoints name another node.
fn host_address(config: &DatapathConfig, node: &NetworkNode) -> Option<Ipv4Addr> {
    match config.resolve(&node.host) {
        Some(IpAddr::V4(address)) if !node.link.behind_nat => Some(address),
        _ => None,
    }
}
