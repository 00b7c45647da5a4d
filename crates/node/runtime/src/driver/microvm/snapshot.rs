//! Snapshots of a booted kernel.
//!
//! The machine boots with a blank identity, so Icefield's init waits before it has read anything of the image. Replicas resume
//! there, each with its own disks. The init then seeds the kernel's random numbers again, and sets the clock.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use icefield_spec::{Unit, VmSettings};
use serde_json::json;

use super::boot::BootFiles;
use super::disks::write_atomically;
use super::identity::IdentityDisk;
use super::network::{Nic, nics};
use super::qemu::{self, Qmp};
use super::spec::Hardware;
use crate::console::Console;
use crate::context::Context as _;
use crate::driver::DriverHost;
use crate::guest::GuestMessage;

/// Boots the machine of a unit, and saves it to `file`.
pub(super) fn take(host: &DriverHost, unit: &Unit, files: &BootFiles, file: &Path) -> io::Result<()> {
    let limit = unit.run.vm().and_then(|vm| vm.boot_timeout).unwrap_or(VmSettings::BOOT_TIMEOUT).duration();
    let taken = write_atomically(host, file, |draft| {
        let directory = draft.parent().unwrap_or(draft);
        let identity = IdentityDisk::blank()?;
        let nics = nics(None);
        let mut command = qemu::command(&Hardware::of(host, unit, files, None), &identity.path(), &nics);
        for Nic { tap, .. } in nics {
            // The guest has no address yet, so its interface leads to an empty hub.
            command.args(["-netdev", &format!("hubport,id={tap},hubid=0")]);
        }
        let mut qemu =
            command.current_dir(directory).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let saved = await_init(&mut qemu, limit).and_then(|()| save(draft, limit));
        // It may have exited already.
        let _ = qemu.kill();
        qemu.wait()?;
        saved
    });
    taken.context("take a snapshot")
}

/// Resumes the VM of the QEMU in the working directory, once it has loaded its snapshot. Returns false if it has not yet.
pub(super) fn resume() -> io::Result<bool> {
    let mut qmp = Qmp::connect(qemu::SOCKET.as_ref())?;
    if qmp.execute("query-status", &json!({}))?["status"] == "inmigrate" {
        return Ok(false);
    }
    qmp.execute("cont", &json!({})).map(|_| true)
}

fn await_init(qemu: &mut Child, limit: Duration) -> io::Result<()> {
    let console = qemu.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let waiting = format!("{}{}", Console::MESSAGE_PREFIX, serde_json::to_string(&GuestMessage::Waiting)?);
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(console.take(16 << 20)).split(b'\n').map_while(Result::ok);
        lines.filter(|line| line.starts_with(waiting.as_bytes())).try_for_each(|_| sender.send(()))
    });
    receiver
        .recv_timeout(limit)
        .map_err(|_| io::Error::other("the guest failed to boot; disable snapshot to see the reason in its log"))
}

fn save(draft: &Path, limit: Duration) -> io::Result<()> {
    // The whole path could be too long for a socket.
    let directory = File::open(draft.parent().unwrap_or(draft))?;
    let mut qmp = Qmp::connect(&Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(qemu::SOCKET))?;
    // An emulating QEMU before 9.0 can miss writes of a guest that runs while it is saved, and every replica would then crash.
    qmp.execute("stop", &json!({}))?;
    qmp.execute("migrate-set-parameters", &json!({"max-bandwidth": 1_u64 << 40}))?;
    let name = draft.file_name().unwrap_or_default().display();
    qmp.execute("migrate", &json!({"uri": format!("exec:cat > {name}.part && mv {name}.part {name}")}))?;
    let started = Instant::now();
    loop {
        let progress = qmp.execute("query-migrate", &json!({}))?;
        match progress["status"].as_str() {
            Some("completed") if draft.exists() => return Ok(()),
            Some("failed") => return Err(io::Error::other(progress["error-desc"].to_string())),
            _ if started.elapsed() > limit => return Err(io::ErrorKind::TimedOut.into()),
            _ => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}
