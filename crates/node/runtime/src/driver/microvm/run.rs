use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use icefield_spec::{Bytes, Vmm, VolumeSource};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::identity::{IdentityDisk, archive};
use super::kernel::ExtractedKernel;
use super::network::{Nic, nics};
use super::qemu::{self, Qmp};
use super::spec::{Disk, VmSpec};
use super::{client, firecracker, snapshot};
use crate::context::Context as _;
use crate::driver::sandbox::{Monitor, MonitorEvent, delete, random, run_tool_with_disk_guard};
use crate::guest::{GuestAction, GuestMessage};
use crate::launch::{LaunchSpec, Mount, Outcome, SecretValues};
use crate::network::helper::NetworkHelpers;
use crate::time::unix_time;

/// The interval for polling files for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time until a shutdown request is repeated, because a guest that has just booted may not listen yet. The pauses then grow:
/// BusyBox's init spends more than a second on each Ctrl-Alt-Del, and shuts down only when no other is pending.
const MIN_STOP_INTERVAL: Duration = Duration::from_secs(3);

/// Returns the path of a volume's disk image.
pub(super) fn volume_disk(directory: &Path) -> PathBuf {
    directory.join("disk.ext4")
}

/// Runs a virtual machine until it exits.
pub(super) async fn run(
    monitor: &mut Monitor,
    spec: &LaunchSpec,
    mut machine: VmSpec,
    network: NetworkHelpers,
    secrets: SecretValues,
) -> io::Result<Outcome> {
    std::env::set_current_dir(&spec.program.directory)?;
    [qemu::SOCKET, firecracker::ROOT_COPY].iter().try_for_each(|file| delete(file.as_ref()))?;
    for disk in &machine.hardware.disks {
        if let Disk::Volume(directory, size) = disk {
            let is_on_rbd =
                |mount: &Mount| mount.target == *directory && matches!(mount.source, VolumeSource::Rbd { .. });
            let size =
                if spec.mounts.iter().any(is_on_rbd) { max_disk_size(directory) } else { check_size(directory, *size) };
            size.and_then(|size| prepare_volume(&machine.hardware.path, directory, size))
                .context(format_args!("use {}", directory.display()))?;
        }
    }
    let plain = spec.program.environment.iter().map(|(name, value)| (name.clone(), value.clone().into()));
    machine.guest.variables = plain.chain(secrets).collect();
    machine.guest.resumed = machine.snapshot.as_ref().map(|_| random().map(|seed| (seed, unix_time()))).transpose()?;
    let versions = file_versions(&machine);
    let identity = IdentityDisk::new(&machine.guest, &machine.files)?;
    machine.guest.variables.clear();
    monitor.console.watch_serial(machine.ready.clone());
    let vmm = match machine.hardware.vmm {
        Vmm::Qemu => start_qemu(monitor, &machine, &identity).await?,
        Vmm::Firecracker => start_firecracker(monitor, &machine, &identity).await?,
    };
    let running = RunningMachine {
        machine,
        vmm,
        network,
        versions,
        failed_update: Arc::default(),
        is_ready: false,
        stopping_since: None,
    };
    let outcome = running.wait_for_exit(monitor, spec.memory).await;
    // The outcome matters more. The copy goes with the replica's directory at the latest.
    let _ = delete(firecracker::ROOT_COPY.as_ref());
    outcome
}

async fn start_qemu(monitor: &mut Monitor, machine: &VmSpec, identity: &IdentityDisk) -> io::Result<Pid> {
    let nics = nics(machine.bridge.as_ref());
    let mut command = qemu::command(&machine.hardware, &identity.path(), &nics);
    for Nic { tap, .. } in nics {
        command.args(["-netdev", &format!("tap,id={tap},ifname={tap},script=no,downscript=no")]);
    }
    qemu::confine(&mut command);
    let Some(file) = &machine.snapshot else { return monitor.spawn(&mut command, Stdio::null()) };
    let vmm =
        monitor.spawn(command.args(["-incoming", "fd:0"]), File::open(file).context("read the VM snapshot")?.into())?;
    let deadline = Instant::now() + machine.boot_timeout.duration();
    // The socket is missing at first. If QEMU exits, the caller finds out why.
    while !spawn_blocking(snapshot::resume).await?.unwrap_or(false) && monitor.status(vmm).is_none() {
        let event = monitor.next(Some(Instant::now() + Duration::from_millis(2))).await?;
        if event == MonitorEvent::Stop || Instant::now() > deadline {
            return Err(io::Error::other(format!(
                "QEMU failed to restore the snapshot: {}",
                monitor.console.last_line()
            )));
        }
    }
    Ok(vmm)
}

async fn start_firecracker(monitor: &mut Monitor, machine: &VmSpec, identity: &IdentityDisk) -> io::Result<Pid> {
    firecracker::copy_root(&machine.hardware)?;
    let extracted = ExtractedKernel::of(&machine.hardware.kernel).context("extract the kernel for Firecracker")?;
    let kernel = extracted.as_ref().map_or_else(|| machine.hardware.kernel.clone(), ExtractedKernel::path);
    let vmm = monitor.spawn(&mut firecracker::command(&machine.hardware), Stdio::null())?;
    let deadline = Instant::now() + machine.boot_timeout.duration();
    let socket = Path::new(qemu::SOCKET);
    while !firecracker::is_listening(socket).await {
        let event = monitor.next(Some(Instant::now() + Duration::from_millis(1))).await?;
        if event == MonitorEvent::Stop || monitor.status(vmm).is_some() || Instant::now() > deadline {
            return Err(io::Error::other(format!("Firecracker failed to start: {}", monitor.console.last_line())));
        }
    }
    firecracker::boot(socket, &machine.hardware, &kernel, &identity.path(), &nics(machine.bridge.as_ref())).await?;
    Ok(vmm)
}

/// Returns the size of a disk that fills the file system at `directory`, less the margin that this needs for itself.
///
/// A guest gets a file on an RBD image, and not the device: otherwise it could craft a file system that the node's kernel mounts later.
fn max_disk_size(directory: &Path) -> io::Result<Bytes> {
    let space = icefield_fs::DiskSpace::of(directory)?;
    let mebibytes = (space.used + space.free) >> 20;
    Ok(Bytes::new((mebibytes * 97 / 100) << 20))
}

/// Returns `size`, unless the volume's disk is larger. An import could have made it so, beyond the team's quota.
fn check_size(directory: &Path, size: Bytes) -> io::Result<Bytes> {
    match volume_disk(directory).symlink_metadata().map(|found| Bytes::new(found.len())) {
        Ok(found) if found > size => {
            Err(io::Error::other(format!("the disk has {found}, and cannot shrink to {size}; raise the volume's size")))
        }
        _ => Ok(size),
    }
}

/// Creates the disk of a volume, or enlarges it to `size`. Growing its file system is up to the guest.
fn prepare_volume(path: &str, directory: &Path, size: Bytes) -> io::Result<()> {
    let disk = volume_disk(directory);
    // An import, or an earlier revision without a VM, could have put a link to a file of the node there.
    if disk.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("disk.ext4 is not a regular file"));
    }
    // An I/O error must not pass for a missing disk.
    if disk.try_exists()? {
        let file = File::options().write(true).open(&disk)?;
        return if file.metadata()?.len() < size.get() { file.set_len(size.get()) } else { Ok(()) };
    }
    let draft = disk.with_extension("new");
    delete(&draft)?;
    if fs::read_dir(directory)?.flatten().any(|entry| entry.file_name() != "lost+found") {
        // An empty disk beside them would look like lost data.
        return Err(io::Error::other(
            "the volume holds files, but a virtual machine needs a disk image; export them, and copy them in",
        ));
    }
    File::create_new(&draft)?.set_len(size.get())?;
    let mut format = Command::new("mke2fs");
    format.env_clear().env("PATH", path).args(["-q", "-F", "-t", "ext4", "-m", "0"]).arg(&draft);
    run_tool_with_disk_guard(directory, &mut format, Duration::from_secs(600))?;
    fs::rename(draft, disk)?;
    File::open(directory)?.sync_all()
}

/// Returns fingerprints of the guest's files, for change detection.
fn file_versions(machine: &VmSpec) -> Vec<Option<(u64, i64, i64)>> {
    let version = |path: &PathBuf| fs::metadata(path).ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
    machine.files.values().map(version).collect()
}

struct RunningMachine {
    machine: VmSpec,
    vmm: Pid,
    network: NetworkHelpers,
    /// The versions of the files that the guest has.
    versions: Vec<Option<(u64, i64, i64)>>,
    /// An update that did not reach the guest, and must be repeated.
    failed_update: Arc<Mutex<Option<FailedUpdate>>>,
    is_ready: bool,
    stopping_since: Option<Instant>,
}

struct FailedUpdate {
    signal: Option<Signal>,
}

impl RunningMachine {
    async fn wait_for_exit(mut self, monitor: &mut Monitor, memory: Bytes) -> io::Result<Outcome> {
        let mut deadline = Some(Instant::now() + self.machine.boot_timeout.duration());
        loop {
            let mut is_ready = monitor.console.has_ready_marker();
            let messages = monitor.console.take_messages();
            let mut end = None;
            // A guest with its own init system has no main process that could exit.
            if self.machine.ready.is_none() {
                for message in messages.iter() {
                    match serde_json::from_str(message) {
                        Ok(GuestMessage::Ready) => is_ready = true,
                        Ok(message) => end = end.or(message.outcome(memory)),
                        // The guest can write anything to its console.
                        Err(_) => {}
                    }
                }
            }
            if is_ready && !self.is_ready {
                monitor.set_ready()?;
                self.is_ready = true;
                deadline = self.machine.has_changing_files.then(Instant::now);
            }
            if let Some(outcome) = end {
                return Ok(outcome);
            }
            if let Some(status) = monitor.status(self.vmm) {
                return match status.exit_status() {
                    None if monitor.console.panic().is_none() => {
                        Ok(Outcome::Signalled { signal: status.terminating_signal().unwrap_or_default() })
                    }
                    code => self.outcome(monitor, code == Some(0)),
                };
            }
            if self.has_halted(monitor).await {
                return self.outcome(monitor, true);
            }
            self.network.check(monitor)?;
            match monitor.next(deadline).await? {
                MonitorEvent::Changed => continue,
                MonitorEvent::Stop if !self.is_ready => return Err(io::Error::other("stopped while booting")),
                MonitorEvent::Deadline if !self.is_ready => return Err(self.boot_timeout_error(monitor)),
                MonitorEvent::Reload(_) if !self.is_ready => continue,
                MonitorEvent::Stop => {
                    self.stopping_since.get_or_insert_with(Instant::now);
                    self.request_stop();
                }
                MonitorEvent::Reload(signal) => self.update_files(Some(signal)),
                MonitorEvent::Deadline if self.stopping_since.is_some() => self.request_stop(),
                MonitorEvent::Deadline => self.update_files(None),
            }
            let pause = match self.stopping_since {
                // A program is asked only once.
                Some(_) if self.machine.guest.program.is_some() => None,
                Some(since) => Some(since.elapsed().max(MIN_STOP_INTERVAL)),
                None => self.machine.has_changing_files.then_some(POLL_INTERVAL),
            };
            deadline = pause.map(|pause| Instant::now() + pause);
        }
    }

    /// True if the guest's kernel has halted. No VMM exits then, and under Firecracker on x86 that is all that a power-off does.
    async fn has_halted(&self, monitor: &mut Monitor) -> bool {
        // A program that logs its input must not let a client end the VM.
        monitor.console.take_halt_message() && !client::is_kernel_running(&self.machine.channel).await
    }

    /// Asks the guest to shut down. If it does not, the supervisor kills it after the grace period.
    fn request_stop(&self) {
        let channel = self.machine.channel.clone();
        match (&self.machine.guest.program, self.machine.hardware.vmm) {
            (Some(_), _) => drop(spawn_blocking(move || client::send(&channel, GuestAction::Stop, &[]))),
            (None, Vmm::Firecracker) => drop(tokio::spawn(firecracker::shut_down())),
            (None, Vmm::Qemu) => {
                spawn_blocking(|| Qmp::connect(qemu::SOCKET.as_ref())?.execute("system_powerdown", &json!({})));
            }
        }
    }

    /// Sends the guest its files if they have changed, and then a signal for its program.
    fn update_files(&mut self, signal: Option<Signal>) {
        let versions = file_versions(&self.machine);
        let failed = self.failed_update.lock().take();
        if versions == self.versions && signal.is_none() && failed.is_none() {
            return;
        }
        let signal = signal.or(failed.and_then(|failed| failed.signal));
        let Ok(files) = archive(&[], &self.machine.files) else {
            *self.failed_update.lock() = Some(FailedUpdate { signal });
            return;
        };
        self.versions = versions;
        let channel = self.machine.channel.clone();
        let action = GuestAction::Update { signal: signal.map(Signal::as_raw) };
        // A guest with a system of its own need not listen.
        let must_listen = self.machine.guest.program.is_some();
        let failed_update = Arc::clone(&self.failed_update);
        spawn_blocking(move || {
            if client::send(&channel, action, &files).is_err() && must_listen {
                *failed_update.lock() = Some(FailedUpdate { signal });
            }
        });
    }

    fn boot_timeout_error(&self, monitor: &Monitor) -> io::Error {
        let sign = self.machine.ready.as_ref().map(|text| format!(" ({text:?} on its console)")).unwrap_or_default();
        let last = match monitor.console.last_line() {
            line if line.is_empty() => "no console output".to_owned(),
            line => format!("last console line: {line}"),
        };
        io::Error::other(format!("the guest is not ready after {}{sign}; {last}", self.machine.boot_timeout))
    }

    /// Returns the outcome of a VM that has ended. `is_orderly` is false if its VMM has failed.
    fn outcome(&self, monitor: &Monitor, is_orderly: bool) -> io::Result<Outcome> {
        let last = monitor.console.last_line();
        let message = match (monitor.console.panic(), is_orderly) {
            (Some(reason), _) => format!("guest kernel panic: {reason}"),
            (None, true) if !self.is_ready && last.is_empty() => {
                "the guest exited before it was ready, without console output; it may need more memory".to_owned()
            }
            (None, true) if !self.is_ready => {
                format!("the guest exited before it was ready; last console line: {last}")
            }
            (None, true) if self.machine.ready.is_some() => return Ok(Outcome::Exited { code: 0, left: None }),
            (None, true) => "the guest exited without reporting an exit status".to_owned(),
            (None, false) => format!("the virtual machine has failed: {last}"),
        };
        Err(io::Error::other(message))
    }
}
