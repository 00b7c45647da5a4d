//! Monitors a sandbox's resource usage from outside, and kills it when it exceeds a limit.
//!
//! Not every endpoint may create a cgroup, and disk quotas need a file system that not every server has.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Scope;
use std::time::Instant;
use std::{fs, io};

use icefield_fs::untrusted::deleted_bytes;
use icefield_spec::Millis;
use procfs::Current as _;

use super::{BuildCgroup, InitProcess, Sandbox};
use crate::PushError;

/// The sampling interval for memory usage and process count, in milliseconds.
const INTERVAL: i64 = 50;
/// The host's minimum free memory and disk space, in bytes; below it, builds are killed. This also catches a build that hides its usage in
/// a tmpfs or in deleted files.
const MEMORY_RESERVE: u64 = 128 << 20;
const DISK_RESERVE: u64 = 2 * icefield_fs::RESERVED_BYTES;

pub(super) struct Watchdog<'a> {
    sandbox: &'a Sandbox<'a>,
    /// The sandbox's own `/proc`.
    processes: PathBuf,
    group: Option<&'a BuildCgroup>,
    is_disk_exceeded: AtomicBool,
    /// The size of the work directory at the last measurement, in bytes.
    work_bytes: AtomicU64,
}

impl<'a> Watchdog<'a> {
    pub(super) fn new(sandbox: &'a Sandbox<'a>, first: i32, group: Option<&'a BuildCgroup>) -> Self {
        let processes = format!("/proc/{first}/root/proc").into();
        Self { sandbox, processes, group, is_disk_exceeded: AtomicBool::new(false), work_bytes: AtomicU64::new(0) }
    }

    /// True if the work directory leaves the next build less than half of its disk space, or the machine none.
    pub(super) fn is_cache_full(&self) -> bool {
        self.is_disk_exceeded()
            || is_disk_low(self.sandbox.work)
            || self.work_bytes.load(Ordering::Relaxed) > self.sandbox.policy.build_disk.get() / 2
    }

    fn is_disk_exceeded(&self) -> bool {
        self.is_disk_exceeded.load(Ordering::Relaxed)
    }

    /// Waits for the sandbox to exit. Returns an error as soon as it must be killed.
    pub(super) fn watch<'s>(&'s self, scope: &'s Scope<'s, '_>, first: &'s InitProcess) -> Result<(), PushError> {
        // Measuring a large Nix store takes seconds, which the other limits must not wait for.
        scope.spawn(|| {
            while !first.has_exited(500) && !self.is_disk_exceeded() {
                self.measure_disk(|| first.has_exited(0));
            }
        });
        let start = Instant::now();
        let policy = self.sandbox.policy;
        loop {
            let has_exited = first.has_exited(INTERVAL);
            // Otherwise many short builds could fill the disk.
            if has_exited {
                self.measure_disk(|| false);
            }
            let (memory, threads) = self.usage();
            let exceeded = if self.sandbox.stop.load(Ordering::Relaxed) {
                return Err(PushError::Cancelled);
            } else if self.is_disk_exceeded() {
                format!("used more than {} of disk space (build_disk)", policy.build_disk)
            } else if memory > policy.build_memory.get() || self.group.is_some_and(BuildCgroup::was_oom_killed) {
                format!("used more than {} of memory (build_memory, or the team's quota)", policy.build_memory)
            } else if has_exited {
                return Ok(());
            } else if Millis::from(start.elapsed()) > policy.build_time {
                format!("timed out after {} (build_time)", policy.build_time)
            } else if threads > policy.build_processes.into() {
                format!("used more than {} processes and threads (build_processes)", policy.build_processes)
            } else if let Some(resource) = self.exhausted_resource() {
                format!("the machine is running out of {resource}")
            } else {
                continue;
            };
            return Err(PushError::Limit(exceeded));
        }
    }

    /// Returns the sandbox's total memory usage in bytes and its thread count.
    fn usage(&self) -> (u64, u64) {
        let processes = procfs::process::all_processes_with_root(&self.processes).into_iter().flatten();
        processes.filter_map(|process| process.ok()?.status().ok()).fold((0, 0), |(memory, threads), status| {
            let kibibytes: u64 = [status.rssanon, status.rssshmem, status.vmswap].into_iter().flatten().sum();
            (memory + (kibibytes << 10), threads + status.threads)
        })
    }

    /// Returns the resource that the host is running out of, if any.
    fn exhausted_resource(&self) -> Option<&'static str> {
        let memory = procfs::Meminfo::current().ok().and_then(|memory| memory.mem_available);
        let is_memory_low = memory.is_some_and(|free| free < MEMORY_RESERVE);
        is_disk_low(self.sandbox.work).then_some("disk space").or(is_memory_low.then_some("memory"))
    }

    /// Measures the sandbox's disk usage, stopping early once `is_cancelled` returns true.
    fn measure_disk(&self, is_cancelled: impl Fn() -> bool) {
        /// The minimum size charged per entry, which also bounds the number of files.
        const MIN_ENTRY_SIZE: u64 = 4 << 10;
        let mut directories: Vec<PathBuf> = [self.sandbox.work, self.sandbox.scratch].map(Path::to_owned).into();
        let processes = fs::read_dir(&self.processes).into_iter().flatten().flatten();
        let (mut bytes, mut work_bytes) = (deleted_bytes(processes.map(|process| process.path())), 0);
        let exceeded = || self.is_disk_exceeded.store(true, Ordering::Relaxed);
        while let Some(directory) = directories.pop()
            && !is_cancelled()
            && !self.sandbox.stop.load(Ordering::Relaxed)
        {
            let is_in_work = directory.starts_with(self.sandbox.work);
            let entries = match fs::read_dir(directory) {
                // Any amount could be hidden below a path that is too long to read.
                Err(error) if error.kind() == io::ErrorKind::InvalidFilename => return exceeded(),
                entries => entries,
            };
            for entry in entries.into_iter().flatten().flatten() {
                let Ok(found) = entry.metadata() else { continue };
                let size = (found.blocks() * 512).max(MIN_ENTRY_SIZE);
                bytes += size;
                work_bytes += if is_in_work { size } else { 0 };
                if found.is_dir() {
                    directories.push(entry.path());
                }
                if bytes > self.sandbox.policy.build_disk.get() {
                    return exceeded();
                }
            }
        }
        if directories.is_empty() {
            self.work_bytes.store(work_bytes, Ordering::Relaxed);
        }
    }
}

/// True if the disk of `directory` has so little space that builds must stop.
pub(crate) fn is_disk_low(directory: &Path) -> bool {
    icefield_fs::DiskSpace::of(directory).is_ok_and(|disk| disk.free < DISK_RESERVE)
}
