//! Decides which changes of a replica are worth an event.

use icefield_api::{ReplicaReport, ReplicaState};
use icefield_spec::{Millis, Name};

use crate::rate_limit::Rate;

/// The limit for events of one replica. A replica that crashes all day must not use up its node's budget.
pub(super) const REPLICA_EVENT_RATE: Rate = Rate { burst: 4, refill: Millis::new(30_000) };

/// Returns the event for a replica that changed from `before` to `after`; `None` if the change is an expected one.
pub(super) fn describe(node: &Name, before: &ReplicaReport, after: &ReplicaReport) -> Option<String> {
    if before.revision != after.revision {
        return None;
    }
    let because = after.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    let was = before.state;
    match after.state {
        ReplicaState::Failed if was != ReplicaState::Failed => Some(format!("failed on {node}{because}")),
        ReplicaState::Unhealthy if was != ReplicaState::Unhealthy => Some(format!("unhealthy on {node}{because}")),
        ReplicaState::Healthy if after.restarts > before.restarts => {
            Some(format!("healthy again on {node}, after restart {}", after.restarts))
        }
        ReplicaState::Healthy if matches!(was, ReplicaState::Unhealthy | ReplicaState::Failed) => {
            Some(format!("healthy again on {node}"))
        }
        _ if after.restarts > before.restarts => {
            Some(format!("restarted on {node} (restart count: {}){because}", after.restarts))
        }
        _ if after.oom_kills > before.oom_kills => Some(format!("still running on {node}{because}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{name, replica, revision};

    fn report(state: ReplicaState, restarts: u32, message: Option<&str>) -> ReplicaReport {
        ReplicaReport {
            replica: replica("web/0"),
            revision: revision("a"),
            restart: 0,
            state,
            pid: None,
            since: Millis::new(0),
            restarts,
            message: message.map(Into::into),
            oom_kills: 0,
            crash_loop: false,
            cannot_start: false,
            active: None,
            oversized_volume: None,
            needs_reload: false,
            secret_versions: None,
            unit_failures: None,
            load_error: None,
            exit: None,
        }
    }

    #[test]
    fn reports_only_failures_and_recoveries() {
        use ReplicaState::{Failed, Healthy, Running, Starting, Unhealthy};
        let cases = [
            (Starting, Healthy, 0, None, None),
            (Healthy, Healthy, 0, Some("200 in 3ms"), None),
            (Healthy, Failed, 0, Some("killed by signal 9"), Some("failed on n1: killed by signal 9")),
            (Failed, Failed, 0, None, None),
            (Failed, Starting, 1, None, Some("restarted on n1 (restart count: 1)")),
            (Failed, Healthy, 1, None, Some("healthy again on n1, after restart 1")),
            (Healthy, Unhealthy, 0, Some("503"), Some("unhealthy on n1: 503")),
            (Unhealthy, Healthy, 0, None, Some("healthy again on n1")),
            (Running, Healthy, 0, None, None),
        ];
        for (was, is, restarts, message, expected) in cases {
            let reported = describe(&name("n1"), &report(was, 0, None), &report(is, restarts, message));
            assert_eq!(reported.as_deref(), expected, "{was} → {is}");
        }
    }

    #[test]
    fn a_new_revision_is_not_a_transition() {
        let mut after = report(ReplicaState::Failed, 0, None);
        after.revision = revision("b");
        assert_eq!(describe(&name("n1"), &report(ReplicaState::Healthy, 0, None), &after), None);
    }
}
