use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::table::Entry;

/// A process identity that is safe against PID reuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub(super) pid: u32,
    /// The start time, in clock ticks since boot.
    start: u64,
    /// The machine's boot ID at that time.
    boot: String,
}

impl Process {
    /// Returns the process that has the PID `pid` now.
    pub fn of(pid: u32) -> io::Result<Self> {
        Self::of_entry(&Entry::read(pid)?)
    }

    pub(crate) fn of_entry(entry: &Entry) -> io::Result<Self> {
        Ok(Self { pid: entry.pid, start: entry.start, boot: boot_id()? })
    }

    /// Returns its PID.
    pub const fn pid(&self) -> u32 {
        self.pid
    }

    /// True if the process is still running.
    pub fn is_alive(&self) -> bool {
        let same = |entry: &Entry| entry.start == self.start && !entry.has_exited();
        self.is_from_current_boot() && Entry::read(self.pid).is_ok_and(|entry| same(&entry))
    }

    /// Returns the variables among `names` from the environment that its program was started with.
    pub fn variables(&self, names: &[String]) -> Vec<(String, String)> {
        // `execve` takes no more, but a process can point the file at any amount of its memory with `PR_SET_MM_MAP`.
        const MAX_SIZE: u64 = 6 << 20;
        let mut all = Zeroizing::new(Vec::new());
        let read = File::open(format!("/proc/{}/environ", self.pid))
            .and_then(|file| file.take(MAX_SIZE).read_to_end(&mut all));
        if read.is_err() || !self.is_alive() {
            return Vec::new();
        }
        let texts = all.split(|byte| *byte == 0).filter_map(|text| std::str::from_utf8(text).ok()?.split_once('='));
        let mut requested: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let named = texts.filter(|(name, _)| requested.remove(name));
        named.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// True if the machine has not rebooted since the process started.
    pub fn is_from_current_boot(&self) -> bool {
        boot_id().is_ok_and(|boot| boot == self.boot)
    }

    /// True if a process that started at `start` may be a descendant of this one.
    pub(super) const fn is_older_than(&self, start: u64) -> bool {
        self.start <= start
    }

    /// True if the PID has been reused.
    pub(super) fn is_pid_reused(&self) -> bool {
        Entry::read(self.pid).is_ok_and(|entry| entry.start != self.start)
    }
}

/// Returns the kernel's boot ID.
pub fn boot_id() -> io::Result<String> {
    static KNOWN: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    if let Some(known) = KNOWN.get() {
        return Ok(known.clone());
    }
    let read = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(KNOWN.get_or_init(|| read.trim().to_owned()).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_not_alive() {
        let own = Process::of(std::process::id()).unwrap();
        assert!(own.is_alive());
        assert!(!Process { start: own.start + 1, ..own.clone() }.is_alive(), "another start time");
        assert!(!Process { boot: "another".into(), ..own.clone() }.is_alive(), "another boot");
        assert!(!Process { pid: u32::MAX, ..own.clone() }.is_alive(), "no such number");
        assert_eq!(own.pid(), std::process::id());
    }
}
