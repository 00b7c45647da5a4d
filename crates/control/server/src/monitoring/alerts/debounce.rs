//! Debounces conditions into alerts, and computes the changes to send to each receiver.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use icefield_api::{Condition, ConditionKind};
use tokio::time::Instant;

/// The time that a condition must last before it fires, and be absent before it is resolved. It hides restarts and failovers.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(10);
/// The time that another cause must last before its alert is sent again. The phases of a crash loop are shorter.
const CAUSE_DELAY: Duration = Duration::from_secs(30);
/// The maximum number of conditions that a receiver knows as firing. Further ones wait until others are resolved.
const MAX_FIRING: usize = 200;

/// The conditions that are pending or firing.
pub(super) struct Debounce(BTreeMap<(ConditionKind, String), Tracked>);

struct Tracked {
    condition: Condition,
    is_firing: bool,
    first_seen: Instant,
    last_seen: Instant,
    /// The cause that is about to replace that of `condition`, and the time when it appeared.
    next_cause: Option<(String, Instant)>,
}

/// Returns a condition's text without its figures, which change all the time while the cause stays the same.
fn cause(condition: &Condition) -> String {
    condition.to_string().replace(|c: char| c.is_ascii_digit() || c == '.', "")
}

/// Measured conditions have no cause, but only figures and their units.
fn has_other_cause(before: &Condition, after: &Condition) -> bool {
    !is_measured(after.kind) && cause(before) != cause(after)
}

/// Returns true if conditions of this kind come from measurements, and so have lasted for a while already.
const fn is_measured(kind: ConditionKind) -> bool {
    matches!(kind, ConditionKind::HighErrorRate | ConditionKind::ErrorBudgetBurn)
}

/// Returns the kinds that take the place of `kind` on the same subject, although it may still be true.
const fn hidden_by(kind: ConditionKind) -> &'static [ConditionKind] {
    match kind {
        ConditionKind::ServiceDegraded => &[ConditionKind::ServiceDown, ConditionKind::CrashLoop],
        ConditionKind::ServiceDown => &[ConditionKind::CrashLoop],
        _ => &[ConditionKind::NodeLost],
    }
}

impl Debounce {
    /// Starts with the conditions that an earlier leader has reported as firing.
    pub(super) fn new(firing: impl Iterator<Item = Condition>, now: Instant) -> Self {
        let track = |condition: Condition| {
            (condition.key(), Tracked { condition, is_firing: true, first_seen: now, last_seen: now, next_cause: None })
        };
        Self(firing.map(track).collect())
    }

    /// Updates pending and firing alerts from the `present` conditions. Metric-based alerts are not resolved until this leader
    /// `has_measurements`, nor any while a worse condition hides it. A silenced condition does not begin to fire, and is not updated.
    pub(super) fn update(
        &mut self,
        present: Vec<Condition>,
        is_silenced: impl Fn(&Condition) -> bool,
        has_measurements: bool,
        now: Instant,
    ) {
        let keys: BTreeSet<(ConditionKind, String)> = present.iter().map(Condition::key).collect();
        for condition in present {
            let new = || Tracked {
                condition: condition.clone(),
                is_firing: false,
                first_seen: now,
                last_seen: now,
                next_cause: None,
            };
            let tracked = self.0.entry(condition.key()).or_insert_with(new);
            tracked.last_seen = now;
            if is_silenced(&condition) {
                continue;
            }
            let (cause, previous) = (cause(&condition), tracked.next_cause.take());
            let since = previous.filter(|(previous, _)| *previous == cause).map_or(now, |(_, since)| since);
            let is_similar = tracked.is_firing && tracked.condition.severity == condition.severity;
            if is_similar && has_other_cause(&tracked.condition, &condition) && now - since < CAUSE_DELAY {
                tracked.next_cause = Some((cause, since));
                continue;
            }
            tracked.is_firing |= is_measured(condition.kind) || now - tracked.first_seen >= DEBOUNCE_DELAY;
            tracked.condition = condition;
        }
        self.0.retain(|(kind, subject), tracked| {
            let is_unknown = is_measured(*kind) && !has_measurements
                || hidden_by(*kind).iter().any(|other| keys.contains(&(*other, subject.clone())));
            tracked.last_seen == now || tracked.is_firing && (is_unknown || now - tracked.last_seen < DEBOUNCE_DELAY)
        });
    }

    /// Returns the conditions that fire, the most urgent first.
    pub(super) fn firing(&self) -> Vec<Condition> {
        let firing = self.0.values().filter(|tracked| tracked.is_firing);
        let mut firing: Vec<Condition> = firing.map(|tracked| tracked.condition.clone()).collect();
        firing.sort_by_key(|condition| Reverse(condition.severity));
        firing
    }
}

/// The alert changes to send in one notification.
#[derive(Debug, PartialEq)]
pub(super) struct AlertDiff {
    pub(super) firing: Vec<Condition>,
    pub(super) resolved: Vec<Condition>,
    /// The alerts that the receiver considers firing after delivery.
    pub(super) known: Vec<Condition>,
}

impl AlertDiff {
    /// Diffs the receiver's `known` alerts against those `firing`; `None` if nothing changed.
    pub(super) fn between(known: &[Condition], firing: &[Condition]) -> Option<Self> {
        let mut unmatched: BTreeMap<_, &Condition> = known.iter().map(|known| (known.key(), known)).collect();
        let matched: Vec<_> = firing.iter().map(|condition| (condition, unmatched.remove(&condition.key()))).collect();
        let mut room = MAX_FIRING.saturating_sub(known.len() - unmatched.len());
        let resolved = unmatched.into_values().cloned().collect();
        let mut difference = Self { firing: Vec::new(), resolved, known: Vec::new() };
        for (condition, before) in matched {
            if before.is_none() {
                let Some(left) = room.checked_sub(1) else { continue };
                room = left;
            }
            if before.is_none_or(|before| before.severity != condition.severity || has_other_cause(before, condition)) {
                difference.firing.push(condition.clone());
            }
            difference.known.push(condition.clone());
        }
        (!difference.firing.is_empty() || !difference.resolved.is_empty()).then_some(difference)
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::Severity;

    use super::*;

    fn lost(node: usize) -> Condition {
        Condition::new(ConditionKind::NodeLost, Severity::Ticket, format!("node/n{node}"), "is lost".into())
    }

    #[test]
    fn a_condition_fires_once_it_has_lasted_and_is_resolved_once_it_has_stayed_away() {
        let start = Instant::now();
        let mut debounce = Debounce::new(std::iter::empty(), start);
        let mut fires = |second, is_present: bool| {
            debounce.update(
                vec![lost(1); usize::from(is_present)],
                |_| false,
                true,
                start + Duration::from_secs(second),
            );
            !debounce.firing().is_empty()
        };
        let steps = [(0, true), (8, false), (9, true), (18, true), (19, true), (20, false), (28, false), (29, false)];
        let fired = steps.map(|(second, is_present)| fires(second, is_present));
        assert_eq!(fired, [false, false, false, false, true, true, true, false]);
    }

    #[test]
    fn a_new_leader_resolves_nothing_that_it_has_not_measured_yet() {
        let start = Instant::now();
        let burning = Condition { kind: ConditionKind::ErrorBudgetBurn, ..lost(1) };
        let mut debounce = Debounce::new([lost(1), burning.clone()].into_iter(), start);
        debounce.update(Vec::new(), |_| false, false, start + DEBOUNCE_DELAY * 3);
        assert_eq!(debounce.firing(), [burning]);
        debounce.update(Vec::new(), |_| false, true, start + DEBOUNCE_DELAY * 4);
        assert_eq!(debounce.firing(), []);
    }

    #[test]
    fn a_worse_condition_resolves_nothing() {
        use ConditionKind::{CrashLoop, DiskFilling, NodeLost, ServiceDegraded, ServiceDown};
        for kinds in [[DiskFilling, NodeLost], [ServiceDegraded, ServiceDown], [ServiceDown, CrashLoop]] {
            let start = Instant::now();
            let [first, worse] = kinds.map(|kind| Condition { kind, ..lost(1) });
            let mut debounce = Debounce::new([first.clone()].into_iter(), start);
            debounce.update(vec![worse], |_| false, true, start + DEBOUNCE_DELAY * 2);
            assert_eq!(debounce.firing(), [first]);
            debounce.update(Vec::new(), |_| false, true, start + DEBOUNCE_DELAY * 4);
            assert_eq!(debounce.firing(), []);
        }
    }

    #[test]
    fn another_cause_is_sent_once_it_has_lasted() {
        let because = |cause: &str| vec![Condition { message: cause.into(), ..lost(1) }];
        let start = Instant::now();
        let known = because("70 MiB free");
        let mut debounce = Debounce::new(known.clone().into_iter(), start);
        let steps =
            [(0, "9 MiB free"), (40, "8 MiB free"), (41, "drained"), (60, "no WAL"), (89, "no WAL"), (90, "no WAL")];
        let sent = steps.map(|(second, cause)| {
            debounce.update(because(cause), |_| false, true, start + Duration::from_secs(second));
            AlertDiff::between(&known, &debounce.firing()).is_some()
        });
        assert_eq!(sent, [false, false, false, false, false, true]);
    }

    #[test]
    fn a_silence_holds_back_new_alerts_until_it_ends_and_resolves_none() {
        let start = Instant::now();
        let mut debounce = Debounce::new([lost(1)].into_iter(), start);
        for second in [0, 60] {
            debounce.update(vec![lost(1), lost(2)], |_| true, true, start + Duration::from_secs(second));
        }
        assert_eq!(debounce.firing(), [lost(1)]);
        debounce.update(vec![lost(1), lost(2)], |_| false, true, start + Duration::from_secs(61));
        assert_eq!(debounce.firing(), [lost(1), lost(2)]);
    }

    #[test]
    fn a_receiver_is_notified_of_changes_only() {
        assert_eq!(AlertDiff::between(&[lost(1)], &[lost(1)]), None);
        let urgent = Condition { severity: Severity::Page, ..lost(1) };
        let firing = vec![urgent, lost(3)];
        let expected = AlertDiff { firing: firing.clone(), resolved: vec![lost(2)], known: firing.clone() };
        assert_eq!(AlertDiff::between(&[lost(1), lost(2)], &firing), Some(expected));
    }

    #[test]
    fn a_flood_is_cut_off_and_resolves_nothing_that_still_fires() {
        let flood: Vec<Condition> = (0..1_000).map(lost).collect();
        let difference = AlertDiff::between(&[lost(999)], &flood).unwrap();
        assert_eq!((difference.known.len(), difference.resolved.len()), (MAX_FIRING, 0));
        assert!(difference.known.contains(&lost(999)));
        assert_eq!(AlertDiff::between(&difference.known, &flood), None);
    }
}
