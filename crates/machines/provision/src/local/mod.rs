//! Virtual machines on this computer.
//!
//! Each has two interfaces. `eth0` leads out, through QEMU's own NAT and DHCP. `eth1` is on a [`Bridge`] with this computer and the
//! other machines, and has the node's address.

mod bridge;
mod detached;
mod machine;
mod qemu;

pub use self::bridge::Bridge;
pub use self::detached::Detached;
pub use self::machine::{LocalMachine, MachineSettings, SeedForm};
pub use self::qemu::has_kvm;
