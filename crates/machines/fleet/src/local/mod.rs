//! A fleet of QEMU virtual machines on this host.

mod create;
mod site;

pub use create::{CONSOLE_PREFIX, VmTemplate, declare_machines, wait};
pub use site::Site;
