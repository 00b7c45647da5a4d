use std::path::{Path, PathBuf};

use icefield_runtime::process::read_kernel_file;

use super::Resources;

/// Reads resource usage from cgroup v1 or v2.
pub(super) fn read(groups: &[PathBuf]) -> Resources {
    let cpu_time = groups.iter().find_map(|group| {
        let unified = field(&group.join("cpu.stat"), &[("usage_usec", 1)]);
        unified.or_else(|| number(&group.join("cpuacct.usage")).map(|nanoseconds| nanoseconds / 1_000))
    });
    Resources { cpu_time, memory: memory(groups) }
}

/// Reads only the memory, in bytes.
pub(super) fn memory(groups: &[PathBuf]) -> Option<u64> {
    groups.iter().find_map(|group| {
        let all = number(&group.join("memory.current")).or_else(|| number(&group.join("memory.usage_in_bytes")))?;
        let cache = field(&group.join("memory.stat"), &[("total_inactive_file", 1), ("inactive_file", 1)]);
        Some(all.saturating_sub(cache.unwrap_or(0)))
    })
}

/// Reads the CPU throttling time of the cgroups, in microseconds.
pub(super) fn throttled_time(groups: &[PathBuf]) -> u64 {
    let names = [("throttled_usec", 1), ("throttled_time", 1_000)];
    groups.iter().find_map(|group| field(&group.join("cpu.stat"), &names)).unwrap_or(0)
}

fn number(path: &Path) -> Option<u64> {
    read_kernel_file(path).ok()?.trim().parse().ok()
}

/// Reads the first of these fields that a file has, divided by the number beside its name.
fn field(path: &Path, names: &[(&str, u64)]) -> Option<u64> {
    let text = read_kernel_file(path).ok()?;
    let value = |name: &str| {
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse::<u64>().ok())
    };
    names.iter().find_map(|(name, divisor)| Some(value(name)? / divisor))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn both_versions_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let group = |name: &str, files: &[(&str, &str)]| {
            let group = directory.path().join(name);
            fs::create_dir(&group).unwrap();
            files.iter().for_each(|(file, text)| fs::write(group.join(file), text).unwrap());
            group
        };
        let unified = group(
            "unified",
            &[
                ("cpu.stat", "usage_usec 1500\nuser_usec 1000\n"),
                ("memory.current", "5000\n"),
                ("memory.stat", "anon 1\ninactive_file 1000\n"),
            ],
        );
        let expected = Resources { cpu_time: Some(1500), memory: Some(4000) };
        assert_eq!(read(&[unified]), expected);
        let memory =
            [("memory.usage_in_bytes", "5000\n"), ("memory.stat", "inactive_file 5\ntotal_inactive_file 1000\n")];
        let memory = group("memory", &memory);
        let cpu = group("cpu", &[("cpuacct.usage", "1500000\n")]);
        assert_eq!(read(&[memory.clone(), cpu]), expected);
        assert_eq!(read(&[memory]).cpu_time, None);
        assert_eq!(read(&[]), Resources::default());
    }
}
