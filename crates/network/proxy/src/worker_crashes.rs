//! Tells an occasional crash of the worker from a crash loop.
//!
//! The agent sees only the supervisor, whose open ports pass the health check. So in a crash loop the supervisor exits with each worker,
//! and the agent reports that as it does for any other replica.

use std::fs;
use std::time::{Duration, SystemTime};

use icefield_fs::Durability;
use serde::{Deserialize, Serialize};

/// The file in the working directory that carries the count over to the next supervisor.
const FILE: &str = "worker-crashes.json";
/// The number of consecutive crashes that make a crash loop.
const CRASH_THRESHOLD: u32 = 3;
/// The time without a crash after which a new count starts.
const STABLE_UPTIME: Duration = Duration::from_secs(300);

/// The consecutive crashes of a proxy's workers.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct WorkerCrashes {
    count: u32,
    latest: Option<SystemTime>,
}

impl WorkerCrashes {
    /// Reads the crashes that the previous supervisor has saved, if any.
    pub(crate) fn load() -> Self {
        // Without a usable file, the count starts at zero.
        fs::read(FILE).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// Saves the crashes for the next supervisor. If that fails, it counts from zero.
    pub(crate) fn save(&self) {
        if let Ok(json) = serde_json::to_vec(self) {
            let _ = icefield_fs::replace(FILE.as_ref(), &json, 0o644, Durability::ThisBoot);
        }
    }

    pub(crate) fn record(&mut self, now: SystemTime) {
        let uptime = self.latest.replace(now).and_then(|latest| now.duration_since(latest).ok());
        self.count = if uptime.is_some_and(|uptime| uptime < STABLE_UPTIME) { self.count.saturating_add(1) } else { 1 };
    }

    pub(crate) const fn is_loop(&self) -> bool {
        self.count >= CRASH_THRESHOLD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_crashes_are_a_loop_until_a_worker_stays_up() {
        let mut crashes = WorkerCrashes::default();
        let loops = [0, 200, 400, 401, 800, 801].map(|seconds| {
            crashes.record(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
            crashes.is_loop()
        });
        assert_eq!(loops, [false, false, true, true, false, false]);
    }
}
