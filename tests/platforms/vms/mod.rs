//! Tests on virtual machines. `./test platforms` runs them, and installs what they need: root, QEMU and Debian's packages.
//!
//! - [`debian`] downloads root file systems and kernels, once for all runs.
//! - [`image`] makes a disk from which guests boot.
//! - [`guest`] is a virtual machine with a root shell.
//! - [`cluster`] is the cluster that guests join.
//!
//! The machines are emulated without KVM, ten times slower than real ones. Those of [`kvm`] offer KVM to guests of their own.

mod cluster;
mod containers;
mod debian;
mod flows;
mod guest;
mod image;
mod kvm;
mod machines;
mod microvms;
mod push;
mod reboot;
mod root_images;
mod storage;
mod untrusted;

use std::process::Command;

/// Runs a command and expects success.
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
