use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::network::Nic;
use super::run::volume_disk;
use super::spec::{Disk, Hardware};
use crate::context::Context as _;

pub(super) const QEMU_EXECUTABLE: &str = "qemu-system-x86_64";
/// The QMP socket, in QEMU's working directory.
pub(super) const SOCKET: &str = "vmm.sock";

/// The timeout for a QMP response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the command line of QEMU. The guest's console is its stdout, and it keeps what the guest writes to its root in its working
/// directory. The caller must add a backend for each of the `nics`, whose ID is the name of its tap.
pub(super) fn command(hardware: &Hardware, identity: &Path, nics: &[Nic]) -> Command {
    let mut command = Command::new(QEMU_EXECUTABLE);
    command.env_clear().env("PATH", &hardware.path).env("TMPDIR", ".");
    command.args([
        "-machine",
        "microvm,acpi=on,rtc=on",
        "-nodefaults",
        "-no-user-config",
        "-no-reboot",
        "-display",
        "none",
    ]);
    // The cache of translated code would otherwise grow to a gigabyte.
    command.args(if hardware.has_kvm {
        ["-accel", "kvm", "-cpu", "host"]
    } else {
        ["-accel", "tcg,tb-size=64", "-cpu", "max"]
    });
    // This machine hangs with exactly 2 GiB.
    let memory = match hardware.memory.get() >> 20 {
        2_048 => 2_046,
        other => other,
    };
    command.args(["-smp", &hardware.vcpus.to_string(), "-m", &format!("{memory}M")]);
    let clock = if hardware.has_kvm { String::new() } else { emulated_clock() };
    command.arg("-kernel").arg(&hardware.kernel).arg("-append").arg(format!("{clock}{}", hardware.cmdline));
    if let Some(initrd) = &hardware.initrd {
        command.arg("-initrd").arg(initrd);
    }
    command.args(["-chardev", "file,id=console,path=/dev/stdout,append=on", "-serial", "chardev:console"]);
    command.args(["-qmp", &format!("unix:{SOCKET},server=on,wait=off")]);
    // The guest names its disks in this order.
    for (number, disk) in hardware.disks.iter().enumerate() {
        let (file, how) = match disk {
            Disk::ReadOnly(file) => (file.clone(), "readonly=on"),
            Disk::Copy(file) => (file.clone(), "snapshot=on"),
            Disk::Identity => (identity.to_owned(), "readonly=on"),
            Disk::Volume(directory, _) => (volume_disk(directory), "discard=unmap"),
        };
        command.arg("-drive").arg(format!("id=disk{number},if=none,format=raw,{how},file={}", escaped(&file)));
        command.args(["-device", &format!("virtio-blk-device,drive=disk{number}")]);
    }
    for Nic { tap, mac } in nics {
        command.args(["-device", &format!("virtio-net-device,netdev={tap},mac={mac}")]);
    }
    command.args(["-device", "virtio-rng-device"]);
    if let Some(store) = &hardware.store {
        let share = format!("local,id=store,security_model=none,readonly=on,multidevs=remap,path={}", escaped(store));
        command.args(["-fsdev", &share]);
        command.args(["-device", "virtio-9p-device,fsdev=store,mount_tag=store"]);
    }
    command
}

/// Returns kernel options that preset the TSC frequency of an emulated machine to the host's. On a busy node, the guest would hang while
/// calibrating it.
fn emulated_clock() -> String {
    // On x86, BogoMIPS are twice the megahertz of the time stamp counter, whatever the current speed of the CPU is.
    // The kernel always has this file.
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let bogomips =
        info.lines().find_map(|line| line.strip_prefix("bogomips")?.split(':').nth(1)?.trim().parse::<f64>().ok());
    bogomips
        .map(|bogomips| format!("tsc_early_khz={:.0} tsc=reliable no_timer_check ", bogomips * 500.0))
        .unwrap_or_default()
}

/// Enables QEMU's seccomp sandbox, which denies spawning processes and elevating privileges.
pub(super) fn confine(command: &mut Command) {
    command.args(["-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny"]);
}

/// Escapes the commas in a path for use in a QEMU option.
fn escaped(path: &Path) -> String {
    path.to_string_lossy().replace(',', ",,")
}

/// A QMP connection to QEMU. All methods block.
pub(super) struct Qmp(BufReader<UnixStream>);

impl Qmp {
    pub(super) fn connect(socket: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(socket).context("reach QEMU")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut qmp = Self(BufReader::new(stream));
        qmp.execute("qmp_capabilities", &json!({}))?;
        Ok(qmp)
    }

    /// Executes a command, and returns its result.
    pub(super) fn execute(&mut self, command: &str, arguments: &Value) -> io::Result<Value> {
        self.0.get_mut().write_all(json!({"execute": command, "arguments": arguments}).to_string().as_bytes())?;
        loop {
            let mut line = Vec::new();
            self.0.by_ref().take(1 << 20).read_until(b'\n', &mut line)?;
            // The greeting and events come in between.
            let mut message: Value = serde_json::from_slice(&line).context("read QEMU's response")?;
            if let Some(error) = message.get("error") {
                return Err(io::Error::other(format!("QEMU rejected {command}: {}", error["desc"])));
            }
            if let Some(result) = message.get_mut("return") {
                return Ok(result.take());
            }
        }
    }
}
