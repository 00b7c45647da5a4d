//! The nftables table of a floating IP. The address may be the only public one of a node that has no other firewall, so only the
//! gateway's ports are open on it.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use super::FloatingIpConfig;
use crate::nftables;

/// Replaces the table in one transaction.
pub(super) fn apply(config: &FloatingIpConfig) -> io::Result<()> {
    let address = config.address;
    let table = table(address);
    let family = if address.is_ipv4() { "ip" } else { "ip6" };
    let ports = config.ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    // Sandboxes send no VRRP (protocol 112): after masquerading, their advertisements would pass for the node's.
    let script = format!(
        r#"{table}
        delete {table}
        {table} {{
            chain inbound {{
                type filter hook prerouting priority -150
                iifname "ice-*" meta l4proto 112 drop
                ct state established,related accept
                {family} daddr {address} meta l4proto {{ tcp, udp }} th dport != {{ {ports} }} drop
            }}
        }}
        "#
    );
    nftables::apply(&config.nft, &script)
}

/// Deletes the table, if it exists.
pub(super) fn remove(nft: &Path, address: IpAddr) -> io::Result<()> {
    let table = table(address);
    nftables::apply(nft, &format!("{table}\ndelete {table}\n"))
}

fn table(address: IpAddr) -> String {
    format!("table inet icefield_floating_{}", address.to_string().replace(['.', ':'], "_"))
}
