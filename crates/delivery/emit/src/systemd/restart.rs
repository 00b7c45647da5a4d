//! The restart policy of a service in its unit.

use std::fmt::Write;

use icefield_spec::{Millis, RestartPolicy};

use crate::limits::restart_interval;

/// Writes the limit of starts, for the section `[Unit]`.
pub(super) fn limit(out: &mut String, policy: &RestartPolicy) {
    match policy.attempts {
        None | Some(0) => out.push_str("StartLimitIntervalSec=0\n"),
        Some(attempts) => {
            let interval = restart_interval(policy, attempts);
            let _ = writeln!(out, "StartLimitIntervalSec={interval}\nStartLimitBurst={}", attempts + 1);
        }
    }
}

/// Writes the pause, for the section `[Service]`. systemd 240 cannot make it longer with each failure.
pub(super) fn pause(out: &mut String, policy: &RestartPolicy) {
    /// A constant pause of a tenth of a second would make a program that keeps failing too busy.
    const MIN_RESTART_DELAY: Millis = Millis::new(1_000);
    if policy.attempts == Some(0) {
        out.push_str("Restart=no\n");
        return;
    }
    let pause = if policy.backoff == RestartPolicy::default_backoff() { MIN_RESTART_DELAY } else { policy.backoff };
    let _ = writeln!(out, "Restart=always\nRestartSec={pause}");
}
