//! The replica's side of the cluster network.
//!
//! Each container and virtual machine has a network namespace, with a veth to its node's. A root agent with a non-loopback address uses
//! the host's namespace for the node ("host mode"). Other agents use a private [`NodeNamespace`] ("user mode"), which the host cannot
//! route to. There, slirp4netns carries traffic out of the cluster, and the port proxy carries it in.
//!
//! - `replica` describes the network of one run, and `interfaces` configures it.
//! - `node_namespace` manages a node's private namespace, and `namespace` has the system calls for all namespaces.
//! - `listeners` decides on which addresses of the host a replica is reachable, and `port_proxy` forwards them.
//! - `datapath` applies the node's side, in either kind of namespace.
//! - `ruleset` owns the node's nftables table.
//! - `resolver` serves DNS to a sandbox.
//! - `helper` starts the processes that run beside a monitor, and `slirp` starts slirp4netns.

mod datapath;
pub(crate) mod helper;
pub(crate) mod interfaces;
mod listeners;
pub(crate) mod namespace;
mod node_namespace;
mod port_proxy;
mod replica;
pub(crate) mod resolver;
mod ruleset;
mod slirp;

use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use icefield_spec::MacAddress;

pub use self::datapath::apply_datapath;
pub use self::node_namespace::NodeNamespace;
pub use self::replica::Attachment;
pub(crate) use self::replica::{ReplicaNetwork, hosts_file};
pub use self::ruleset::{Ruleset, Section};
use crate::data::{DataDir, ReplicaDir};
use crate::launch::fail;

/// The address of a virtual machine's monitor, as its guest sees it. No other machine can use it, because it is not routed.
pub(crate) const MONITOR_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The MAC address of the guest's interface to its monitor. It is the same for all guests, so that they can share a snapshot.
pub(crate) const GUEST_MAC: MacAddress = MacAddress::local([0x1c, 0xef, 0, 0, 1]);

/// Runs `shim network` with these arguments, and returns the exit status.
pub(crate) fn network_main(arguments: &[OsString]) -> i32 {
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let data = |directory: &str| DataDir::new(Path::new(directory));
    let replica = |directory: &str| ReplicaDir::new(Path::new(directory));
    let done = match words[..] {
        ["create", directory, ref shim @ ..] => node_namespace::create(&data(directory), shim),
        ["datapath"] => datapath::run(),
        ["hold", directory] => node_namespace::hold(&data(directory)),
        ["uplink", directory, udp] => node_namespace::start_uplink(&data(directory), udp),
        ["proxy", directory] => helper::run(|| port_proxy::start(&replica(directory))),
        ["resolver", directory, namespace] => {
            helper::run(|| resolver::start_for_guest(&replica(directory), Path::new(namespace)))
        }
        _ => Err(io::Error::other("unknown network command")),
    };
    done.map_or_else(|error| fail(&error), |()| 0)
}
