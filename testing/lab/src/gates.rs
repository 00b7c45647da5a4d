//! Runs a compiled gate schedule on Debian's kernel, in QEMU without KVM. The guest uses this machine's iproute2 and Python.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::TestKernel;

/// The clock of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestClock {
    /// It counts one nanosecond for each instruction, so the load of this machine does not matter.
    Instructions,
    /// The host's clock. The guest then behaves like a very slow computer that stalls occasionally.
    Host,
}

/// Builds the network that `icefield compile --target systemd` has written into `compiled`, and sends at least `frames` frames of
/// its flows at random times, beside other traffic. Returns the counts that `gates.py` describes.
///
/// # Panics
/// The guest cannot be started, or ends without a result.
pub fn run(kernel: &TestKernel, compiled: &Path, frames: u32, clock: GuestClock) -> Value {
    let compiled = compiled.canonicalize().expect("cannot find the compiled files");
    let directory = compiled.display();
    let start = format!(
        "for directory in dev proc sys; do mount -o bind /$directory /nix/store/$directory; done\n\
         mount -t tmpfs tmpfs /nix/store/run\n\
         PATH=/usr/sbin:/usr/bin /nix/store/bin/busybox chroot /nix/store /usr/bin/python3 -I {directory}/gates.py {directory} {frames}\n\
         poweroff -f\n"
    );
    fs::write(compiled.join("start.sh"), start).expect("cannot write the guest's script");
    fs::write(compiled.join("gates.py"), include_str!("gates.py")).expect("cannot write the guest's program");
    let mut command = Command::new("timeout");
    command.args([
        "10m",
        "qemu-system-x86_64",
        "-accel",
        "tcg",
        "-m",
        "512",
        "-nodefaults",
        "-display",
        "none",
        "-no-reboot",
    ]);
    if clock == GuestClock::Instructions {
        command.args(["-icount", "shift=0,sleep=off"]);
    }
    command.arg("-kernel").arg(&kernel.kernel).arg("-initrd").arg(&kernel.initrd).arg("-append").arg(format!(
        "console=ttyS0 quiet panic=-1 mitigations=off norandmaps modules=network root=store \
         init=/nix/store/bin/busybox -- sh /nix/store{directory}/start.sh"
    ));
    command.args([
        "-virtfs",
        "local,path=/,mount_tag=store,security_model=none,readonly=on,multidevs=remap",
        "-serial",
        "stdio",
    ]);
    let output = command.stdin(Stdio::null()).output().expect("cannot start QEMU");
    let console = String::from_utf8_lossy(&output.stdout);
    let result = console.lines().find_map(|line| serde_json::from_str(line.split_once("result: ")?.1).ok());
    result.unwrap_or_else(|| panic!("the guest gave no result:\n{console}{}", String::from_utf8_lossy(&output.stderr)))
}
