use std::fs;
use std::path::Path;

use serde::Serialize;

use crate::Failure;

/// The resources that a process has used since its start, and its current memory.
#[derive(Debug)]
pub(super) struct Usage {
    /// The CPU time of all its threads, also of those that have exited.
    nanoseconds: u64,
    /// The number of times that its current threads gave up the CPU to wait, so the number of wake-ups.
    switches: u64,
    resident_mib: f64,
    anonymous_mib: f64,
}

/// The resources that a process used during a measurement.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct UsageRate {
    /// The CPU time, in percent of one core.
    pub(super) cpu_percent: f64,
    /// The number of wake-ups per second.
    wakeups_per_second: f64,
    /// The resident memory at the end, in mebibytes. `anonymous_mib` is the part that is not backed by files.
    pub(super) resident_mib: f64,
    pub(super) anonymous_mib: f64,
}

impl Usage {
    pub(super) fn of(pid: u64) -> Result<Self, Failure> {
        let nanoseconds = process_time(pid)?;
        let mut switches = 0;
        for task in fs::read_dir(format!("/proc/{pid}/task"))? {
            // A thread may have exited meanwhile.
            let status = fs::read_to_string(task?.path().join("status")).unwrap_or_default();
            switches += field(&status, "voluntary_ctxt_switches:");
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let mebibytes = |name| field(&status, name) as f64 / 1024.0;
        Ok(Self { nanoseconds, switches, resident_mib: mebibytes("VmRSS:"), anonymous_mib: mebibytes("RssAnon:") })
    }

    /// Returns the resources used since `before`, which was taken `seconds` ago.
    pub(super) fn since(&self, before: &Self, seconds: f64) -> UsageRate {
        UsageRate {
            cpu_percent: (self.nanoseconds - before.nanoseconds) as f64 / 1e7 / seconds,
            wakeups_per_second: self.switches.saturating_sub(before.switches) as f64 / seconds,
            resident_mib: self.resident_mib,
            anonymous_mib: self.anonymous_mib,
        }
    }
}

impl UsageRate {
    pub(super) fn mean(all: &[Self]) -> Self {
        let mean = |of: fn(&Self) -> f64| all.iter().map(of).sum::<f64>() / all.len() as f64;
        Self {
            cpu_percent: mean(|used| used.cpu_percent),
            wakeups_per_second: mean(|used| used.wakeups_per_second),
            resident_mib: mean(|used| used.resident_mib),
            anonymous_mib: mean(|used| used.anonymous_mib),
        }
    }
}

/// Returns the CPU time of a process in nanoseconds. `/proc` has it only in hundredths of a second.
#[expect(unsafe_code, reason = "rustix cannot read the clock of another process")]
fn process_time(pid: u64) -> Result<u64, Failure> {
    let pid = pid.try_into()?;
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes to the variable that it is given.
    if unsafe { libc::clock_getcpuclockid(pid, &raw mut clock) != 0 || libc::clock_gettime(clock, &raw mut time) != 0 }
    {
        return Err(format!("process {pid} has exited").into());
    }
    Ok(u64::try_from(time.tv_sec)? * 1_000_000_000 + u64::try_from(time.tv_nsec)?)
}

/// Returns the CPU time of a thread in nanoseconds. It is read from `schedstat`, because `stat` has hundredths of
/// a second only.
pub(super) fn time_of(task: &Path) -> Result<u64, Failure> {
    let used = fs::read_to_string(task.join("schedstat"))?;
    Ok(used.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// Returns the number in the line that begins with `name`, or 0 if there is no such line.
fn field(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}
