//! Local QEMU virtual machines.
//!
//! Each has two interfaces. `eth0` provides outbound access through QEMU's NAT and DHCP. `eth1` shares a [`Bridge`] with the host and the
//! other VMs, and has the node's address.

mod bridge;
mod detached;
mod machine;
mod qemu;

pub use self::bridge::Bridge;
pub use self::detached::Detached;
pub use self::machine::{LocalMachine, MachineSettings, SeedForm};
pub use self::qemu::has_kvm;
