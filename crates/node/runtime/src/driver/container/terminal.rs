//! The `/dev/console` of a container with systemd, which closes its standard streams and writes its journal only to a terminal.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, ptsname, unlockpt};

/// The maximum number of bytes that are read at once.
const MAX_LINE: u64 = 64 << 10;

/// A pseudoterminal whose output goes to the replica's log.
pub(super) struct ConsoleTerminal {
    /// The path of the PTY slave.
    pub(super) path: String,
    /// Keeps the terminal open between two messages of the container.
    peer: OwnedFd,
    copied: Receiver<io::Result<()>>,
}

impl ConsoleTerminal {
    /// Opens a terminal that belongs to the user `owner`.
    pub(super) fn open(owner: u32) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let controller = openpt(flags)?;
        unlockpt(&controller)?;
        let path = ptsname(&controller, Vec::new())?.to_string_lossy().into_owned();
        let peer = ioctl_tiocgptpeer(&controller, flags)?;
        fchown(&peer, Some(owner), Some(owner))?;
        let (sender, copied) = channel();
        std::thread::Builder::new().spawn(move || sender.send(copy(controller.into())))?;
        Ok(Self { path, peer, copied })
    }

    /// Waits for the last lines of a container that has exited.
    pub(super) fn drain(self) {
        drop(self.peer);
        // A process that still holds the terminal must not delay the exit.
        let _ = self.copied.recv_timeout(Duration::from_secs(2));
    }
}

/// Copies lines until the other end is closed, which a terminal reports as an error.
fn copy(controller: File) -> io::Result<()> {
    let mut input = BufReader::new(controller);
    let mut line = Vec::new();
    while input.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)? > 0 {
        line.retain(|byte| *byte != b'\r');
        io::stdout().write_all(without_uptime(&line))?;
        line.clear();
    }
    Ok(())
}

/// Removes the prefix `[  12.345678] ` that journald adds. The log has its own times.
fn without_uptime(line: &[u8]) -> &[u8] {
    let Some(rest) = line.strip_prefix(b"[") else { return line };
    let length = rest.iter().take_while(|byte| b" .0123456789".contains(byte)).count();
    rest[length..].strip_prefix(b"] ").unwrap_or(line)
}
