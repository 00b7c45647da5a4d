use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Millis;

/// The restarts of a replica that has ended by itself, or that was ended because its health check failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestartPolicy {
    /// The pause before a restart. It doubles with each further failure in a row.
    #[serde(skip_serializing_if = "is_default_pause")]
    pub pause: Millis,
    /// The longest pause.
    #[serde(skip_serializing_if = "is_default_max_pause")]
    pub max_pause: Millis,
    /// The number of restarts in a row after which the replica stays down. Absent if there is no limit. A replica that
    /// was healthy for a while has all its attempts again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
}

impl RestartPolicy {
    /// The policy of a replica that is never restarted.
    pub const NEVER: Self =
        Self { pause: Self::default_pause(), max_pause: Self::default_max_pause(), attempts: Some(0) };
    /// The highest value of [`Self::attempts`].
    pub const MAX_ATTEMPTS: u32 = 1_000;
    /// The highest value of [`Self::max_pause`]: one day.
    pub const LONGEST_PAUSE: Millis = Millis::new(24 * 3_600_000);

    /// Returns the default of [`Self::pause`]: a tenth of a second. With it, a replica that has worked before is
    /// restarted at once after its first failure.
    pub const fn default_pause() -> Millis {
        Millis::new(100)
    }

    /// Returns the default of [`Self::max_pause`]: thirty seconds.
    pub const fn default_max_pause() -> Millis {
        Millis::new(30_000)
    }

    /// Returns the pause before the next start after `failures` failures in a row. `worked` is true if the replica
    /// worked before the first of them.
    pub fn pause_after(&self, failures: u32, worked: bool) -> Millis {
        let is_free = worked && self.pause == Self::default_pause();
        if is_free && failures <= 1 {
            return Millis::default();
        }
        let doublings = failures.saturating_sub(1 + u32::from(is_free));
        let factor = 1_u64.checked_shl(doublings).unwrap_or(u64::MAX);
        (self.pause * factor).min(self.max_pause.max(self.pause))
    }

    /// True if a replica stays down after this number of failures in a row.
    pub fn is_exhausted(&self, failures: u32) -> bool {
        self.attempts.is_some_and(|attempts| failures > attempts)
    }

    /// True if nothing else than the default was declared.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self { pause: Self::default_pause(), max_pause: Self::default_max_pause(), attempts: None }
    }
}

fn is_default_pause(pause: &Millis) -> bool {
    *pause == RestartPolicy::default_pause()
}

fn is_default_max_pause(pause: &Millis) -> bool {
    *pause == RestartPolicy::default_max_pause()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(policy: RestartPolicy, worked: bool) -> Vec<u64> {
        [1, 2, 3, 4, 100].map(|failures| policy.pause_after(failures, worked).get()).into()
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        assert_eq!(pauses(RestartPolicy::default(), false), [100, 200, 400, 800, 30_000]);
        assert_eq!(pauses(RestartPolicy::default(), true), [0, 100, 200, 400, 30_000]);
        let declared = RestartPolicy { pause: Millis::new(5_000), ..RestartPolicy::default() };
        assert_eq!(pauses(declared, true), [5_000, 10_000, 20_000, 30_000, 30_000], "as declared from the first on");
        let constant = RestartPolicy { max_pause: Millis::new(1), ..declared };
        assert_eq!(pauses(constant, false), [5_000; 5]);
    }

    #[test]
    fn attempts_are_restarts_and_not_starts() {
        let of = |attempts| RestartPolicy { attempts, ..RestartPolicy::default() };
        assert!(RestartPolicy::NEVER.is_exhausted(1) && !of(Some(3)).is_exhausted(3) && of(Some(3)).is_exhausted(4));
        assert!(!of(None).is_exhausted(u32::MAX));
        assert_eq!(serde_json::to_string(&RestartPolicy::NEVER).unwrap(), r#"{"attempts":0}"#);
    }
}
