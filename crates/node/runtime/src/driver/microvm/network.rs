//! The network of a virtual machine.
//!
//! The monitor and the VMM run in a network namespace that is attached to the node like that of a container. It routes between the veth
//! and the guest's tap. So the node treats both kinds alike, and a guest that escapes into its VMM is still behind the network policy.
//!
//! For a guest on a bridge of the host, the namespace bridges the veth to a second tap. The first one then only leads to the monitor.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_datapath::{Netlink, Route};
use icefield_spec::{BridgeName, MacAddress, Revision, Run};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::spec::VmSpec;
use crate::context::Context as _;
use crate::data::{ReplicaDir, record};
use crate::driver::Launch;
use crate::driver::sandbox::run_tool;
use crate::launch::{LaunchSpec, ProcessRecord};
use crate::network::helper::NetworkHelpers;
use crate::network::{GUEST_MAC, MONITOR_ADDRESS, ReplicaNetwork, interfaces, namespace};

/// The address at which the monitor reaches a guest that is on a bridge.
pub(super) const BRIDGED_GUEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 2);

/// The interfaces in the VM's namespace.
const ROUTED_TAP: &str = "guest0";
const BRIDGED_TAP: &str = "lan0";
const INNER_BRIDGE: &str = "bridge0";

const IP_TIMEOUT: Duration = Duration::from_secs(30);

/// A guest's port on a bridge of the host.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BridgePort {
    bridge: BridgeName,
    /// The name of the host's end of the veth.
    veth: String,
    mac: MacAddress,
}

impl BridgePort {
    /// Returns the port of a replica, if it joins a bridge. Its MAC address is the same on all nodes, and in all revisions.
    pub(super) fn of(launch: &Launch<'_>) -> Option<Self> {
        let Run::Microvm(machine) = &launch.unit.run else { return None };
        let identity = Revision::of(&format!("{}/{}", launch.cluster, launch.id)).to_string();
        let octet = |at: usize| u8::from_str_radix(&identity[2 * at..2 * at + 2], 16).unwrap_or_default();
        let mac = match machine.mac {
            Some(first) => first.offset(launch.id.index.get()),
            None => MacAddress::local(std::array::from_fn(octet)),
        };
        // The directory also distinguishes the nodes of a dev cluster, which share their host.
        let veth = format!("ice-b{:.10}", Revision::of(launch.dirs.root()).to_string());
        Some(Self { bridge: machine.bridge.clone()?, veth, mac })
    }
}

/// A network interface of a guest.
pub(super) struct Nic {
    pub(super) tap: &'static str,
    pub(super) mac: MacAddress,
}

/// Returns the guest's interfaces, starting with its `eth0`.
pub(super) fn nics(bridge: Option<&BridgePort>) -> Vec<Nic> {
    let bridged = bridge.map(|port| Nic { tap: BRIDGED_TAP, mac: port.mac });
    bridged.into_iter().chain([Nic { tap: ROUTED_TAP, mac: GUEST_MAC }]).collect()
}

/// Creates the VM's network namespace, and moves this process into it. It must have the agent's privileges, and only one thread.
pub(super) fn set_up(spec: &LaunchSpec, dirs: &ReplicaDir, machine: &VmSpec) -> io::Result<NetworkHelpers> {
    match &machine.bridge {
        Some(port) => {
            join_bridge(spec, machine, port).context(format_args!("join the bridge {}", port.bridge))?;
            Ok(NetworkHelpers::default())
        }
        None => join_cluster_network(spec, dirs, machine),
    }
}

fn join_cluster_network(spec: &LaunchSpec, dirs: &ReplicaDir, machine: &VmSpec) -> io::Result<NetworkHelpers> {
    let network = ReplicaNetwork::required(spec)?;
    let attachment = &network.attachment;
    let mut helpers = NetworkHelpers::default();
    helpers.start_port_proxy(network, dirs)?;
    attachment.join_user_namespace()?;
    let own = namespace::create()?;
    let attached = namespace::in_thread(|| {
        let netlink = interfaces::attach(attachment, &own, spec.is_node_on_loopback()?)?;
        add_routed_tap(&netlink, spec, machine)
    });
    attached.context("set up the VM's network")?;

    // The helpers need the host's network, so they start before this process leaves it.
    let path = PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), own.as_raw_fd()));
    helpers.start_resolver(network, dirs, &path)?;
    std::env::set_current_dir(dirs.root())?;
    helpers.start_slirp(network, &path)?;
    namespace::enter(&own)?;
    if attachment.is_user_mode() {
        interfaces::route_through_slirp()?;
    }
    interfaces::forward_transparently(ROUTED_TAP, attachment.is_user_mode())?;
    Ok(helpers)
}

fn join_bridge(spec: &LaunchSpec, machine: &VmSpec, port: &BridgePort) -> io::Result<()> {
    if !geteuid().is_root() {
        return Err(io::Error::other("the agent must run as root"));
    }
    let host = Netlink::open()?;
    let bridge = host.link(port.bridge.as_str())?.ok_or_else(|| io::Error::other("it does not exist on this node"))?;
    let own = namespace::create()?;
    let outer = interfaces::add_veth(&host, &port.veth, &own)?;
    // A bridge takes the lowest MTU of its ports.
    host.set_up(outer, Some(bridge.mtu))?;
    host.set_controller(outer, bridge.index)?;

    let netlink = interfaces::enter(&own)?;
    netlink.add_bridge(INNER_BRIDGE)?;
    let inner = interfaces::index(&netlink, INNER_BRIDGE)?;
    for device in [interfaces::index(&netlink, interfaces::VETH)?, add_tap(&netlink, spec, machine, BRIDGED_TAP)?] {
        netlink.set_up(device, Some(bridge.mtu))?;
        netlink.set_controller(device, inner)?;
    }
    netlink.set_up(inner, None)?;
    add_routed_tap(&netlink, spec, machine)
}

fn add_routed_tap(netlink: &Netlink, spec: &LaunchSpec, machine: &VmSpec) -> io::Result<()> {
    let tap = add_tap(netlink, spec, machine, ROUTED_TAP)?;
    netlink.add_address(tap, MONITOR_ADDRESS.into())?;
    netlink.set_up(tap, spec.attachment().map(|attachment| attachment.mtu))?;
    netlink.add_route(&Route::on_link(machine.guest.network.address.into(), tap))
}

/// Creates a tap that the replica's user can open, and returns its index. Netlink has no request for that.
fn add_tap(netlink: &Netlink, spec: &LaunchSpec, machine: &VmSpec, name: &str) -> io::Result<u32> {
    let owner = spec.account.as_ref().map_or_else(|| geteuid().as_raw(), |account| account.uid);
    let mut command = Command::new("ip");
    command.env_clear().env("PATH", &machine.hardware.path).stdin(Stdio::null());
    command.args(["tuntap", "add", "dev", name, "mode", "tap", "user", &owner.to_string()]);
    run_tool(&mut command, IP_TIMEOUT).context("create a tap device")?;
    interfaces::index(netlink, name)
}

/// Moves this process into the network namespace of a running VM, from which alone its guest agent accepts connections.
pub(super) fn enter(dirs: &ReplicaDir) -> io::Result<()> {
    let not_running = || io::Error::other("the virtual machine is not running");
    let monitor: ProcessRecord = record::read(&dirs.process()).map_err(io::Error::other)?.ok_or_else(not_running)?;
    let network = namespace::open(&monitor.process, "net").context("enter the VM's network namespace")?;
    if namespace::is_current(&network, "net")? {
        return Err(not_running());
    }
    namespace::join(&monitor.process, "user")?;
    namespace::enter(&network)
}
