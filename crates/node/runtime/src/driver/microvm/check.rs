//! The self-test of the drivers for virtual machines.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_spec::{Bytes, Vmm};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::spec::Hardware;
use super::{firecracker, qemu};
use crate::context::Context as _;
use crate::driver::DriverHost;
use crate::driver::sandbox::delete;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The user and the group `nobody`, in the place of a service's own.
const NOBODY: u32 = 65_534;

/// The byte that the guest writes to its console: ASCII ACK, which no message of a VMM has.
const ACK: u8 = 0x06;
/// The guest's x86 code, which means the same in 32-bit and in 64-bit mode.
const CODE: [u8; 10] = [
    0x66, 0xba, 0xf8, 0x03, // mov dx, 0x3f8
    0xb0, ACK,  // mov al, ACK
    0xee, // out dx, al
    0xf4, // hlt
    0xeb, 0xfd, // jmp to the hlt
];

/// Boots a guest of five instructions, with the VMM's options and the permissions of a replica. Linux would take seconds without KVM, and
/// many nodes have no kernel for guests.
pub(super) fn run_tiny_guest(host: &DriverHost, vmm: Vmm) -> io::Result<()> {
    File::options().read(true).write(true).open("/dev/net/tun").context("open /dev/net/tun for a guest's network")?;
    let directory = host.dirs.root().join("vm-check");
    delete(&directory)?;
    fs::create_dir(&directory)?;
    let booted = boot(host, vmm, &directory);
    booted.and(delete(&directory))
}

fn boot(host: &DriverHost, vmm: Vmm, directory: &Path) -> io::Result<()> {
    let hardware = Hardware {
        vmm,
        path: host.tool_path.clone(),
        has_kvm: host.kvm.is_some(),
        vcpus: 1,
        memory: Bytes::new(32 << 20),
        kernel: "kernel".into(),
        initrd: None,
        cmdline: "console=ttyS0".into(),
        disks: Vec::new(),
        store: None,
    };
    let kernel = directory.join(&hardware.kernel);
    fs::write(&kernel, elf_file())?;
    let console = directory.join("console");
    let output = File::options().append(true).create_new(true).open(&console)?;
    let mut printed = File::open(&console)?;
    let mut command = match vmm {
        Vmm::Qemu => qemu::command(&hardware, Path::new(""), &[]),
        Vmm::Firecracker => firecracker::command(&hardware),
    };
    if vmm == Vmm::Qemu {
        qemu::confine(&mut command);
    }
    if host.separates_users {
        [&kernel, &console, directory].iter().try_for_each(|path| chown(path, Some(NOBODY), None))?;
        command.uid(NOBODY).gid(host.kvm.filter(|group| *group != 0).unwrap_or(NOBODY));
    }
    command.current_dir(directory).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    // The whole path could be too long for a socket.
    let directory = File::open(directory)?;
    let socket = PathBuf::from(format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), qemu::SOCKET));
    let mut child = spawn_mortal(&mut command)?;
    let acknowledged = await_ack(&mut child, &hardware, &socket, &mut printed);
    child.kill()?;
    child.wait()?;
    acknowledged
}

/// Starts a process that dies with this thread.
#[expect(unsafe_code, reason = "the standard library has no signal for a parent's death")]
fn spawn_mortal(command: &mut Command) -> io::Result<Child> {
    // SAFETY: the closure makes one system call.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
    command.spawn().context(format_args!("start {}", command.get_program().display()))
}

fn await_ack(child: &mut Child, hardware: &Hardware, socket: &Path, console: &mut File) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut needs_boot = hardware.vmm == Vmm::Firecracker;
    let mut console = console.take(64 << 10);
    let mut printed = Vec::new();
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let status = child.try_wait()?;
        console.read_to_end(&mut printed)?;
        if printed.contains(&ACK) {
            return Ok(());
        }
        if let Some(status) = status {
            let printed = String::from_utf8_lossy(&printed);
            let cause = printed.trim().lines().next_back().map_or_else(|| status.to_string(), str::to_owned);
            return Err(io::Error::other(format!("the virtual machine has failed: {cause}")));
        }
        if needs_boot && runtime.block_on(firecracker::is_listening(socket)) {
            runtime.block_on(firecracker::boot(socket, hardware, &hardware.kernel, Path::new(""), &[]))?;
            needs_boot = false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(io::Error::other(format!("a guest has not started within {} s", TIMEOUT.as_secs())))
}

/// Returns [`CODE`] as a kernel: an ELF64 file with one segment, and with the note for PVH boot, which QEMU requires.
/// See `elf(5)`, and `docs/misc/pvh.pandoc` in Xen.
fn elf_file() -> Vec<u8> {
    const ADDRESS: u64 = 16 << 20;
    const HEADER_SIZE: u16 = 64;
    const SEGMENT_HEADER_SIZE: u16 = 56;
    const ET_EXEC: u16 = 2;
    const EM_X86_64: u16 = 62;
    const PT_LOAD: u32 = 1;
    const PT_NOTE: u32 = 4;
    const XEN_ELFNOTE_PHYS32_ENTRY: u32 = 18;

    let mut note = [4, 8, XEN_ELFNOTE_PHYS32_ENTRY].map(u32::to_le_bytes).concat();
    note.extend(b"Xen\0");
    note.extend(ADDRESS.to_le_bytes());

    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    file.extend([ET_EXEC, EM_X86_64, 1, 0].map(u16::to_le_bytes).concat());
    // The entry point, and the offsets of the segments' and the sections' headers.
    file.extend([ADDRESS, HEADER_SIZE.into(), 0].map(u64::to_le_bytes).concat());
    file.extend([0, 0, HEADER_SIZE, SEGMENT_HEADER_SIZE, 2, 0, 0, 0].map(u16::to_le_bytes).concat());
    let mut offset = u64::from(HEADER_SIZE + 2 * SEGMENT_HEADER_SIZE);
    for (kind, size) in [(PT_NOTE, note.len() as u64), (PT_LOAD, CODE.len() as u64)] {
        // It may be read and executed.
        file.extend([kind, 0b101].map(u32::to_le_bytes).concat());
        file.extend([offset, ADDRESS, ADDRESS, size, size, 4].map(u64::to_le_bytes).concat());
        offset += size;
    }
    [&file, &note, &CODE[..]].concat()
}
