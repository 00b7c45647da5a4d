use std::collections::BTreeMap;
use std::time::Duration;

use icefield_plan::ReplicaId;
use icefield_runtime::time::Moment;

use crate::Timings;

/// Schedules the updates of replicas' files, and the restarts that these cause.
///
/// Agents do not coordinate these restarts. The replica with the index `i` waits `i` times [`Timings::restart_stagger`], so replicas
/// on other nodes restart at other times. None restarts while another replica of its service on this node is not healthy.
#[derive(Debug, Default)]
pub(crate) struct ReloadSchedule {
    /// The time of the next check of all files.
    check: Option<Moment>,
    restarts: BTreeMap<ReplicaId, Moment>,
}

impl ReloadSchedule {
    /// The retry delay for a restart that is blocked by unhealthy replicas on this node.
    const RETRY_DELAY: Duration = Duration::from_millis(500);
    /// The upper bound of the per-index restart delay.
    const MAX_STAGGER: Duration = Duration::from_secs(600);

    /// Schedules a check of all files at `moment`, unless there is one already.
    pub(crate) fn schedule_check(&mut self, moment: Moment) {
        self.check.get_or_insert(moment);
    }

    /// Returns true, once, when the scheduled check of the config files is due.
    pub(crate) fn is_due(&mut self, now: Moment) -> bool {
        self.check.take_if(|moment| *moment <= now).is_some()
    }

    /// Schedules the restart of a replica.
    pub(crate) fn schedule_restart(&mut self, id: &ReplicaId, now: Moment, timings: &Timings) {
        let wait = timings.restart_stagger.saturating_mul(id.index.get()).min(Self::MAX_STAGGER);
        self.restarts.entry(id.clone()).or_insert(now + wait);
    }

    /// Returns the replicas to restart now. `others_are_healthy` tells whether a replica can be spared.
    pub(crate) fn due_restarts(
        &mut self,
        now: Moment,
        others_are_healthy: impl Fn(&ReplicaId) -> bool,
    ) -> Vec<ReplicaId> {
        let mut due_now: Vec<ReplicaId> = Vec::new();
        for (id, due) in &mut self.restarts {
            if *due > now {
                continue;
            }
            if due_now.iter().any(|other| other.service == id.service) || !others_are_healthy(id) {
                *due = now + Self::RETRY_DELAY;
            } else {
                due_now.push(id.clone());
            }
        }
        self.restarts.retain(|id, _| !due_now.contains(id));
        due_now
    }

    /// Returns the time of the next check or restart.
    pub(crate) fn next(&self) -> Option<Moment> {
        self.restarts.values().copied().chain(self.check).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Moment {
        Duration::from_secs(seconds)
    }

    fn id(text: &str) -> ReplicaId {
        text.parse().unwrap()
    }

    #[test]
    fn file_changes_are_debounced() {
        let mut schedule = ReloadSchedule::default();
        schedule.schedule_check(seconds(1));
        schedule.schedule_check(seconds(2));
        assert_eq!(schedule.next(), Some(seconds(1)));
        assert!(!schedule.is_due(Duration::ZERO));
        assert!(schedule.is_due(seconds(1)) && !schedule.is_due(seconds(9)));
    }

    #[test]
    fn replicas_are_restarted_one_after_the_other() {
        let mut schedule = ReloadSchedule::default();
        let timings = Timings::default();
        for text in ["web/0", "web/1", "web/3", "api/0"] {
            schedule.schedule_restart(&id(text), Duration::ZERO, &timings);
        }
        assert_eq!(schedule.due_restarts(Duration::ZERO, |_| true), [id("api/0"), id("web/0")]);
        assert_eq!(schedule.next(), Some(seconds(2)));
        assert_eq!(schedule.due_restarts(seconds(2), |_| false), [], "web/0 is not healthy yet");
        assert_eq!(schedule.due_restarts(seconds(7), |_| true), [id("web/1")], "not both");
        assert_eq!(schedule.due_restarts(seconds(8), |_| true), [id("web/3")]);
        assert_eq!(schedule.next(), None);
    }
}
