//! Translates the `HEALTHCHECK` of an image to a readiness check.

use std::io;

use icefield_spec::{Health, Millis, Probe};
use serde::Deserialize;
use serde_json::Value;

/// Docker's defaults for the interval and the timeout, and for the retries.
const DEFAULT_DURATION: Millis = Millis::new(30_000);
const DEFAULT_RETRIES: u32 = 3;
/// The longest startup grace period, in milliseconds. A rollout waits that long for a replica that never becomes ready.
const MAX_GRACE: u64 = 1_800_000;

/// The `Healthcheck` of Docker's image config. Durations are in nanoseconds, and zero stands for the default.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Healthcheck {
    test: Option<Vec<String>>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    retries: u32,
}

/// Returns the check in an image config, unless it has none or turns it off.
///
/// # Errors
/// The config is malformed.
pub(super) fn parse(config: &[u8]) -> io::Result<Option<Health>> {
    let invalid = |error: serde_json::Error| io::Error::other(format!("invalid HEALTHCHECK: {error}"));
    let config: Value = serde_json::from_slice(config)?;
    let config = &config["config"];
    let check = Option::<Healthcheck>::deserialize(&config["Healthcheck"]).map_err(invalid)?.unwrap_or_default();
    let command = match check.test.unwrap_or_default().split_first() {
        Some((kind, words @ [_, ..])) if kind == "CMD" => words.to_vec(),
        Some((kind, words @ [_, ..])) if kind == "CMD-SHELL" => {
            let shell = Option::<Vec<String>>::deserialize(&config["Shell"]).map_err(invalid)?;
            let shell = shell.filter(|shell| !shell.is_empty()).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
            [shell.as_slice(), words].concat()
        }
        _ => return Ok(None),
    };
    let duration = |nanos: u64| if nanos == 0 { DEFAULT_DURATION } else { Millis::new((nanos / 1_000_000).max(10)) };
    let interval = duration(check.interval);
    let threshold = if check.retries == 0 { DEFAULT_RETRIES } else { check.retries };
    // This is when Docker calls a container unhealthy that has never passed.
    let grace = interval.get().saturating_mul(threshold.into()).saturating_add(check.start_period / 1_000_000);
    Ok(Some(Health {
        // The container's shell expands variables, not the agent.
        probe: Probe::Exec { command: command.iter().map(|word| word.replace('$', "$$")).collect() },
        interval,
        timeout: duration(check.timeout),
        threshold,
        grace: Millis::new(grace.min(MAX_GRACE)),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed(check: Value) -> Option<Health> {
        parse(json!({"config": {"Healthcheck": check}}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn omitted_settings_are_those_of_docker() {
        let health = parsed(json!({"Test": ["CMD-SHELL", "nc -z $HOST"], "StartPeriod": 1_000_000_000})).unwrap();
        assert_eq!(health.probe, Probe::Exec { command: vec!["/bin/sh".into(), "-c".into(), "nc -z $$HOST".into()] });
        assert_eq!([health.interval, health.timeout, health.grace].map(Millis::get), [30_000, 30_000, 91_000]);
        assert_eq!(health.threshold, 3);
    }

    #[test]
    fn a_disabled_or_empty_check_is_none() {
        for check in [json!(null), json!({}), json!({"Test": ["NONE"]}), json!({"Test": ["CMD"]})] {
            assert_eq!(parsed(check), None);
        }
    }
}
