use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

const NAMESPACES: &str = "/run/netns";
/// The start of each namespace's name. The PID of its creator follows.
const NAME_PREFIX: &str = "icf";

/// The address of every host behind NAT, as in two homes with the same kind of router.
const ADDRESS_BEHIND_NAT: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 2);
const ROUTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);

/// Hosts on one bridge, numbered from 1. Each is a network namespace with an address of its own. They are removed when
/// this value is dropped.
#[derive(Debug)]
pub struct Hosts {
    prefix: String,
    /// The number from which each host's address follows. It is the host's own number until the host moves.
    addresses: BTreeMap<u16, u16>,
    /// The last number that was given to a host or an address. No number is used twice, because others may remember its
    /// earlier owner.
    last: u16,
    /// The router of each host that is behind NAT.
    routers: BTreeMap<u16, u16>,
    /// Has each host's `/run/wireguard`.
    sockets: TempDir,
}

impl Hosts {
    /// Creates a bridge and `count` hosts.
    ///
    /// # Errors
    /// This process may not create network namespaces, or the program `ip` is missing.
    pub fn new(count: u16) -> io::Result<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        static CLEANUP: Once = Once::new();
        CLEANUP.call_once(delete_stale_namespaces);
        let prefix = format!("{NAME_PREFIX}{}-{}-", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        let mut hosts =
            Self { prefix, addresses: BTreeMap::new(), last: 0, routers: BTreeMap::new(), sockets: TempDir::new()? };
        ip(&["netns", "add", &hosts.name(0)])?;
        hosts.within(0, &["ip", "link", "add", "br0", "type", "bridge"])?;
        hosts.within(0, &["ip", "link", "set", "br0", "up"])?;
        for _ in 0..count {
            hosts.add()?;
        }
        Ok(hosts)
    }

    /// Adds a host and returns its number.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn add(&mut self) -> io::Result<u16> {
        let host = self.next_number();
        self.addresses.insert(host, host);
        let name = self.name(host);
        let bridge = self.name(0);
        let port = port(host);
        ip(&["netns", "add", &name])?;
        ip(&["link", "add", &port, "netns", &bridge, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
        self.within(0, &["ip", "link", "set", &port, "master", "br0", "up"])?;
        self.within(host, &["ip", "link", "set", "lo", "up"])?;
        self.within(host, &["ip", "link", "set", "eth0", "up"])?;
        self.set_address(host)?;
        Ok(host)
    }

    /// Adds a host behind a router of its own, and returns the host's number. The router masquerades with random source ports, which
    /// defeats hole punching, and forwards no inbound connection but SSH. Needs `nft`.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn add_behind_nat(&mut self) -> io::Result<u16> {
        let router = self.add()?;
        let host = self.next_number();
        self.routers.insert(host, router);
        let name = self.name(host);
        ip(&["netns", "add", &name])?;
        let on_router = format!(
            "ip link add lan up type veth peer name eth0 netns {name}
            ip address add {ROUTER_ADDRESS}/24 dev lan
            echo 1 > /proc/sys/net/ipv4/ip_forward
            nft 'table ip router {{
                chain inbound {{ type nat hook prerouting priority dstnat; iif eth0 tcp dport 22 dnat to {ADDRESS_BEHIND_NAT}; }}
                chain outbound {{ type nat hook postrouting priority srcnat; oif eth0 masquerade fully-random; }}
                chain input {{ type filter hook input priority filter; iif eth0 drop; }}
            }}'"
        );
        self.within(router, &["sh", "-ec", &on_router])?;
        let on_host = format!(
            "ip link set lo up
            ip link set eth0 up
            ip address add {ADDRESS_BEHIND_NAT}/24 dev eth0
            ip route add default via {ROUTER_ADDRESS}"
        );
        self.within(host, &["sh", "-ec", &on_host])?;
        Ok(host)
    }

    /// Adds a cable for a virtual machine and returns the machine's number. Its emulator is started with
    /// [`command(0)`](Self::command), beside the bridge, and uses the tap device `port` and the number.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn add_guest(&mut self) -> io::Result<u16> {
        let guest = self.next_number();
        self.within(0, &["ip", "tuntap", "add", &port(guest), "mode", "tap"])?;
        self.within(0, &["ip", "link", "set", &port(guest), "master", "br0", "up"])?;
        Ok(guest)
    }

    /// Removes a host. Its processes must have ended.
    pub fn remove(&mut self, host: u16) {
        if let Some(router) = self.routers.remove(&host) {
            self.remove(router);
        }
        self.addresses.remove(&host);
        // The namespace may be gone already.
        let _ = ip(&["netns", "delete", &self.name(host)]);
    }

    /// Returns the address that belongs to a number. This is the address of the host with that number, until the host
    /// moves.
    pub fn address(number: u16) -> Ipv4Addr {
        let [high, low] = number.to_be_bytes();
        Ipv4Addr::new(10, 213, high, low)
    }

    /// Returns the present address of a host.
    pub fn address_of(&self, host: u16) -> Ipv4Addr {
        if self.routers.contains_key(&host) {
            return ADDRESS_BEHIND_NAT;
        }
        Self::address(self.addresses.get(&host).copied().unwrap_or(host))
    }

    /// Returns the address that other hosts see: that of the host's NAT router, if it has one.
    pub fn external_address_of(&self, host: u16) -> Ipv4Addr {
        self.address_of(self.on_bridge(host))
    }

    /// Gives a host a new address that no host had before, and removes the old one.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn move_away(&mut self, host: u16) -> io::Result<()> {
        let number = self.next_number();
        self.addresses.insert(host, number);
        self.within(host, &["ip", "address", "flush", "dev", "eth0"])?;
        self.set_address(host)
    }

    /// Pulls the cable of a host, or plugs it in again.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn set_plugged(&self, host: u16, plugged: bool) -> io::Result<()> {
        self.within(0, &["ip", "link", "set", &port(self.on_bridge(host)), if plugged { "up" } else { "down" }])
    }

    /// Returns a command that runs a program on a host. The program and its arguments must still be added.
    pub fn command(&self, host: u16) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host)]);
        command
    }

    /// Like [`Self::command`], for an agent. The cgroups stay mounted, and the host has its own `/run/wireguard`, where `wireguard-go`
    /// names its socket after the interface.
    pub fn agent_command(&self, host: u16) -> Command {
        const SCRIPT: &str = r#"mkdir -p "$0" /run/wireguard; mount --bind "$0" /run/wireguard; exec "$@""#;
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(host).display()));
        command.args(["unshare", "--mount", "sh", "-ec", SCRIPT]).arg(self.sockets.path().join(host.to_string()));
        command
    }

    /// Moves this thread into a host's network, so that its future connections come from there.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn enter(namespace: &Path) -> io::Result<()> {
        let file = File::open(namespace)?;
        Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Returns the file of a host's network namespace, for [`Self::enter`].
    pub fn namespace(&self, host: u16) -> PathBuf {
        PathBuf::from(NAMESPACES).join(self.name(host))
    }

    /// Drops everything that `from` sends to `to`. The other direction stays open. Needs `nft`.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn cut(&self, from: u16, to: u16) -> io::Result<()> {
        let rules = format!(
            "add table inet cut; add chain inet cut input {{ type filter hook input priority 0; policy accept; }}; \
             add rule inet cut input ip saddr {} drop",
            self.address_of(from)
        );
        self.within(to, &["nft", &rules])
    }

    /// Partitions a host from all others, in both directions.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn isolate(&self, host: u16) -> io::Result<()> {
        for other in self.addresses.keys().filter(|other| **other != host) {
            self.cut(host, *other)?;
            self.cut(*other, host)?;
        }
        Ok(())
    }

    /// Heals all partitions.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn heal(&self) -> io::Result<()> {
        // Deleting a missing table would be an error, so it is added first.
        self.addresses
            .keys()
            .try_for_each(|host| self.within(*host, &["nft", "add table inet cut; delete table inet cut"]))
    }

    /// Returns the host whose cable connects `host` to the bridge.
    fn on_bridge(&self, host: u16) -> u16 {
        self.routers.get(&host).copied().unwrap_or(host)
    }

    fn next_number(&mut self) -> u16 {
        self.last += 1;
        self.last
    }

    fn set_address(&self, host: u16) -> io::Result<()> {
        let address = format!("{}/16", self.address_of(host));
        self.within(host, &["ip", "address", "add", &address, "dev", "eth0"])
    }

    fn name(&self, host: u16) -> String {
        format!("{}{host}", self.prefix)
    }

    fn within(&self, host: u16, arguments: &[&str]) -> io::Result<()> {
        run(self.command(host).args(arguments))
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in self.addresses.keys().chain(self.routers.keys()).chain([&0]) {
            // The namespace may be gone already.
            let _ = ip(&["netns", "delete", &self.name(*host)]);
        }
    }
}

/// Deletes the namespaces of killed runs. This process must not have created any yet.
fn delete_stale_namespaces() {
    for entry in fs::read_dir(NAMESPACES).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_stale(&name) {
            // Another test may be deleting it, too.
            let _ = ip(&["netns", "delete", &name]);
        }
    }
}

/// True if the namespace's creator has exited: its PID is unused, or has been reused for this process.
fn is_stale(name: &str) -> bool {
    let creator = name.strip_prefix(NAME_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse::<u32>().ok());
    creator.is_some_and(|pid| pid == std::process::id() || !Path::new(&format!("/proc/{pid}")).exists())
}

/// Returns the name of the bridge port of a host.
fn port(host: u16) -> String {
    format!("port{host}")
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    run(Command::new("ip").args(arguments))
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{command:?}: {}", stderr.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_of_exited_runs_are_stale() {
        let name = |pid: u32| format!("icf{pid}-0-1");
        assert!(is_stale(&name(u32::MAX)));
        assert!(is_stale(&name(std::process::id())));
        assert!(!is_stale(&name(std::os::unix::process::parent_id())));
        assert!(!is_stale("icf-other"));
    }
}
