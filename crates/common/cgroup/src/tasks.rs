use std::fs;

use icefield_spec::Bytes;

/// The percentage of the machine's processes and threads that one replica or one user may have. systemd's default for `TasksMax` is
/// the same.
const TASKS_MAX_PERCENT: u64 = 15;

/// Returns the `pids.max` of a replica with this memory limit. The kernel sizes `threads-max` by the same ratio, so a few small
/// replicas cannot use it up.
pub(crate) fn task_limit(memory: Option<Bytes>) -> Option<u64> {
    const MEMORY_PER_TASK: u64 = 128 << 10;
    let Some(memory) = memory else { return max_tasks() };
    Some(max_tasks()?.min((memory.get() / MEMORY_PER_TASK).max(256)))
}

/// Returns how many processes and threads a replica may have, if the machine's own limit is known.
pub fn max_tasks() -> Option<u64> {
    let read_limit = |path: &str| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let all = [read_limit("/proc/sys/kernel/threads-max"), read_limit("/proc/sys/kernel/pid_max")]
        .into_iter()
        .flatten()
        .min()?;
    Some((all * TASKS_MAX_PERCENT / 100).max(1))
}
