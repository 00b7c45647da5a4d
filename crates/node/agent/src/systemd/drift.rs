use std::collections::VecDeque;
use std::time::Duration;

use icefield_plan::ReplicaId;
use icefield_runtime::launch::SystemdUnits;
use icefield_runtime::time::Moment;

/// Manual changes to systemd units that the agent has detected and reverted.
#[derive(Debug, Default)]
pub(crate) struct Drift {
    /// The time of the next check, if there is anything to check.
    due: Option<Moment>,
    findings: VecDeque<(Moment, String)>,
}

impl Drift {
    /// The interval between checks of systemd's unit directory.
    const CHECK_INTERVAL: Duration = Duration::from_secs(5);
    /// The time for which a finding is reported.
    const REPORT_TTL: Duration = Duration::from_secs(600);
    /// The maximum number of findings that are reported.
    const MAX_FINDINGS: usize = 10;

    /// Returns true if a check is due. That is never so if no replica runs as units (`any` is false).
    pub(crate) fn is_due(&mut self, any: bool, now: Moment) -> bool {
        while self.findings.front().is_some_and(|(at, _)| *at + Self::REPORT_TTL <= now) {
            self.findings.pop_front();
        }
        if !any {
            self.due = None;
            return false;
        }
        let due = *self.due.get_or_insert(now + Self::CHECK_INTERVAL) <= now;
        if due {
            self.due = Some(now + Self::CHECK_INTERVAL);
        }
        due
    }

    /// Returns the time of the next check, or of the next finding to forget.
    pub(crate) fn next(&self) -> Option<Moment> {
        let forgotten = self.findings.front().map(|(at, _)| *at + Self::REPORT_TTL);
        [self.due, forgotten].into_iter().flatten().min()
    }

    /// Restores the unit files of `id` if somebody has changed them.
    pub(crate) fn restore(&mut self, id: &ReplicaId, units: &SystemdUnits, now: Moment) {
        let directory = units.manager.unit_dir.display();
        match units.install(None) {
            Ok(changed) if changed.is_empty() => {}
            Ok(changed) => {
                units.manager.request_reload();
                self.record(
                    format!(
                        "{id}: {} in {directory} was modified outside of Icefield and has been restored",
                        changed.join(", ")
                    ),
                    now,
                );
            }
            Err(error) => {
                let text = format!(
                    "{id}: unit files in {directory} were modified outside of Icefield and cannot be restored: {error}"
                );
                // Every check finds this error again, but it is reported once.
                if self.findings.iter().all(|(_, finding)| *finding != text) {
                    self.record(text, now);
                }
            }
        }
    }

    fn record(&mut self, text: String, now: Moment) {
        tracing::warn!("{text}");
        self.findings.push_back((now, text));
        if self.findings.len() > Self::MAX_FINDINGS {
            self.findings.pop_front();
        }
    }

    /// Returns the recent findings.
    pub(crate) fn findings(&self) -> Vec<String> {
        self.findings.iter().map(|(_, text)| text.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_checked_periodically_and_old_findings_are_forgotten() {
        let mut drift = Drift::default();
        let at = Duration::from_secs;
        assert!(!drift.is_due(false, at(0)) && drift.next().is_none());
        assert!(!drift.is_due(true, at(1)));
        assert_eq!(drift.next(), Some(at(6)));
        assert!(drift.is_due(true, at(6)) && !drift.is_due(true, at(7)));
        drift.record("x".into(), at(7));
        assert!(!drift.is_due(false, at(8)));
        assert_eq!((drift.next(), drift.findings()), (Some(at(607)), vec!["x".to_owned()]));
        assert!(!drift.is_due(false, at(607)) && drift.findings().is_empty());
    }
}
