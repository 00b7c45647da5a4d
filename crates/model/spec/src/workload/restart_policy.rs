use icefield_backoff::Backoff;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Millis;

/// The restart policy for replicas that exit or fail their liveness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestartPolicy {
    /// The backoff before a restart. It doubles with each consecutive failure.
    #[serde(skip_serializing_if = "is_default_backoff")]
    pub backoff: Millis,
    /// The longest backoff.
    #[serde(skip_serializing_if = "is_default_max_backoff")]
    pub max_backoff: Millis,
    /// The maximum number of consecutive restarts; unlimited if absent. The count resets once a replica has been healthy for a while.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// True if a replica that exits with status 0 has completed, and is not restarted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_on_failure: bool,
}

impl RestartPolicy {
    /// The default policy: a replica is restarted after every exit.
    pub const ALWAYS: Self = Self {
        backoff: Self::default_backoff(),
        max_backoff: Self::default_max_backoff(),
        attempts: None,
        only_on_failure: false,
    };
    /// The policy of a replica that is restarted unless it exits with status 0.
    pub const ON_FAILURE: Self = Self { only_on_failure: true, ..Self::ALWAYS };
    /// The policy of a replica that is never restarted.
    pub const NEVER: Self = Self { attempts: Some(0), ..Self::ALWAYS };
    /// The highest value of [`Self::attempts`].
    pub const MAX_ATTEMPTS: u32 = 1_000;
    /// The highest value of [`Self::max_backoff`]: one day.
    pub const MAX_BACKOFF: Millis = Millis::new(24 * 3_600_000);

    /// Returns the default of [`Self::backoff`]: a tenth of a second. With it, a replica that has worked before is
    /// restarted at once after its first failure.
    pub const fn default_backoff() -> Millis {
        Millis::new(100)
    }

    /// Returns the default of [`Self::max_backoff`]: thirty seconds.
    pub const fn default_max_backoff() -> Millis {
        Millis::new(30_000)
    }

    /// Returns the backoff before the next start after `failures` consecutive failures. `worked` is true if the replica worked before the
    /// first of them.
    pub fn backoff_after(&self, failures: u32, worked: bool) -> Millis {
        let is_free = worked && self.backoff == Self::default_backoff();
        if is_free && failures <= 1 {
            return Millis::default();
        }
        let doublings = failures.saturating_sub(1 + u32::from(is_free));
        Backoff::new(self.backoff.duration(), self.max_backoff.max(self.backoff).duration())
            .exact_delay(doublings)
            .into()
    }

    /// True if a replica stays down after this number of consecutive failures.
    pub fn is_exhausted(&self, failures: u32) -> bool {
        self.attempts.is_some_and(|attempts| failures > attempts)
    }

    /// True if an exit with status 0 completes a replica, instead of counting as a failure.
    pub fn allows_completion(&self) -> bool {
        self.only_on_failure || self.attempts == Some(0)
    }

    /// True if this is the default policy.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self::ALWAYS
    }
}

fn is_default_backoff(backoff: &Millis) -> bool {
    *backoff == RestartPolicy::default_backoff()
}

fn is_default_max_backoff(backoff: &Millis) -> bool {
    *backoff == RestartPolicy::default_max_backoff()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backoffs(policy: RestartPolicy, worked: bool) -> Vec<u64> {
        [1, 2, 3, 4, 100].map(|failures| policy.backoff_after(failures, worked).get()).into()
    }

    #[test]
    fn backoffs_double_up_to_the_longest() {
        assert_eq!(backoffs(RestartPolicy::default(), false), [100, 200, 400, 800, 30_000]);
        assert_eq!(backoffs(RestartPolicy::default(), true), [0, 100, 200, 400, 30_000]);
        let declared = RestartPolicy { backoff: Millis::new(5_000), ..RestartPolicy::default() };
        assert_eq!(backoffs(declared, true), [5_000, 10_000, 20_000, 30_000, 30_000], "as declared from the first on");
        let constant = RestartPolicy { max_backoff: Millis::new(1), ..declared };
        assert_eq!(backoffs(constant, false), [5_000; 5]);
    }

    #[test]
    fn attempts_are_restarts_and_not_starts() {
        let of = |attempts| RestartPolicy { attempts, ..RestartPolicy::default() };
        assert!(RestartPolicy::NEVER.is_exhausted(1) && !of(Some(3)).is_exhausted(3) && of(Some(3)).is_exhausted(4));
        assert!(!of(None).is_exhausted(u32::MAX));
        assert_eq!(serde_json::to_string(&RestartPolicy::NEVER).unwrap(), r#"{"attempts":0}"#);
    }
}
