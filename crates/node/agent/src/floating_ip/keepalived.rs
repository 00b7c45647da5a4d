//! The keepalived process of one floating IP, and its config; see keepalived.conf(5).

use std::net::IpAddr;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{io, thread};

use icefield_datapath::Netlink;
use icefield_runtime::process::{signal_pgid, signal_pid};
use rustix::net::netdevice::index_to_name;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use super::{FloatingIpConfig, FloatingIpError};

const CONFIG: &str = "keepalived.conf";
/// The seconds between advertisements. A backup takes over after three to four intervals without one.
const ADVERTISEMENT_INTERVAL: &str = "0.5";
/// keepalived releases the address at once, and exits a second later.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A running keepalived. Dropping it hands the address over to a peer.
pub(super) struct Keepalived {
    process: Child,
    config: String,
}

impl Keepalived {
    /// Starts it as a backup, with its files in `directory`.
    #[expect(unsafe_code, reason = "only the child can request its parent-death signal")]
    pub(super) fn start(program: &Path, directory: &Path, config: String) -> io::Result<Self> {
        icefield_fs::write_private(&directory.join(CONFIG), config.as_bytes())?;
        let mut command = Command::new(program);
        command.args(["--vrrp", "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog"]).process_group(0);
        for (option, file) in [("--use-file", CONFIG), ("--pid", "keepalived.pid"), ("--vrrp_pid", "vrrp.pid")] {
            command.arg(option).arg(directory.join(file));
        }
        // Without its supervisor, it would keep the address on a node whose proxy has died.
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        Ok(Self { process: command.spawn()?, config })
    }

    /// Reloads the config if it has changed, which leaves the address where it is. Fails if the process has exited.
    pub(super) fn update(&mut self, directory: &Path, config: String) -> Result<(), FloatingIpError> {
        if let Some(status) = self.process.try_wait()? {
            return Err(FloatingIpError::KeepalivedExited(status));
        }
        if config != self.config {
            icefield_fs::write_private(&directory.join(CONFIG), config.as_bytes())?;
            kill_process(Pid::from_child(&self.process), Signal::HUP).map_err(io::Error::from)?;
            self.config = config;
        }
        Ok(())
    }

    fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        let pid = Pid::from_child(&self.process);
        if self.is_running() {
            signal_pid(pid, Signal::TERM);
        }
        let start = Instant::now();
        while self.is_running() {
            if start.elapsed() > STOP_TIMEOUT {
                signal_pgid(pid, Signal::KILL);
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns keepalived's config for the interfaces that the machine has now.
pub(super) fn render_config(config: &FloatingIpConfig) -> Result<String, FloatingIpError> {
    let FloatingIpConfig { node_address, router_id, .. } = config;
    let netlink = Netlink::open()?;
    let link = netlink.link_with_address(*node_address)?;
    let link = link.ok_or_else(|| FloatingIpError::NodeAddress(node_address.to_string()))?;
    let node_interface = index_to_name(UnixDatagram::unbound()?, link.index).map_err(io::Error::from)?;
    let interface = config.interface.as_ref().unwrap_or(&node_interface);
    if netlink.link(interface)?.is_none() {
        return Err(FloatingIpError::NoInterface(interface.clone()));
    }
    // A backup's timeout depends on its priority. Spreading them keeps two backups from taking over at the same moment.
    let rank = config.peers.iter().take_while(|peer| *peer != node_address).count();
    let priority = 250 - 240 * rank / config.peers.len().max(1);
    let peers = peers(config);
    let addresses = addresses(config, interface);
    // After a partition, the holder that yields advertises once more, so that the other one repeats its gratuitous ARP.
    Ok(format!(
        "global_defs {{
            vrrp_version 3
            vrrp_higher_prio_send_advert true
            vrrp_garp_master_refresh 5
            max_auto_priority -1
        }}
        vrrp_instance icefield_{router_id} {{
            state BACKUP
            nopreempt
            interface {node_interface}
            virtual_router_id {router_id}
            priority {priority}
            advert_int {ADVERTISEMENT_INTERVAL}
            unicast_src_ip {node_address}
            unicast_ttl 255
            check_unicast_src
            unicast_peer {{
                {peers}
            }}
            {addresses}
        }}
        "
    ))
}

fn peers(config: &FloatingIpConfig) -> String {
    // VRRP has no authentication. Where the peers must be on one link, the TTL proves that a packet has passed no router.
    let min_ttl = if config.hook.is_none() && config.interface.is_none() { 255 } else { 1 };
    let others = config
        .peers
        .iter()
        .filter(|peer| **peer != config.node_address && peer.is_ipv4() == config.node_address.is_ipv4());
    let lines: Vec<String> = others.map(|peer| format!("{peer} min_ttl {min_ttl}")).collect();
    if lines.is_empty() {
        // Without a peer, keepalived would use multicast, and could disturb the network's routers.
        return if config.node_address.is_ipv4() { "127.0.0.1" } else { "ff01::1" }.into();
    }
    lines.join("\n")
}

fn addresses(config: &FloatingIpConfig, interface: &str) -> String {
    let FloatingIpConfig { address, node_address, router_id, .. } = config;
    let block = format!("{{\n{address} dev {interface}\n}}");
    if address.is_ipv4() == node_address.is_ipv4() {
        return format!("virtual_ipaddress {block}");
    }
    // Advertisements list only addresses of their own family, and at least one. So they get one that is never routed.
    let placeholder = match node_address {
        IpAddr::V4(_) => format!("127.0.112.{router_id} dev lo scope host"),
        IpAddr::V6(_) => format!("fe80::112:{router_id} dev lo"),
    };
    format!("virtual_ipaddress {{\n{placeholder}\n}}\nvirtual_ipaddress_excluded {block}")
}
