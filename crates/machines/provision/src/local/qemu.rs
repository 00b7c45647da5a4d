//! The command line of QEMU. Paths in it are relative to the machine's directory.

use std::fs;
use std::io;
use std::process::Command;

use data_encoding::BASE64;
use icefield_fs::write_private;

use super::{LocalMachine, SeedForm};
use crate::seed::{CREDENTIAL, SeedDirectory};

const PROGRAM: &str = "qemu-system-x86_64";
pub(super) const DISK: &str = "disk.qcow2";
pub(super) const CONSOLE: &str = "console.sock";
pub(super) const CONSOLE_LOG: &str = "console.log";
/// The file with the seed in the form that QEMU hands over, so that no secret is on its command line.
const SEED_FILE_NAME: &str = "seed";

/// Returns true if QEMU can run the firmware with KVM. Within other virtual machines, `/dev/kvm` may exist and hang.
pub fn has_kvm() -> bool {
    // Without a disk, the firmware reboots at once, and QEMU exits.
    let options = ["-accel", "kvm", "-nodefaults", "-display", "none", "-no-reboot", "-boot", "reboot-timeout=0"];
    icefield_process::Run::new(Command::new(PROGRAM).args(options), std::time::Duration::from_secs(3))
        .stdout_text()
        .is_ok()
}

/// Returns the command for a machine whose second interface is the tap device `port`.
pub(super) fn command(machine: &LocalMachine, port: &str, seeds: &SeedDirectory, url: &str) -> io::Result<Command> {
    let name = &machine.name;
    let settings = &machine.settings;
    let seed = seeds.read(name.as_str())?.ok_or_else(|| io::Error::other(format!("seed for {name} not found")))?;
    let mut command = Command::new(PROGRAM);
    command.args(["-name", name.as_str(), "-nodefaults", "-no-user-config", "-display", "none"]);
    command.args(if !settings.emulated {
        ["-accel", "kvm", "-cpu", "host"]
    } else {
        ["-accel", "tcg,tb-size=256", "-cpu", "qemu64"]
    });
    command.args(["-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny"]);
    command.args(["-smp", &settings.cores.to_string(), "-m", &format!("{}M", settings.memory.get() >> 20)]);
    command.args(["-vga", "std"]);
    command.args(["-uuid", &uuid(&seed.instance_id()), "-device", "virtio-rng-pci"]);
    command.args(["-chardev", &format!("socket,id=console,path={CONSOLE},server=on,wait=off,logfile={CONSOLE_LOG}")]);
    command.args([
        "-serial",
        "chardev:console",
        "-drive",
        &format!("if=virtio,format=qcow2,discard=unmap,file={DISK}"),
    ]);
    command.args(["-netdev", "user,id=out,ipv6=off", "-device", "virtio-net-pci,netdev=out,romfile="]);
    command.args(["-netdev", &format!("tap,id=cluster,ifname={port},script=no,downscript=no")]);
    command.args([
        "-device",
        &format!("virtio-net-pci,netdev=cluster,romfile=,mac={}", settings.bridge.mac(settings.slot)),
    ]);
    let hand_over = |content: &[u8]| write_private(&machine.directory.join(SEED_FILE_NAME), content);
    match settings.form {
        SeedForm::Volume => {
            hand_over(&fs::read(seeds.path().join(name.as_str()).join(SeedDirectory::VOLUME))?)?;
            command.args(["-drive", &format!("if=virtio,format=raw,readonly=on,file={SEED_FILE_NAME}")])
        }
        SeedForm::Kernel => {
            let options = fs::read_to_string(settings.image.join("cmdline"))?;
            command.arg("-kernel").arg(settings.image.join("kernel")).arg("-initrd").arg(settings.image.join("initrd"));
            hand_over(
                format!("[machine]\nappend = \"{} {}\"\n", options.trim(), seed.kernel_parameter(url)).as_bytes(),
            )?;
            command.args(["-readconfig", SEED_FILE_NAME])
        }
        // QEMU takes this only on its command line.
        SeedForm::Serial => command.args(["-smbios", &format!("type=1,serial={}", seed.kernel_parameter(url))]),
        SeedForm::Smbios => {
            let encoded = BASE64.encode(seed.to_json().as_bytes());
            hand_over(format!("io.systemd.credential.binary:{CREDENTIAL}={encoded}").as_bytes())?;
            command.args(["-smbios", &format!("type=11,path={SEED_FILE_NAME}")])
        }
        SeedForm::FwCfg => {
            hand_over(seed.to_json().as_bytes())?;
            command.args(["-fw_cfg", &format!("name=opt/io.systemd.credentials/{CREDENTIAL},file={SEED_FILE_NAME}")])
        }
    };
    command.args(&settings.arguments);
    Ok(command)
}

/// Derives a deterministic UUID from a string.
fn uuid(text: &str) -> String {
    let digits = blake3::hash(text.as_bytes()).to_hex();
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}
