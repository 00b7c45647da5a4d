//! The firewall of a floating IP. The address may be the only public one of a node that has no other firewall, so only the gateway's
//! ports are open on it.

use icefield_datapath::TABLE;

use super::FloatingIpConfig;

/// Returns the section of the node's ruleset.
pub(super) fn rules(config: &FloatingIpConfig) -> String {
    let address = config.address;
    let name = address.to_string().replace(['.', ':'], "_");
    let family = if address.is_ipv4() { "ip" } else { "ip6" };
    let ports = config.ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    // Sandboxes send no VRRP (protocol 112): after masquerading, their advertisements would pass for the node's.
    format!(
        r#"table inet {TABLE} {{
            chain floating_{name} {{
                type filter hook prerouting priority -150
                iifname "ice-*" meta l4proto 112 drop
                ct state established,related accept
                {family} daddr {address} meta l4proto {{ tcp, udp }} th dport != {{ {ports} }} drop
            }}
        }}
        "#
    )
}
