use icefield_spec::{Cpu, Millis, RestartPolicy, Stop, StopTarget, Unit};

/// Converts a CPU reservation to the weight of the unit's cgroup. One core has the weight 100, which is also the
/// kernel's default.
///
/// CPU is reserved, but not capped: a replica may also use what others leave idle.
pub(crate) fn cpu_weight(cpu: Cpu) -> u64 {
    (cpu.millis() / 10).clamp(1, 10_000)
}

/// Returns systemd's `MemoryMax=`: a number of bytes, or `infinity`.
pub(crate) fn memory_max(unit: &Unit) -> String {
    unit.max_memory().map_or_else(|| "infinity".into(), |bytes| bytes.get().to_string())
}

/// Formats a stop timeout for systemd. Zero would mean "no timeout" there, so it becomes one millisecond.
pub(crate) fn stop_timeout(grace: Millis) -> String {
    grace.max(Millis::new(1)).to_string()
}

/// Returns systemd's `KillMode=` for a service that is stopped like this.
pub(crate) const fn kill_mode(stop: Stop) -> &'static str {
    match stop.to {
        StopTarget::All => "control-group",
        StopTarget::Main => "mixed",
    }
}

/// Returns the `StartLimitIntervalSec=` that approximates `attempts` consecutive failures, which systemd cannot count directly.
pub(crate) fn restart_interval(policy: &RestartPolicy, attempts: u32) -> Millis {
    /// The assumed runtime of a process before it fails.
    const ASSUMED_RUNTIME: Millis = Millis::new(10_000);
    let pauses = (1..=attempts)
        .fold(Millis::default(), |sum, failures| sum + policy.backoff_after(failures, false) + ASSUMED_RUNTIME);
    pauses.min(Millis::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_stay_within_the_kernels_bounds() {
        assert_eq!(cpu_weight(Cpu::from_millis(0)), 1);
        assert_eq!(cpu_weight(Cpu::from_millis(500)), 50);
        assert_eq!(cpu_weight(Cpu::from_millis(1_000)), 100);
        assert_eq!(cpu_weight(Cpu::MAX), 10_000);
    }

    #[test]
    fn a_replica_without_grace_is_killed_at_once_and_not_never() {
        assert_eq!(stop_timeout(Millis::new(0)), "1ms");
        assert_eq!(stop_timeout(Millis::new(90_000)), "90s");
    }
}
