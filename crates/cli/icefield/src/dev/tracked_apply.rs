use std::time::{Duration, Instant};

use icefield_api::Status;
use icefield_command::format::shortened;
use icefield_command::paint::{one_line, style};
use icefield_command::rollout::{Progress, progress};
use icefield_spec::Revision;

use crate::render::unschedulable_count;

/// The delay before an unfinished apply is reported as in progress.
const PROGRESS_NOTICE_DELAY: Duration = Duration::from_secs(10);

/// Tracks a dev cluster's latest apply until it finishes.
#[derive(Debug)]
pub(super) struct TrackedApply {
    /// The applied revision.
    revision: Revision,
    start: Instant,
    /// True if a status with this revision was seen. A status from before that is older than the apply.
    is_applied: bool,
    /// The last progress printed.
    printed: Option<Progress>,
}

impl TrackedApply {
    /// Tracks the apply of `revision`, which began at `start`.
    pub(super) fn new(revision: Revision, start: Instant) -> Self {
        Self { revision, start, is_applied: false, printed: None }
    }

    /// Returns true if a progress notice is due.
    pub(super) fn is_overdue(&self) -> bool {
        self.printed.is_none() && self.start.elapsed() >= PROGRESS_NOTICE_DELAY
    }

    /// Returns the apply's outcome or a progress notice; `None` if nothing changed.
    pub(super) fn updates(&mut self, status: &Status) -> Option<String> {
        match status.revision {
            Some(revision) if revision == self.revision => self.is_applied = true,
            // Someone has applied another file manually, or has set a secret.
            Some(revision) if self.is_applied => {
                *self = Self::new(revision, Instant::now());
                self.is_applied = true;
            }
            _ => return None,
        }
        let now = progress(status, &self.revision, true);
        let is_news = match (&now, &self.printed) {
            // Whatever happens after the end is not about the apply.
            (_, Some(Progress::Done { .. })) => false,
            (Progress::Waiting(_), _) => self.is_overdue(),
            (now, printed) => printed.as_ref() != Some(now),
        };
        if !is_news {
            return None;
        }
        let text = text(&now, self.start.elapsed());
        self.printed = Some(now);
        text
    }
}

/// Returns the progress of an apply as human-readable text, with a line for each reason.
fn text(now: &Progress, took: Duration) -> Option<String> {
    let took = took.as_secs_f64();
    let (head, lines) = match now {
        Progress::Done { unplaceable: 0 } => {
            return Some(format!(
                "{} rollout complete, after {took:.1} s; Ctrl-C stops the cluster",
                style("✓").green()
            ));
        }
        Progress::Done { unplaceable } => {
            let sign = style("!").yellow();
            return Some(format!("{sign} {}; see `icefield explain`", unschedulable_count(*unplaceable)));
        }
        Progress::Failed(reasons) => (
            format!("{} the rollout failed:", style("✗").red()),
            &icefield_command::rollout::Failure::lines(reasons.clone()),
        ),
        Progress::NeedsApproval(waiting) => (format!("{} waiting for manual approval:", style("!").yellow()), waiting),
        Progress::Waiting(waiting) => {
            (format!("{} still in progress after {took:.0} s:", style("…").yellow()), waiting)
        }
        Progress::Superseded => return None,
    };
    let lines = shortened(lines.clone()).into_iter().map(|line| format!("\n  {}", one_line(line)));
    Some(head + &lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use icefield_api::RolloutState;
    use icefield_lab::status::{HEALTHY, status};

    use super::*;

    fn followed(since: Duration) -> TrackedApply {
        TrackedApply::new(Revision::of("spec"), Instant::now().checked_sub(since).unwrap())
    }

    #[test]
    fn rollback_is_reported_once_with_its_reason() {
        let mut apply = followed(Duration::ZERO);
        assert_eq!(apply.updates(&status([HEALTHY, HEALTHY], RolloutState::RollingBack)), None);
        let rolled_back = status([HEALTHY, HEALTHY], RolloutState::RolledBack);
        let updates = apply.updates(&rolled_back).unwrap();
        assert!(updates.ends_with("the rollout failed:\n  web: rolled back, because it broke"), "{updates}");
        assert_eq!(apply.updates(&rolled_back), None);
        // Someone has tried it again, and now it works.
        let updates = apply.updates(&status([HEALTHY, HEALTHY], RolloutState::Done)).unwrap();
        assert!(updates.contains("rollout complete, after"), "{updates}");
        assert_eq!(apply.updates(&rolled_back), None);
    }

    #[test]
    fn unschedulable_replicas_are_counted() {
        for (unplaceable, expected) in [(1, "1 replica is unschedulable"), (2, "2 replicas are unschedulable")] {
            let line = text(&Progress::Done { unplaceable }, Duration::ZERO).unwrap();
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn slow_apply_is_reported_as_in_progress() {
        let under_way = status([HEALTHY, (None, None)], RolloutState::Progressing);
        assert_eq!(followed(Duration::ZERO).updates(&under_way), None);
        let mut apply = followed(PROGRESS_NOTICE_DELAY);
        assert!(apply.is_overdue());
        let updates = apply.updates(&under_way).unwrap();
        assert!(updates.contains("still in progress after") && updates.contains("web: 1/2"), "{updates}");
        assert!(!apply.is_overdue() && apply.updates(&under_way).is_none());
    }

    #[test]
    fn an_older_status_is_ignored_and_an_apply_by_hand_is_followed() {
        let mut apply = followed(Duration::ZERO);
        let mut other = status([HEALTHY, HEALTHY], RolloutState::Done);
        other.revision = Some(Revision::of("other"));
        assert_eq!(apply.updates(&other), None);
        assert!(apply.updates(&status([HEALTHY, HEALTHY], RolloutState::Done)).is_some());
        assert!(apply.updates(&other).is_some());
    }
}
