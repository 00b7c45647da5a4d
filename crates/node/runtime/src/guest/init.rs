//! The init process of a VM that runs a container image. It starts from the read-only tools disk.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use icefield_fs::untrusted::Handle;
use icefield_spec::Timestamp;
use rustix::fs::{Mode, fchmod};
use rustix::ioctl::{NoArg, Opcode, ioctl, opcode};
use rustix::mount::{MountFlags, mount, mount_bind, mount_bind_recursive, mount_remount};
use rustix::process::{Pid, Signal, WaitOptions, chroot, fchdir};
use rustix::time::{ClockId, Timespec, clock_settime};

use super::enter::{ImageUser, signal_all};
use super::serve::Server;
use super::setup::{POLL_INTERVAL, create_directory, identity_disk, mount_disk, mount_pseudo_fs, set_up_identity};
use super::{
    CONFIG_DIR, GuestMessage, GuestProgram, GuestSpec, GuestTask, IMAGE_MOUNT_POINT, enter_command, own_command,
};
use crate::console::Console;
use crate::context::Context as _;
use crate::volume_files::seed::{find_in_image, recover, seed};
use crate::volume_files::{OwnerMap, is_empty};

/// Runs as process 1: mounts the kernel's file systems, starts `guest main`, and reaps orphans.
pub(super) fn run_init() -> io::Result<i32> {
    for (kind, target) in [("proc", "/proc"), ("sysfs", "/sys"), ("devtmpfs", "/dev")] {
        // An initrd may have mounted it.
        let _ = mount_pseudo_fs(kind, target.as_ref(), c"");
    }
    mount_pseudo_fs("tmpfs", "/run".as_ref(), c"mode=755")?;
    let main = Pid::from_child(&own_command()?.arg("main").spawn()?);
    loop {
        if rustix::process::wait(WaitOptions::empty())?.is_some_and(|(child, _)| child == main) {
            return Err(io::Error::other("the guest agent has exited"));
        }
    }
}

/// Runs the image's command, and reports its status to the monitor, which then stops the VM.
pub(super) fn run_image() -> io::Result<i32> {
    // The OOM killer must pick the workload rather than this process.
    fs::write("/proc/self/oom_score_adj", "-1000")?;
    let end =
        run_program().unwrap_or_else(|error| GuestMessage::Failed(format!("{error:.400}", error = error.to_string())));
    notify_monitor(&end)?;
    loop {
        std::thread::park();
    }
}

fn run_program() -> io::Result<GuestMessage> {
    await_identity()?;
    let spec = set_up_identity()?;
    if let Some((seed, now)) = spec.resumed {
        reseed_after_restore(&seed, now)?;
    }
    let program = spec.program.as_ref().ok_or_else(|| io::Error::other("the guest has no command to run"))?;
    mount_root(&spec, program)?;
    let server = Server::start(spec)?;
    let (output, input) = io::pipe()?;
    // Programs may open /dev/stderr again after they have changed their user.
    fchmod(&input, Mode::from_raw_mode(0o666))?;
    let mut child = start(input)?;
    server.set_program(Pid::from_child(&child));
    notify_monitor(&GuestMessage::Ready)?;
    std::thread::spawn(move || server.accept());
    let copying = std::thread::spawn(move || copy_to_console(output));
    let status = child.wait()?;
    // As in a container, nothing outlives the first process.
    signal_all(Signal::KILL);
    // The exit status must be reported even if output was lost.
    let _ = copying.join();
    rustix::fs::sync();
    let has_killed = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
    Ok(match (status.code(), status.signal().unwrap_or_default()) {
        (None, 9) | (Some(137), _) if fs::read_to_string("/proc/vmstat")?.lines().any(has_killed) => {
            GuestMessage::OutOfMemory
        }
        (Some(code), _) => GuestMessage::Exited(code),
        (None, signal) => GuestMessage::Signalled(signal),
    })
}

/// Starts the workload. Its stdin is a pipe that closes on a successful exec, or carries the error.
fn start(output: io::PipeWriter) -> io::Result<Child> {
    let (errors, sender) = io::pipe()?;
    let child = enter_command(&GuestTask::Program)?.stdin(sender).stdout(output.try_clone()?).stderr(output).spawn()?;
    match io::read_to_string(errors)? {
        error if error.is_empty() => Ok(child),
        error => Err(io::Error::other(error)),
    }
}

/// Copies the program's output, and ends its last line, so that a message can follow.
fn copy_to_console(mut output: io::PipeReader) -> io::Result<()> {
    let mut buffer = [0; 4_096];
    let mut last = b'\n';
    while let length @ 1.. = output.read(&mut buffer)? {
        io::stdout().write_all(&buffer[..length]).and_then(|()| io::stdout().flush())?;
        last = buffer[length - 1];
    }
    if last == b'\n' { Ok(()) } else { io::stdout().write_all(b"\n") }
}

fn notify_monitor(message: &GuestMessage) -> io::Result<()> {
    writeln!(io::stdout(), "{}{}", Console::MESSAGE_PREFIX, serde_json::to_string(message)?)
}

/// Waits until the identity disk is no longer blank. The kernel drops its page cache when the device is closed.
fn await_identity() -> io::Result<()> {
    let disk = identity_disk()?;
    let is_blank = || {
        let mut first = [0];
        File::open(&disk)?.read_exact(&mut first).map(|()| first == [0])
    };
    if is_blank()? {
        notify_monitor(&GuestMessage::Waiting)?;
    }
    while is_blank()? {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Reseeds the RNG, so that guests from the same snapshot diverge, and sets the clock.
#[expect(unsafe_code, reason = "no library offers this request to the kernel")]
fn reseed_after_restore(seed: &[u8], now: Timestamp) -> io::Result<()> {
    const RNDRESEEDCRNG: Opcode = opcode::none(b'R', 0x07);
    let mut random = File::options().write(true).open("/dev/urandom")?;
    random.write_all(seed)?;
    // SAFETY: random(4) defines this request for this device, without an argument.
    unsafe { ioctl(&random, NoArg::<RNDRESEEDCRNG>::new()) }.context("reseed the random number generator")?;
    let now = Timespec::try_from(Duration::from_millis(now.millis())).map_err(io::Error::other)?;
    clock_settime(ClockId::Realtime, now).context("set the clock")
}

/// Mounts the image at [`IMAGE_MOUNT_POINT`], with everything that a program expects in it.
fn mount_root(spec: &GuestSpec, program: &GuestProgram) -> io::Result<()> {
    let root = Path::new(IMAGE_MOUNT_POINT);
    create_directory(root)?;
    mount("/dev/vda", root, "ext4", MountFlags::NOATIME, c"noinit_itable").context("mount the container image")?;
    // It is gone after the first boot, and stays if it has files.
    let _ = fs::remove_dir(root.join("lost+found"));
    // An initrd may have mounted the first.
    let _ = mount_pseudo_fs("devpts", "/dev/pts".as_ref(), c"mode=620,ptmxmode=666");
    mount_pseudo_fs("tmpfs", "/dev/shm".as_ref(), c"mode=1777")?;
    for (name, target) in [("fd", ""), ("stdin", "/0"), ("stdout", "/1"), ("stderr", "/2")] {
        // An initrd may have created it.
        let _ = symlink(format!("/proc/self/fd{target}"), Path::new("/dev").join(name));
    }
    for directory in ["/dev", "/proc", "/sys", CONFIG_DIR] {
        bind(directory.as_ref(), &root.join(&directory[1..]))?;
    }
    fs::write(format!("{CONFIG_DIR}/hosts"), &spec.network.hosts)?;
    fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
    // Links in the image must lead to its own files.
    let outside = File::open("/")?;
    chroot(root)?;
    let mounted = mount_within(spec, program);
    fchdir(outside)?;
    chroot(".")?;
    mounted
}

fn mount_within(spec: &GuestSpec, program: &GuestProgram) -> io::Result<()> {
    let user = ImageUser::find(&program.user)?;
    let usual: &[&str] = if program.read_only_root { &["/tmp", "/var/tmp"] } else { &[] };
    let usual = usual.iter().copied();
    for directory in usual.chain(program.tmpfs.iter().map(String::as_str)) {
        // The identity is below /run, and must stay visible.
        if directory != "/run" {
            mount_pseudo_fs("tmpfs", directory.as_ref(), c"mode=1777")?;
        }
    }
    spec.disks.iter().try_for_each(|disk| mount_disk(disk, Some((user.uid, user.gid))))?;
    for name in ["resolv.conf", "hosts"] {
        let target = Path::new("/etc").join(name);
        // It may be a dangling symlink.
        let _ = fs::remove_file(&target);
        bind(&Path::new(CONFIG_DIR).join(name), &target)?;
    }
    for (volume, target) in &program.seeds {
        seed_volume(volume.as_ref(), target.as_ref()).context(format_args!("prepare {target}"))?;
    }
    program.binds.iter().try_for_each(|(from, to)| bind(from.as_ref(), to.as_ref()))?;
    create_directory(&Path::new("/").join(program.exec_context.workdir().unwrap_or(program.workdir.as_ref())))?;
    if program.read_only_root {
        mount_remount("/", MountFlags::BIND | MountFlags::RDONLY, c"")
            .context("make the root file system read-only")?;
    }
    Ok(())
}

/// Fills an empty volume with the image's files at `target`.
fn seed_volume(volume: &Path, target: &Path) -> io::Result<()> {
    let volume = Handle::open(volume)?;
    recover(&volume)?;
    match find_in_image(&Handle::open("/".as_ref())?, target)? {
        Some(source) if source.metadata().is_dir() && is_empty(&volume)? => {
            seed(&source, &volume, OwnerMap::Identity, 0)
        }
        _ => Ok(()),
    }
}

/// Bind-mounts a file or directory at `to`, which is created if necessary.
fn bind(from: &Path, to: &Path) -> io::Result<()> {
    let bound = if from.is_dir() {
        create_directory(to)?;
        mount_bind_recursive(from, to)
    } else {
        to.parent().map_or(Ok(()), create_directory)?;
        if !to.exists() {
            File::create(to).context(format_args!("create {}", to.display()))?;
        }
        mount_bind(from, to)
    };
    bound.context(format_args!("mount {}", to.display()))
}
