use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;

use icefield_datapath::{Netlink, REPLICA_INTERFACE_PREFIX, Route, TABLE};
use icefield_runtime::network::{Ruleset, Section};
use icefield_spec::{Mesh, MeshConfig};

use super::MeshInput;
use super::addresses::REDIRECTED_RANGE;

/// The mesh's section of the node's ruleset. All methods block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Firewall(pub(crate) Ruleset);

impl Firewall {
    /// Replaces the rules. `proxy` is the proxy's UID.
    pub(super) fn apply(&self, input: &MeshInput, proxy: u32) -> io::Result<()> {
        // A connection needs a route before the firewall sees it, and a node need not have a default one.
        let range = ipnet::Ipv4Net::new_assert(REDIRECTED_RANGE.first, REDIRECTED_RANGE.prefix);
        Netlink::open()?.add_route(&Route::on_link(range, Netlink::LOOPBACK))?;
        self.0.set(Section::Mesh, Some(rules(input, proxy)))
    }

    /// Removes the rules.
    pub(crate) fn remove(&self) {
        if let Err(error) = self.0.set(Section::Mesh, None) {
            tracing::warn!(%error, "cannot remove the mesh's firewall rules");
        }
    }
}

/// Matches only the SYN of a new connection, so established ones are unaffected.
const TCP_SYN: &str = "tcp flags & (syn | ack) == syn";

fn redirected_range() -> String {
    format!("{}/{}", REDIRECTED_RANGE.first, REDIRECTED_RANGE.prefix)
}

fn rules(input: &MeshInput, proxy: u32) -> String {
    let config = &input.config;
    let is_enforcing = input.is_enforcing;
    let owners = owner_chains(input);
    let range = redirected_range();
    let outbound = Mesh::OUTBOUND_PORT;
    let users = config.local.values().flat_map(|local| &local.users);
    let users = set(users.filter_map(|user| Some(format!("{user} : {}", MeshConfig::address_for_uid(*user)?))));
    let divert =
        users.map(|users| format!("ip daddr {range} meta l4proto tcp dnat ip to meta skuid map {users} : {outbound}"));
    let divert = divert.unwrap_or_default();
    let closed = if is_enforcing { config.local.values().collect() } else { Vec::new() };
    let ports = set(closed.iter().flat_map(|local| local.ports.keys()).chain([&outbound])).unwrap_or_default();
    let mut inside = String::new();
    for local in closed {
        let Some(ports) = set(local.ports.keys()) else { continue };
        let others = set(&local.users).map(|users| format!("meta skuid != {users}")).unwrap_or_default();
        inside += &format!("tcp dport {ports} {others} fib daddr type local reject with tcp reset\n");
    }
    // The filters run before NAT. The policy of the cluster network protects the addresses of sandboxes.
    format!(
        "table inet {TABLE} {{
            chain mesh_divert {{
                type nat hook output priority -110
                {divert}
                ip daddr {range} meta l4proto tcp redirect to :{outbound}
            }}
            chain mesh_divert_containers {{
                type nat hook prerouting priority -110
                iifname \"{REPLICA_INTERFACE_PREFIX}*\" ip daddr {range} meta l4proto tcp redirect to :{outbound}
            }}
            chain mesh_outside {{
                type filter hook prerouting priority -150
                iif lo accept
                {TCP_SYN} tcp dport {ports} fib daddr type local reject with tcp reset
            }}
            chain mesh_inside {{
                type filter hook output priority -150
                tcp flags & (syn | ack) != syn accept
                ip daddr {range} accept
                meta skuid {{ 0, {proxy} }} accept
                {inside}
            }}
            {owners}
        }}\n"
    )
}

/// Returns the chains that keep one user from impersonating another.
fn owner_chains(input: &MeshInput) -> String {
    let mut chains = String::new();
    let users = input.config.local.values().flat_map(|local| &local.users);
    let callers: Vec<_> = users.filter_map(|user| Some((user, MeshConfig::address_for_uid(*user)?))).collect();
    let pairs = set(callers.iter().map(|(user, address)| format!("{user} . {address}")));
    if let Some((pairs, addresses)) = pairs.zip(set(callers.iter().map(|(_, address)| address))) {
        // Conntrack keeps the NAT entry of a reset connection, and applies it to the next user of the same port.
        chains += &format!(
            "chain mesh_callers {{
                type filter hook output priority 0
                {TCP_SYN} meta skuid . ip daddr {pairs} accept
                {TCP_SYN} ip daddr {addresses} tcp dport {} reject with tcp reset
            }}\n",
            Mesh::OUTBOUND_PORT
        );
    }
    let pairs = set(input.listeners.iter().map(|(port, user)| format!("{port} . {user}")));
    if let Some((pairs, ports)) = pairs.zip(set(input.listeners.keys())) {
        // Any user can bind the port of a process that has just exited, but this keeps them from accepting connections on it.
        chains += &format!(
            "chain mesh_listeners {{
                type filter hook output priority -150
                tcp flags & (syn | ack) != syn | ack accept
                meta skuid 0 accept
                tcp sport . meta skuid {pairs} accept
                tcp sport {ports} drop
            }}\n"
        );
    }
    chains
}

/// Formats an nftables set; `None` if it is empty, which nftables rejects.
fn set(items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let items: BTreeSet<String> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| format!("{{ {} }}", Vec::from_iter(items).join(", ")))
}
