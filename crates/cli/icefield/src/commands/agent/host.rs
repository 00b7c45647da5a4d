//! The agent settings that are detected from the host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use icefield_agent::HostConfig;
use icefield_command::CommandError;
use icefield_dns::Forward;
use icefield_spec::is_public;
use icefield_spec::{Bytes, Cpu};

use super::AgentArgs;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Resolves this machine's address.
pub(super) fn resolve(address: &str) -> Result<IpAddr, CommandError> {
    let found = (address, 0).to_socket_addrs().ok().and_then(|mut all| all.next());
    found.map(|found| found.ip()).ok_or_else(|| {
        CommandError::new(format!("{address:?} is not an address of this machine"))
            .hint("set the listen address with --listen ADDRESS:PORT")
    })
}

/// Returns the address of the agent's DNS server, if it has one.
pub(super) fn dns_address(arguments: &AgentArgs) -> Option<SocketAddr> {
    /// A loopback address that no common resolver uses.
    const DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 77);
    if arguments.dns.is_some() || !arguments.manage_host {
        return arguments.dns;
    }
    if let Err(error) = UdpSocket::bind((DNS_ADDRESS, 53)) {
        // Containers and virtual machines can use any port.
        tracing::warn!(%error, "cannot serve DNS on {DNS_ADDRESS}:53");
        return Some((DNS_ADDRESS, 8053).into());
    }
    Some((DNS_ADDRESS, 53).into())
}

pub(super) fn host_config(arguments: &AgentArgs) -> Result<HostConfig, CommandError> {
    if !arguments.manage_host {
        return Ok(HostConfig::default());
    }
    Ok(HostConfig {
        resolv_conf: Some(RESOLV_CONF.into()),
        firewall: is_public(resolve(&arguments.address)?),
        blocks_metadata: !arguments.allow_cloud_metadata,
    })
}

/// Returns the resolvers for names outside the cluster: those on the command line, else those of the machine.
pub(super) fn dns_forwarding(named: Vec<SocketAddr>) -> Forward {
    if named.is_empty() { Forward::ResolvConf(RESOLV_CONF.into()) } else { Forward::To(named) }
}

/// Returns this machine's CPU capacity.
pub(super) fn cpu() -> Cpu {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Cpu::from_millis(cores as u64 * 1000)
}

/// Returns the size of this machine's memory.
pub(super) fn memory() -> Result<Bytes, CommandError> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kibibytes = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    let kibibytes = kibibytes.ok_or_else(|| CommandError::new("cannot read the total memory from /proc/meminfo"))?;
    Ok(Bytes::new(kibibytes * 1024))
}

/// Returns the minimal environment that every replica inherits, such as `PATH` and the locale.
pub(super) fn base_environment() -> BTreeMap<String, String> {
    const INHERITED_ENV_VARS: [&str; 10] =
        ["PATH", "HOME", "LANG", "LC_ALL", "LOCALE_ARCHIVE", "TZ", "TZDIR", "TMPDIR", "USER", "SHELL"];
    INHERITED_ENV_VARS.iter().filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))).collect()
}
