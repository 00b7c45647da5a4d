//! The restart policy of a service in its unit.

use std::fmt::Write;

use icefield_spec::{Millis, RestartPolicy};

use crate::limits::restart_interval;

/// Writes the start rate limit, for the `[Unit]` section.
pub(super) fn limit(out: &mut String, policy: &RestartPolicy) {
    match policy.attempts {
        None | Some(0) => out.push_str("StartLimitIntervalSec=0\n"),
        Some(attempts) => {
            let interval = restart_interval(policy, attempts);
            let _ = writeln!(out, "StartLimitIntervalSec={interval}\nStartLimitBurst={}", attempts + 1);
        }
    }
}

/// Writes the restart delay, for the `[Service]` section. systemd 240 has no exponential backoff.
pub(super) fn restart_delay(out: &mut String, policy: &RestartPolicy) {
    /// With a constant delay of 100 ms, a crash-looping process would spin.
    const MIN_RESTART_DELAY: Millis = Millis::new(1_000);
    if policy.attempts == Some(0) {
        out.push_str("Restart=no\n");
        return;
    }
    let restart_delay =
        if policy.backoff == RestartPolicy::default_backoff() { MIN_RESTART_DELAY } else { policy.backoff };
    let condition = if policy.only_on_failure { "on-failure" } else { "always" };
    let _ = writeln!(out, "Restart={condition}\nRestartSec={restart_delay}");
}
