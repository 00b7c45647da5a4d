use icefield_spec::{Millis, Timestamp};
use std::collections::BTreeMap;

use crate::rate_limit::{Rate, RateLimit};

/// Rate-limits denials in the audit log, so that a flood of denied requests cannot push out the records of real changes.
///
/// Each authenticated caller has its own budget, and unauthenticated clients share one, so no caller can suppress the denials of others.
/// Rejected certificates share one budget for nodes and one for servers, because a stolen CA key can issue them for any number of names.
/// Each operation is also limited within a budget, so that a retry loop on one operation does not hide an attempt at another.
#[derive(Debug, Default)]
pub struct RejectionThrottle {
    callers: BTreeMap<String, CallerRejections>,
}

/// The rejections of one caller.
#[derive(Debug)]
struct CallerRejections {
    all: RateLimit,
    operations: BTreeMap<String, RateLimit>,
    /// The number of rejections that were not logged since the last one that was.
    suppressed: u64,
}

impl RejectionThrottle {
    /// The limit on logged rejections of one caller: at most 1,440 a day, of the ten thousand entries that are kept.
    const CALLER_RATE: Rate = Rate { burst: 20, refill: Millis::new(60_000) };
    /// The limit on logged rejections of one caller for one operation.
    const OPERATION_RATE: Rate = Rate { burst: 3, refill: Millis::new(600_000) };
    /// The number of tracked callers at which idle ones are evicted.
    const MAX_CALLERS: usize = 1_000;

    /// Counts a rejection. Returns `None` if it is not to be logged, otherwise the number of rejections of the same caller
    /// that were not logged since the last one that was.
    pub fn admit(&mut self, actor: &str, operation: &str, now: Timestamp) -> Option<u64> {
        // Only the name of an unrecognised caller has a slash: `anonymous (claims to be node/n1)`.
        let actor = actor.split_once('/').map_or(actor, |(kind, _)| kind);
        if self.callers.len() >= Self::MAX_CALLERS && !self.callers.contains_key(actor) {
            self.callers.retain(|_, rejections| rejections.suppressed > 0 || !rejections.all.is_full(now));
        }
        let rejections = self.callers.entry(actor.to_owned()).or_insert_with(|| CallerRejections {
            all: RateLimit::new(Self::CALLER_RATE, now),
            operations: BTreeMap::new(),
            suppressed: 0,
        });
        let new = || RateLimit::new(Self::OPERATION_RATE, now);
        let of_operation = rejections.operations.entry(operation.to_owned()).or_insert_with(new);
        if !rejections.all.has(now) || !of_operation.take(now) {
            rejections.suppressed += 1;
            return None;
        }
        rejections.all.take(now);
        Some(std::mem::take(&mut rejections.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::time;

    #[test]
    fn lets_a_few_of_each_kind_through_and_counts_the_rest() {
        let mut throttle = RejectionThrottle::default();
        for _ in 0..3 {
            assert_eq!(throttle.admit("user anna", "backup", time(1_000)), Some(0));
        }
        assert_eq!(throttle.admit("user anna", "backup", time(1_000)), None);
        assert_eq!(throttle.admit("user anna", "backup", time(2_000)), None);
        assert_eq!(throttle.admit("user anna", "apply", time(2_000)), Some(2));
        let day = (0..24 * 3_600).filter(|second| throttle.admit("user anna", "apply", time(second * 1_000)).is_some());
        assert!((100..=200).contains(&day.count()), "one operation, all day");
    }

    #[test]
    fn one_caller_cannot_suppress_the_denials_of_others() {
        let mut throttle = RejectionThrottle::default();
        let through =
            (0..1_000).filter(|at| throttle.admit("anonymous", &format!("o{}", at % 50), time(1_000)).is_some());
        assert_eq!(through.count(), 20);
        let through =
            (0..1_000).filter(|at| throttle.admit("user eve", &format!("o{}", at % 50), time(1_000)).is_some());
        assert_eq!(through.count(), 20);
        assert_eq!(throttle.admit("user anna", "backup", time(1_000)), Some(0));
    }

    #[test]
    fn certificates_for_any_number_of_names_share_an_allowance() {
        let mut throttle = RejectionThrottle::default();
        let through = (0..5_000).filter(|at| {
            let actor = format!("anonymous (claims to be node/n{at})");
            throttle.admit(&actor, &format!("o{}", at % 50), time(1_000)).is_some()
        });
        assert_eq!(through.count(), 20);
        assert_eq!(throttle.callers.len(), 1);
        assert_eq!(throttle.admit("anonymous (claims to be server/s1)", "backup", time(1_000)), Some(0));
    }

    #[test]
    fn forgets_callers_that_have_been_quiet() {
        let mut throttle = RejectionThrottle::default();
        for at in 0..5_000 {
            throttle.admit(&format!("node n{at}"), "spec", time(at * 60_000));
        }
        assert!(throttle.callers.len() <= RejectionThrottle::MAX_CALLERS, "{}", throttle.callers.len());
    }
}
