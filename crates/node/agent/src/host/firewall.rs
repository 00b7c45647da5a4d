//! The firewall of a node with a public address. Only other nodes can connect to replicas, except at public ports.
//!
//! It drops connections to the declared ports of replicas, and responses from any other port on which a service user listens. Host
//! processes are left alone, so it cannot lock an operator out. The table stays when the agent exits.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_datapath::TABLE;
use icefield_plan::NodeConfig;
use icefield_runtime::accounts::SERVICE_UIDS;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::driver::Drivers;
use icefield_runtime::network::{Ruleset, Section};
use icefield_runtime::time::wait_at_most;
use icefield_spec::{ClusterNetwork, Name, Protocols};
use ipnet::Ipv4Net;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::sshd::sshd_ports;
use crate::outbox::Outbox;
use crate::replica::used_addresses;
use crate::servers::Servers;

/// The polling interval for peer addresses.
const PEER_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the ports of host processes are looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The ports of a node's replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodePorts {
    private: PortSets,
    public: PortSets,
    /// The ports of running replicas.
    running: BTreeSet<u16>,
    /// The range of the cluster network.
    cluster: Option<Ipv4Net>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct PortSets {
    tcp: BTreeSet<u16>,
    udp: BTreeSet<u16>,
}

impl PortSets {
    fn insert(&mut self, port: u16, protocols: Protocols) {
        if protocols != Protocols::Udp {
            self.tcp.insert(port);
        }
        if protocols != Protocols::Tcp {
            self.udp.insert(port);
        }
    }

    fn contains(&self, port: u16) -> bool {
        self.tcp.contains(&port) || self.udp.contains(&port)
    }
}

impl NodePorts {
    /// Collects the ports of `node_config`. Those of `running` replicas that it no longer has are private.
    pub(crate) fn of(node_config: &NodeConfig, running: impl Iterator<Item = u16>) -> Self {
        let mut ports = Self { cluster: node_config.network.map(|network| network.range), ..Self::default() };
        for (id, replica) in &node_config.replicas {
            let Some(planned) = node_config.unit(id) else { continue };
            let protocols = planned.unit.port_protocols();
            for (name, port) in &replica.ports {
                let sets = if planned.unit.is_public(name) { &mut ports.public } else { &mut ports.private };
                sets.insert(*port, protocols.get(name).copied().unwrap_or(Protocols::Both));
            }
        }
        for port in running {
            ports.running.insert(port);
            if !ports.public.contains(port) {
                ports.private.insert(port, Protocols::Both);
            }
        }
        ports
    }

    /// Removes and returns the ports that belong to host processes, such as sshd.
    ///
    /// A replica starts only once the table has its ports, so anything bound to a port outside `applied` is not a replica.
    fn remove_occupied(&mut self, applied: Option<&Self>, used: impl Iterator<Item = SocketAddr>) -> BTreeSet<u16> {
        let is_applied =
            |port: u16| applied.is_some_and(|table| table.private.contains(port) || table.public.contains(port));
        let occupied: BTreeSet<u16> = used
            .filter(|address| !address.ip().to_canonical().is_loopback())
            .map(|address| address.port())
            .filter(|port| self.private.contains(*port) || self.public.contains(*port))
            .filter(|port| !self.running.contains(port) && !is_applied(*port))
            .collect();
        self.remove(&occupied);
        occupied
    }

    /// Removes `ports`, also the public ones.
    fn remove(&mut self, ports: &BTreeSet<u16>) {
        for set in [&mut self.private.tcp, &mut self.private.udp, &mut self.public.tcp, &mut self.public.udp] {
            set.retain(|port| !ports.contains(port));
        }
    }
}

/// The result of the last attempt to write the table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FirewallState {
    /// The ports in the nftables table; `None` until this agent has written the table.
    applied: Option<NodePorts>,
    /// The ports that were omitted from the table because host processes use them.
    occupied: BTreeSet<u16>,
    error: Option<String>,
}

impl FirewallState {
    /// Returns the reason why the table cannot be written.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.as_ref().map(|error| format!("cannot set up the firewall for the node's public address: {error}"))
    }

    /// Returns the reason why a replica with these ports cannot start yet, if the table does not have them as in `desired`.
    pub(crate) fn blocked_reason(&self, desired: &NodePorts, mut ports: impl Iterator<Item = u16>) -> Option<String> {
        if let Some(applied) = &self.applied {
            let missing = ports.find(|port| {
                applied.private.contains(*port) != desired.private.contains(*port)
                    || applied.public.contains(*port) != desired.public.contains(*port)
            })?;
            if self.occupied.contains(&missing) {
                return Some(format!("port {missing} is in use by another process on this machine"));
            }
        }
        Some(self.error().unwrap_or_else(|| "waiting for the firewall".into()))
    }
}

/// The task that keeps the table up to date.
pub(crate) struct FirewallReconciler {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) drivers: Arc<Drivers>,
    /// The file with the last known addresses of the nodes, for a boot while no server responds.
    pub(crate) peers_file: PathBuf,
    /// The ports of the current node config; `None` until there is one.
    pub(crate) ports: watch::Receiver<Option<NodePorts>>,
}

impl FirewallReconciler {
    /// Runs until the agent's loop exits, and reports each change of the table's state to it.
    pub(crate) async fn run(self, events: Outbox<FirewallState>) {
        let saved = record::read_or_warn(&self.peers_file).unwrap_or_default();
        let (peers, known) = watch::channel(saved);
        tokio::select! {
            () = self.poll_peers(peers) => {}
            () = self.reconcile_table(known, events) => {}
        }
    }

    async fn poll_peers(&self, peers: watch::Sender<BTreeSet<IpAddr>>) {
        loop {
            match self.servers.connected().await.node_addresses(&self.node).await {
                Ok(response) => {
                    let addresses = resolve(&response.addresses).await;
                    if addresses != *peers.borrow() {
                        peers.send_replace(addresses.clone());
                        let file = self.peers_file.clone();
                        let saved = spawn_blocking(move || record::write(&file, &addresses, Durability::PowerLoss));
                        if let Ok(Err(error)) = saved.await {
                            tracing::warn!(%error, "cannot save the addresses of the other nodes");
                        }
                    }
                }
                Err(error) => tracing::warn!(throttled = true, %error, "cannot get the addresses of the other nodes"),
            }
            sleep(self.servers.scale_interval(PEER_INTERVAL)).await;
        }
    }

    async fn reconcile_table(&self, mut peers: watch::Receiver<BTreeSet<IpAddr>>, events: Outbox<FirewallState>) {
        let mut desired = self.ports.clone();
        let mut state = FirewallState::default();
        loop {
            // Until there is a node config, the table of the previous agent protects the replicas that it has left.
            let Ok(Some(mut ports)) = desired.wait_for(Option::is_some).await.map(|ports| ports.clone()) else {
                return;
            };
            let survey = || (used_addresses().collect::<Vec<_>>(), sshd_ports(Path::new("/etc/ssh")));
            let Ok((used, ssh)) = spawn_blocking(survey).await else { return };
            // Also while sshd is down: a replica that took its port would lock the operator out.
            ports.remove(&ssh);
            let occupied = &ports.remove_occupied(state.applied.as_ref(), used.into_iter()) | &ssh;
            let rules = rules(&ports, &peers.borrow_and_update());
            let drivers = Arc::clone(&self.drivers);
            let write = move || Ruleset::of(&drivers.host)?.set(Section::Firewall, Some(rules));
            let Ok(written) = spawn_blocking(write).await else { return };
            let before = state.clone();
            state.error = written.err().map(|error| error.to_string());
            match &state.error {
                error if *error == before.error => {}
                Some(error) => tracing::warn!(error, "cannot apply the firewall rules; retrying"),
                None => tracing::info!("the firewall rules are applied again"),
            }
            if state.error.is_none() {
                state.applied = Some(ports);
                state.occupied = occupied;
            }
            if state != before {
                events.send(state.clone());
            }
            let changed = async {
                tokio::select! {
                    _ = desired.changed() => {}
                    _ = peers.changed() => {}
                }
            };
            wait_at_most(REFRESH_INTERVAL, changed).await;
        }
    }
}

/// Returns the IP addresses of `hosts`, without those whose names cannot be resolved.
async fn resolve(hosts: &[String]) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for host in hosts {
        let found = tokio::net::lookup_host((host.as_str(), 0)).await;
        addresses.extend(found.into_iter().flatten().map(|address| address.ip()));
    }
    addresses
}

/// Returns the section of the node's ruleset. `security check` reads the sets `private_tcp` and `public_tcp`, and the chain `inbound`.
fn rules(NodePorts { private, public, cluster, .. }: &NodePorts, peers: &BTreeSet<IpAddr>) -> String {
    let sets = [
        set("peers_v4", "ipv4_addr", peers.iter().filter(|peer| peer.is_ipv4())),
        set("peers_v6", "ipv6_addr", peers.iter().filter(|peer| peer.is_ipv6())),
        set("private_tcp", "inet_service", &private.tcp),
        set("private_udp", "inet_service", &private.udp),
        set("public_tcp", "inet_service", &public.tcp),
        set("public_udp", "inet_service", &public.udp),
    ]
    .join("\n");
    let users = format!("{}-{}", SERVICE_UIDS.start(), SERVICE_UIDS.end());
    // The kernel's WireGuard sends an encrypted packet as the user who has sent its content.
    let wireguard = ClusterNetwork::WIREGUARD_PORT;
    // The cluster network's own chains apply the policy, and drop forged addresses.
    let [from_cluster, to_cluster] =
        ["saddr", "daddr"].map(|side| cluster.map(|range| format!("ip {side} {range} accept")).unwrap_or_default());
    format!(
        r#"{sets}
        table inet {TABLE} {{
            chain inbound {{
                type filter hook prerouting priority -150
                ct state established,related accept
                iif lo accept
                {from_cluster}
                ip saddr @peers_v4 accept
                ip6 saddr @peers_v6 accept
                tcp dport @private_tcp fib daddr type local drop
                udp dport @private_udp fib daddr type local drop
            }}
            chain responses {{
                type filter hook output priority 0
                oif lo accept
                {to_cluster}
                udp sport {wireguard} accept
                ip daddr @peers_v4 accept
                ip6 daddr @peers_v6 accept
                tcp flags & (syn | ack) == syn | ack tcp sport != @public_tcp meta skuid {users} drop
                ct direction reply udp sport != @public_udp meta skuid {users} drop
            }}
        }}
        "#
    )
}

fn set(name: &str, kind: &str, elements: impl IntoIterator<Item = impl Display>) -> String {
    let elements: Vec<String> = elements.into_iter().map(|element| element.to_string()).collect();
    // nft refuses an empty list.
    let add = (!elements.is_empty()).then(|| format!("add element inet {TABLE} {name} {{ {} }}", elements.join(", ")));
    format!(
        "add set inet {TABLE} {name} {{ type {kind}; }}\nflush set inet {TABLE} {name}\n{}",
        add.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_host_processes_are_not_blocked() {
        let [mut desired, mut applied] = [NodePorts::default(), NodePorts::default()];
        for port in [22, 53, 5432, 6379] {
            desired.private.insert(port, Protocols::Both);
        }
        // Once in the table, it could be made private.
        desired.public.insert(25, Protocols::Udp);
        desired.running.insert(5432);
        applied.private.insert(6379, Protocols::Both);
        let used = ["[::]:22", "127.0.0.53:53", "0.0.0.0:5432", "0.0.0.0:6379", "0.0.0.0:25"];
        let occupied = desired.remove_occupied(Some(&applied), used.iter().map(|text| text.parse().unwrap()));
        assert_eq!(occupied, [22, 25].into());
        assert_eq!(desired.private.tcp, [53, 5432, 6379].into());
    }

    #[test]
    fn a_replica_waits_until_the_table_has_its_ports() {
        let mut desired = NodePorts::default();
        desired.private.insert(5432, Protocols::Both);
        let mut state = FirewallState::default();
        assert!(
            state.blocked_reason(&desired, [].into_iter()).is_some(),
            "it may listen on a port that it does not declare"
        );
        state.applied = Some(NodePorts::default());
        assert_eq!(state.blocked_reason(&desired, [].into_iter()), None);
        assert_eq!(state.blocked_reason(&desired, [5432].into_iter()).unwrap(), "waiting for the firewall");
        state.applied = Some(desired.clone());
        assert_eq!(state.blocked_reason(&desired, [5432].into_iter()), None);
    }
}
