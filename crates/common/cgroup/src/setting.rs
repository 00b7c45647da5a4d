use icefield_spec::{Bytes, Cpu};

/// A value for one of a cgroup's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) file: &'static str,
    pub(crate) value: String,
    /// True if the cgroup is useless without this setting.
    pub(crate) required: bool,
}

const fn setting(file: &'static str, value: String, required: bool) -> Setting {
    Setting { file, value, required }
}

/// Returns the settings for cgroup v2. One core is the default weight, 100.
pub(crate) fn unified(cpu: Cpu, memory: Option<Bytes>, tasks: Option<u64>) -> Vec<Setting> {
    let mut settings = vec![
        setting("memory.max", memory.map_or("max".into(), |limit| limit.get().to_string()), true),
        // A replica that has lost one of its processes does not work as intended, so all are killed together.
        setting("memory.oom.group", "1".into(), false),
        setting("cpu.weight", (cpu.millis() / 10).clamp(1, 10_000).to_string(), false),
    ];
    settings.extend(tasks.map(|tasks| setting("pids.max", tasks.to_string(), false)));
    settings
}

/// Returns the settings for the memory controller of cgroup v1.
pub(crate) fn memory(memory: Option<Bytes>) -> Vec<Setting> {
    vec![setting("memory.limit_in_bytes", memory.map_or("-1".into(), |limit| limit.get().to_string()), true)]
}

/// Returns the settings for the CPU controller of cgroup v1. One core is the default share, 1024.
pub(crate) fn cpu(cpu: Cpu) -> Vec<Setting> {
    let shares = u128::from(cpu.millis()) * 1024 / 1000;
    vec![setting("cpu.shares", shares.clamp(2, 262_144).to_string(), true)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(settings: &[Setting]) -> Vec<String> {
        settings.iter().map(|setting| format!("{}={}", setting.file, setting.value)).collect()
    }

    #[test]
    fn reservations_become_weights_and_limits() {
        let half = Cpu::from_millis(500);
        let small = Some(Bytes::new(64 << 20));
        assert_eq!(
            values(&unified(half, small, Some(9))),
            ["memory.max=67108864", "memory.oom.group=1", "cpu.weight=50", "pids.max=9"]
        );
        assert_eq!(values(&memory(small)), ["memory.limit_in_bytes=67108864"]);
        assert_eq!(values(&memory(None)), ["memory.limit_in_bytes=-1"]);
        assert_eq!(values(&unified(half, None, None))[0], "memory.max=max");
        assert_eq!(values(&cpu(half)), ["cpu.shares=512"]);
    }

    #[test]
    fn extreme_values_are_clamped() {
        assert_eq!(values(&cpu(Cpu::default())), ["cpu.shares=2"]);
        assert_eq!(values(&cpu(Cpu::MAX)), ["cpu.shares=262144"]);
        assert!(values(&unified(Cpu::MAX, None, None)).contains(&"cpu.weight=10000".to_owned()));
        assert!(values(&unified(Cpu::default(), None, None)).contains(&"cpu.weight=1".to_owned()));
    }
}
