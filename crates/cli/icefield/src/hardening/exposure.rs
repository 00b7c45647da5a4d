//! Items 2.7 and 2.8: the ports that are open to the outside on a node with a public address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use icefield_agent::{FIREWALL_TABLE, SERVICE_UIDS};
use icefield_process::{Run, SHORT};
use icefield_provision::install::{AGENT_PORT, GIT_PORT, SERVER_PORT, Unit};
use icefield_spec::is_public;
use procfs::net::TcpState;
use serde_json::Value;

use super::program::Role;
use super::{Daemon, Finding, Outcome};

/// The ports of SSH and of the cluster, whose clients must authenticate.
const AUTHENTICATED_PORTS: [u16; 6] = [22, SERVER_PORT, AGENT_PORT, AGENT_PORT + 1, GIT_PORT, GIT_PORT + 1];

/// The listening TCP sockets of a machine, and the agent's firewall.
#[derive(Debug)]
pub(crate) struct Exposure {
    /// Each socket's address and owner UID.
    listeners: Vec<(SocketAddr, u32)>,
    /// The ports that the firewall closes or deliberately leaves open, or the reason why it cannot be read.
    managed_ports: Result<BTreeSet<u16>, String>,
}

impl Exposure {
    /// Reads the facts from the kernel; `None` if no agent with a public address is installed or among `programs`.
    pub(crate) fn read(programs: &[Daemon]) -> Option<Self> {
        let agents = programs.iter().filter(|program| program.role == Role::Agent);
        let running = agents.flat_map(|agent| &agent.listens).map(SocketAddr::ip);
        // Replicas keep running while their agent is stopped.
        let mut addresses = running.chain(Unit::installed_agent_address());
        if !addresses.any(|address| !address.is_unspecified() && is_public(address)) {
            return None;
        }
        let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
        let listening = sockets.filter(|socket| socket.state == TcpState::Listen);
        let listeners = listening.map(|socket| (socket.local_address, socket.uid)).collect();
        Some(Self { listeners, managed_ports: managed_ports() })
    }

    pub(crate) fn check(&self) -> [Finding; 2] {
        let is_open = |(address, uid): &&(SocketAddr, u32)| {
            let port = address.port();
            let is_managed =
                self.managed_ports.as_ref().is_ok_and(|ports| ports.contains(&port) || SERVICE_UIDS.contains(uid));
            is_public(address.ip()) && !is_managed && !AUTHENTICATED_PORTS.contains(&port)
        };
        let open =
            self.listeners.iter().filter(is_open).map(|(address, uid)| format!("user {uid} listens on {address}"));
        [
            Finding::new(
                "2.7",
                "A firewall blocks external access to replica ports",
                Outcome::Fail,
                self.managed_ports.clone().err().into_iter().collect(),
                "install nftables, and start the agent with --manage-host, as `icefield install` does",
            ),
            Finding::new(
                "2.8",
                "Only SSH, cluster and public TCP ports are exposed",
                Outcome::Warn,
                open.collect(),
                "bind those processes to loopback, or block their ports in the host firewall",
            ),
        ]
    }
}

fn managed_ports() -> Result<BTreeSet<u16>, String> {
    let output =
        Run::new(Command::new("nft").args(["--json", "list", "table", "inet", FIREWALL_TABLE]), SHORT).output();
    let output = output.map_err(|error| format!("cannot run nft: {error}"))?;
    if !output.status.success() {
        return Err(format!("there is no nftables table {FIREWALL_TABLE:?}, or this user may not read it"));
    }
    let listing: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("cannot parse nft's output: {error}"))?;
    let objects = || listing["nftables"].as_array().into_iter().flatten();
    if objects().all(|object| object["rule"]["chain"] != "inbound") {
        return Err(format!("the nftables table {FIREWALL_TABLE:?} has no rules for inbound connections"));
    }
    let sets = objects().map(|object| &object["set"]);
    let of_tcp = sets.filter(|set| matches!(set["name"].as_str(), Some("private_tcp" | "public_tcp")));
    let ports = of_tcp.filter_map(|set| set["elem"].as_array()).flatten();
    Ok(ports.filter_map(|port| port.as_u64()?.try_into().ok()).collect())
}
