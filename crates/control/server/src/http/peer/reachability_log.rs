use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Logs only once that a peer has become unreachable, and once that it has recovered, although it is contacted several times a second.
#[derive(Debug, Default)]
pub(crate) struct ReachabilityLog(Mutex<BTreeMap<String, UnreachablePeer>>);

#[derive(Debug)]
struct UnreachablePeer {
    since: Instant,
    is_logged: bool,
}

impl ReachabilityLog {
    /// The time for which a server may be unreachable before that is logged. A restart takes less.
    const LOG_DELAY: Duration = Duration::from_secs(3);

    /// Records a response from `server`. Returns true if its outage was logged.
    pub(crate) fn record_success(&self, server: &str) -> bool {
        let mut unreachable = self.0.lock();
        unreachable.remove(server).is_some_and(|unreachable| unreachable.is_logged)
    }

    /// Records at `now` that `server` has not responded. Returns true if that must be logged.
    pub(crate) fn record_failure(&self, server: &str, now: Instant) -> bool {
        let mut all = self.0.lock();
        let unreachable = all.entry(server.to_owned()).or_insert(UnreachablePeer { since: now, is_logged: false });
        let is_news = !unreachable.is_logged && now.duration_since(unreachable.since) >= Self::LOG_DELAY;
        unreachable.is_logged |= is_news;
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_and_its_recovery_are_each_logged_once() {
        let reachability = ReachabilityLog::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(!reachability.record_success("s1"));
        assert!(!reachability.record_failure("s1", start) && !reachability.record_failure("s1", after(2)));
        assert!(!reachability.record_success("s1"), "it was short");
        let reported: Vec<u64> = (3..60).filter(|seconds| reachability.record_failure("s1", after(*seconds))).collect();
        assert_eq!(reported, [6]);
        assert!(reachability.record_success("s1") && !reachability.record_success("s1"));
        assert!(!reachability.record_failure("s1", after(60)), "another one begins");
    }
}
