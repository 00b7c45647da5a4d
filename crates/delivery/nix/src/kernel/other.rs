//! The counterpart of `linux.rs` for the client on other systems. There, only Nix's own pure evaluation confines an expression.

use std::io;
use std::path::PathBuf;
use std::process::Command;

use icefield_spec::Bytes;

pub(crate) const fn total_memory() -> Option<u64> {
    None
}

pub(crate) const fn memory_of(_: rustix::process::Pid) -> Option<Bytes> {
    None
}

pub(crate) const fn restrict_this_thread(_readable: &[PathBuf], _writable: &[PathBuf]) -> io::Result<()> {
    Ok(())
}

pub(crate) const fn kill_on_parent_death(_: &mut Command) {}
