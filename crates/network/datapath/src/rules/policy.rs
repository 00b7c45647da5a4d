//! Filtering: anti-spoofing, and the policy between services.
//!
//! Both ends run the same check. The sender's node knows a sandbox by its address and a plain program by its UID. The receiver's
//! node knows a plain program only by its node, which limits what a compromised node can reach.
//!
//! The sandboxes of a namespace are *confined*: what is neither a service that admits them nor a public port is up to their `egress` policy.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use icefield_plan::{NetworkReplica, NetworkService};
use icefield_spec::{Egress, Mesh, Name, ServiceName};

use super::{NodeAddresses, PORT, REJECT, Table, egress, port_keys, with_map, with_set};
use crate::{DatapathConfig, REPLICA_INTERFACE_PREFIX, TUNNEL_INTERFACE};

/// Only replies pass unchecked, so a revoked rule also ends the connections that it had allowed.
const REPLIES: &str = "ct direction reply accept\nct state related accept";

/// The verdicts for all known destinations.
#[derive(Default)]
struct Destinations {
    /// The sandboxes, with all their ports.
    addresses: BTreeMap<Ipv4Addr, String>,
    /// Single ports, by address, protocol and number.
    ports_v4: BTreeMap<String, String>,
    ports_v6: BTreeMap<String, String>,
    /// The ports at any address of this node, by protocol and number.
    local_ports: BTreeMap<String, String>,
    /// Those of them that are the private ports of host processes in a namespace. They are closed to the node's LAN, too.
    closed_ports: BTreeMap<String, String>,
}

pub(super) fn add_chains(table: &mut Table, config: &DatapathConfig) {
    let network = &config.network;
    let range = network.settings.range;
    let subnet = network.node.subnet.trunc();
    // Another node may know of a replica before this one does. The sender then retransmits.
    let nodes = NodeAddresses::of(config);
    let of_nodes = |family: &str, is_ipv4: bool| {
        let addresses = nodes.all.iter().filter(|address| address.is_ipv4() == is_ipv4);
        with_set(addresses, |addresses| format!("{family} saddr {addresses} fib saddr type != local drop"))
    };
    table.chain(
        "deny",
        [
            format!("ip saddr {range} ip saddr != {subnet} drop"),
            of_nodes("ip", true),
            of_nodes("ip6", false),
            format!("ct state invalid drop\n{REJECT}"),
        ],
    );

    let destinations = add_service_chains(table, config);
    let mut rules = vec![
        with_map(&destinations.ports_v4, |map| format!("ip daddr . {PORT} vmap {map}")),
        with_map(&destinations.ports_v6, |map| format!("ip6 daddr . {PORT} vmap {map}")),
        with_map(&destinations.addresses, |map| format!("ip daddr vmap {map}")),
        with_map(&destinations.local_ports, |map| format!("fib daddr type local {PORT} vmap {map}")),
        format!("fib daddr type local return\nip daddr {range} goto deny\nct state != new return"),
    ];
    for (ports, hosts) in network.private_ports.iter() {
        let ports = interval(&(ports.first().into()..=ports.last().into()));
        let (v4, v6): (Vec<IpAddr>, _) =
            hosts.iter().filter_map(|host| config.resolve(host)).partition(IpAddr::is_ipv4);
        for (family, hosts) in [("ip", v4), ("ip6", v6)] {
            rules.push(with_set(hosts, |hosts| {
                format!("meta l4proto {{ tcp, udp }} th dport {ports} {family} daddr {hosts} goto deny")
            }));
        }
    }
    table.chain("authorize", rules);
    add_egress_chains(table, config, &nodes);
    add_anti_spoofing(table, config);
    add_hooks(table, config, &destinations);
}

/// Returns the addresses of the confined sandboxes, each with its namespace. One that is terminating may have left the servers' view.
fn confined_sandboxes(config: &DatapathConfig) -> BTreeMap<Ipv4Addr, &str> {
    let placed = config.network.local_replicas().filter_map(|(service, replica)| Some((replica.ip?, service)));
    let running = config.running.iter().map(|(ip, sandbox)| (*ip, &sandbox.service));
    placed.chain(running).filter_map(|(ip, service)| Some((ip, service.namespace()?))).collect()
}

fn add_egress_chains(table: &mut Table, config: &DatapathConfig, nodes: &NodeAddresses) {
    let default = Egress::default();
    let policy = |namespace: &str| config.network.egress.get(namespace).unwrap_or(&default);
    let mut by_policy: BTreeMap<&Egress, (Vec<Ipv4Addr>, Vec<u32>)> = BTreeMap::new();
    for (address, namespace) in confined_sandboxes(config) {
        by_policy.entry(policy(namespace)).or_default().0.push(address);
    }
    for (namespace, uid) in &config.users.requests {
        by_policy.entry(policy(namespace.as_str())).or_default().1.push(*uid);
    }
    let mut senders = Vec::new();
    for (policy, (addresses, uids)) in by_policy {
        senders.push((with_set(addresses, |addresses| format!("ip saddr {addresses}")), policy));
        senders.push((with_set(uids, |uids| format!("meta skuid {uids} fib saddr type local")), policy));
    }
    senders.retain(|(sender, _)| !sender.is_empty());
    egress::add_denial(table, config.network.node.subnet.trunc());
    egress::add_chains(table, &senders, nodes);
}

fn add_anti_spoofing(table: &mut Table, config: &DatapathConfig) {
    let network = &config.network;
    let range = network.settings.range;
    let subnet = network.node.subnet.trunc();
    let reassigned: Vec<Ipv4Addr> = network
        .local_replicas()
        .filter_map(|(service, replica)| {
            replica.ip.filter(|ip| config.running.get(ip).is_some_and(|running| running.service != *service))
        })
        .collect();
    // Until the former owner of an address has stopped, it must get neither the permissions nor the traffic of the next.
    table.chain(
        "quarantine",
        [
            "type filter hook postrouting priority 0".to_owned(),
            with_set(&reassigned, |addresses| format!("ip daddr {addresses} drop")),
        ],
    );
    // This runs before connection tracking, so a forged packet cannot touch another connection.
    table.chain(
        "anti_spoofing",
        [
            format!(
                r#"type filter hook prerouting priority -300
        iif lo accept
        iifname "ice-*" meta nfproto ipv6 drop
        iifname "{REPLICA_INTERFACE_PREFIX}*" ip saddr != {subnet} drop
        ip saddr {range} fib saddr . iif oif missing drop
        ip saddr {range} ip saddr != {subnet} ip daddr != {range} drop
        ip saddr != {range} ip daddr {range} ip protocol != icmp drop"#
            ),
            with_set(reassigned, |addresses| format!("ip saddr {addresses} drop")),
        ],
    );
}

fn add_hooks(table: &mut Table, config: &DatapathConfig, destinations: &Destinations) {
    let network = &config.network;
    let range = network.settings.range;
    let gateway = network.node.subnet.addr();
    let subnet = network.node.subnet.trunc();
    table.chain("confined", ["jump authorize\ngoto egress".to_owned()]);
    let confine =
        with_set(confined_sandboxes(config).keys(), |addresses| format!("ip saddr {addresses} goto confined"));

    let agents = network.relayed_agents.values().map(|agent| format!("{} . {}", agent.ip(), agent.port()));
    table.chain(
        "filter_forward",
        [
            format!(
                "type filter hook forward priority 0
            meta nfproto ipv6 accept
            {REPLIES}
            ip saddr != {range} ip daddr != {range} accept
            ct state invalid drop
            oif lo goto deny"
            ),
            confine.clone(),
            with_set(agents, |agents| {
                format!(
                    r#"iifname "{TUNNEL_INTERFACE}" oifname "{TUNNEL_INTERFACE}" accept
            ip daddr . tcp dport {agents} accept"#
                )
            }),
            "goto authorize".to_owned(),
        ],
    );

    // The fallback route delivers every address of the range locally.
    table.chain(
        "filter_input",
        [
            format!(
                "type filter hook input priority 0
            {REPLIES}
            ip daddr {range} ip daddr != {gateway} goto deny
            iif lo accept"
            ),
            with_map(&destinations.closed_ports, |map| format!("{PORT} vmap {map}")),
            format!(
                "meta nfproto ipv6 accept
            ip saddr != {range} accept
            ip protocol icmp accept
            ip saddr {subnet} ct status dnat tcp dport {} accept",
                Mesh::OUTBOUND_PORT
            ),
            confine,
            format!(
                "tcp dport {{ {}, {} }} accept
            jump authorize
            ip saddr != {subnet} drop",
                config.agent_port,
                Mesh::PORT
            ),
        ],
    );

    let users = &config.users;
    table.chain(
        "filter_output",
        [
            format!("type filter hook output priority 0\n{REPLIES}"),
            // A virtual address is still untranslated if it has no replica. Conntrack must not record a UDP flow that way.
            with_set(network.services.values().filter_map(|service| service.virtual_address), |addresses| {
                format!("ip daddr {addresses} goto deny")
            }),
            with_set(users.mesh_proxy, |proxy| format!("meta skuid {proxy} accept")),
            // A service with port 53 must not cut the others off from the host's resolver.
            "ip daddr 127.0.0.0/8 meta l4proto { tcp, udp } th dport 53 accept".to_owned(),
            // Host processes are trusted with their node, and so with its networks.
            with_set(users.services.values().flatten().map(interval), |uids| {
                format!("meta skuid {uids} goto authorize")
            }),
            with_set(users.requests.values(), |uids| format!("meta skuid {uids} udp dport 53 accept")),
            with_set(users.reserved.iter().map(interval), |uids| format!("meta skuid {uids} goto confined")),
        ],
    );
}

/// Adds the chains that accept the callers of each service, and returns the destinations that lead to them.
fn add_service_chains(table: &mut Table, config: &DatapathConfig) -> Destinations {
    let services = &config.network.services;
    let mut members: BTreeMap<Option<&str>, Vec<&ServiceName>> = BTreeMap::new();
    services.keys().for_each(|name| members.entry(name.namespace()).or_default().push(name));
    let mut namespaces = BTreeMap::new();
    for (number, (namespace, members)) in members.into_iter().enumerate() {
        let requests = namespace.and_then(|namespace| config.users.requests.get(namespace));
        let of_agent = with_set(requests, |uid| format!("meta skuid {uid} fib saddr type local accept"));
        table.chain(&format!("namespace_{number}"), [accept(config, &members), of_agent]);
        namespaces.insert(namespace, format!("jump namespace_{number}"));
    }

    let mut verdicts = Vec::new();
    for (number, (name, service)) in services.iter().enumerate() {
        let chain = format!("service_{number}");
        let mut callers: BTreeMap<Option<&Name>, Vec<&ServiceName>> = BTreeMap::from([(None, vec![name])]);
        let mut rules = Vec::new();
        if !service.mesh_only {
            service.callers.iter().for_each(|(caller, port)| callers.entry(port.as_ref()).or_default().push(caller));
            rules.extend(service.open_to_namespace.then(|| namespaces[&name.namespace()].clone()));
        }
        rules.extend([accept(config, &callers[&None]), format!(r#"goto deny comment "{name}""#)]);
        table.chain(&chain, rules);

        let mut by_port = BTreeMap::from([(None, format!("goto {chain}"))]);
        for (index, (port, callers)) in callers.into_iter().enumerate().skip(1) {
            table.chain(&format!("{chain}_port_{index}"), [accept(config, &callers), format!("goto {chain}")]);
            by_port.insert(port, format!("goto {chain}_port_{index}"));
        }
        verdicts.push((name, service, by_port));
    }

    let mut destinations = Destinations::default();
    // A placed replica may already have the port of a terminating one, and then overwrites its entry.
    for terminating in [true, false] {
        for (name, service, by_port) in &verdicts {
            for replica in service.replicas.iter().filter(|replica| replica.terminating == terminating) {
                destinations.add(config, (name, service), replica, by_port);
            }
        }
    }
    destinations
}

impl Destinations {
    /// Adds the addresses and ports of a replica. `verdicts` has the one for the whole service under `None`.
    fn add(
        &mut self,
        config: &DatapathConfig,
        (service_name, service): (&ServiceName, &NetworkService),
        replica: &NetworkReplica,
        verdicts: &BTreeMap<Option<&Name>, String>,
    ) {
        self.addresses.extend(replica.ip.map(|ip| (ip, verdicts[&None].clone())));
        // A port may have several names. The most permissive one comes last, and overwrites the others.
        let mut ports = Vec::from_iter(&replica.ports);
        ports.sort_by_key(|(name, port)| (port.public, verdicts.contains_key(&Some(*name))));
        for (name, port) in ports {
            let verdict = if port.public && !service.mesh_only {
                "accept"
            } else {
                verdicts.get(&Some(name)).unwrap_or(&verdicts[&None])
            };
            let entries = |address: IpAddr, number| {
                port_keys(port.protocols, number).map(move |key| (format!("{address} . {key}"), verdict.to_owned()))
            };
            if replica.ip.is_none() && config.network.is_local(replica) && config.occupied.contains(&port.host) {
                continue;
            }
            self.ports_v4.extend(entries(replica.cluster_address().into(), port.listen));
            if port.public {
                self.ports_v4.extend(entries(replica.node.subnet.addr().into(), port.host));
            }
            if config.network.is_local(replica) {
                let local = || port_keys(port.protocols, port.host).map(|key| (key, verdict.to_owned()));
                self.local_ports.extend(local());
                if replica.ip.is_none() && service_name.namespace().is_some() {
                    self.closed_ports.extend(local());
                }
            } else if !replica.node.link.behind_nat
                && let Some(host) = config.resolve(&replica.node.host)
            {
                let ports = if host.is_ipv4() { &mut self.ports_v4 } else { &mut self.ports_v6 };
                ports.extend(entries(host, port.host));
            }
        }
    }
}

/// Returns the rules that accept the replicas of `callers`, and the other nodes on which they run.
fn accept(config: &DatapathConfig, callers: &[&ServiceName]) -> String {
    let network = &config.network;
    let replicas = callers.iter().filter_map(|name| network.services.get(*name)).flat_map(|service| &service.replicas);
    let nodes = replicas.clone().filter(|replica| !network.is_local(replica)).map(|replica| &replica.node);
    let of_nodes = nodes.flat_map(|node| {
        [Some(node.subnet.addr().into()), config.resolve(&node.host).filter(|_| !node.link.behind_nat)]
    });
    let (v4, v6): (Vec<IpAddr>, _) =
        replicas.map(|replica| replica.ip.map(IpAddr::V4)).chain(of_nodes).flatten().partition(IpAddr::is_ipv4);
    let uids = callers.iter().filter_map(|name| config.users.services.get(*name)).flatten().map(interval);
    // On input, a packet may already belong to the receiver's socket.
    with_set(v4, |addresses| format!("ip saddr {addresses} accept\n"))
        + &with_set(v6, |addresses| format!("ip6 saddr {addresses} accept\n"))
        + &with_set(uids, |uids| format!("meta skuid {uids} fib saddr type local accept"))
}

/// Formats an interval. nft rejects one whose ends are equal.
fn interval(range: &RangeInclusive<u32>) -> String {
    if range.start() == range.end() { range.start().to_string() } else { format!("{}-{}", range.start(), range.end()) }
}
