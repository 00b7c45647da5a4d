use std::fs;

/// The percentage of the machine's processes and threads that one replica or one user may have. systemd's default for `TasksMax` is
/// the same.
const PERCENT: u64 = 15;

/// Returns how many processes and threads a replica may have, if the machine's own limit is known.
pub fn most_tasks() -> Option<u64> {
    let most = |path: &str| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let all = [most("/proc/sys/kernel/threads-max"), most("/proc/sys/kernel/pid_max")].into_iter().flatten().min()?;
    Some((all * PERCENT / 100).max(1))
}
