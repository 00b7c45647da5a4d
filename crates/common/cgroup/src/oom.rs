use std::fs;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use icefield_spec::Bytes;
use rustix::fs::OFlags;

/// Returns the `oom_score_adj` of a replica that may use more memory than its `request`, from 1 to 1000.
///
/// The kernel kills the process with the highest sum of its memory and this many thousandths of the machine's. With the request
/// subtracted, that is the one furthest above its request. Its sum then exceeds that of any unadjusted process, such as the agent.
pub fn oom_score_adjustment(request: Bytes) -> u64 {
    let info = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total_kib =
        info.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok());
    let share = total_kib.and_then(|total_kib| ((request.get() >> 10) * 1_000).checked_div(total_kib));
    1_000 - share.unwrap_or(0).min(999)
}

/// Returns the cgroups in which the OOM killer kills single processes rather than the whole cgroup.
pub fn cgroups_without_group_oom(groups: &[PathBuf]) -> Vec<PathBuf> {
    let is_single = |group: &&PathBuf| {
        // Only cgroup v1 has the first file. In v2, the second file holds the setting.
        group.join("memory.oom_control").exists()
            || fs::read_to_string(group.join("memory.oom.group")).is_ok_and(|text| text.trim() == "0")
    };
    groups.iter().filter(is_single).cloned().collect()
}

/// Returns the number of OOM kills in the cgroups. The counter has the same name in v1 and v2.
pub fn oom_kills(groups: &[PathBuf]) -> u64 {
    let count = |path: PathBuf| {
        let text = fs::read_to_string(path).ok()?;
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse::<u64>().ok())
    };
    // The file of cgroup v1 is tried first, because only there does an agent poll the counters of all its replicas.
    let of_group =
        |group: &PathBuf| ["memory.oom_control", "memory.events"].iter().find_map(|file| count(group.join(file)));
    groups.iter().filter_map(of_group).sum()
}

/// Returns the name and PID of the last OOM victim in the cgroups, if the kernel log is readable.
pub fn last_oom_victim(groups: &[PathBuf]) -> Option<(String, u32)> {
    /// The maximum size of a kernel log record, and the maximum number of records to read.
    const MAX_RECORD_BYTES: usize = 8 << 10;
    const MAX_RECORDS: usize = 100_000;
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    let mut log = fs::OpenOptions::new().read(true).custom_flags(flags).open("/dev/kmsg").ok()?;
    let mut buffer = [0; MAX_RECORD_BYTES];
    let mut last = None;
    for _ in 0..MAX_RECORDS {
        match log.read(&mut buffer) {
            Ok(length @ 1..) => last = killed_in(&String::from_utf8_lossy(&buffer[..length]), groups).or(last),
            // Old records were replaced while this was reading.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
            _ => break,
        }
    }
    last
}

/// Reads which process was killed from a record like `…;oom-kill:…,task_memcg=/icefield/n1/web-0,task=python3,pid=17,uid=0`.
fn killed_in(record: &str, groups: &[PathBuf]) -> Option<(String, u32)> {
    let (_, killed) = record.split_once(";oom-kill:")?;
    let field = |name: &str| killed.split(',').find_map(|field| field.trim().strip_prefix(name));
    // The kernel does not know where the cgroups are mounted, so only the ends of the paths are the same.
    let end =
        |path: &Path| -> Vec<_> { path.components().rev().take(2).map(|part| part.as_os_str().to_owned()).collect() };
    let group = end(Path::new(field("task_memcg=")?));
    groups.iter().any(|one| end(one) == group).then_some(())?;
    Some((field("task=")?.to_owned(), field("pid=")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_request_is_killed_later_but_still_before_the_agent() {
        assert_eq!([Bytes::new(1), Bytes::MAX].map(oom_score_adjustment), [1_000, 1]);
    }

    #[test]
    fn the_kernels_log_names_the_process() {
        let record = "6,812,5432,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=/,mems_allowed=0,\
                      oom_memcg=/icefield/n1/web-0,task_memcg=/icefield/n1/web-0,task=python3,pid=17,uid=0\n";
        let killed = |group: &str| killed_in(record, &[group.into()]);
        assert_eq!(killed("/sys/fs/cgroup/memory/icefield/n1/web-0"), Some(("python3".into(), 17)));
        assert_eq!(killed("/sys/fs/cgroup/memory/icefield/n1/web-1"), None);
        assert_eq!(killed_in("6,1,2,-;eth0: up", &["/".into()]), None);
    }

    #[test]
    fn detects_cgroups_without_group_oom() {
        let directory = tempfile::tempdir().unwrap();
        let group = |name: &str, file: &str, text: &str| {
            let group = directory.path().join(name);
            fs::create_dir(&group).unwrap();
            fs::write(group.join(file), text).unwrap();
            group
        };
        let first = group("v1", "memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n");
        let single = group("single", "memory.oom.group", "0\n");
        let all = [first.clone(), group("whole", "memory.oom.group", "1\n"), single.clone(), "/nowhere".into()];
        assert_eq!(cgroups_without_group_oom(&all), [first, single]);
        assert_eq!(oom_kills(&all), 2);
    }
}
