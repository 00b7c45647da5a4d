use icefield_api::{HistoryEntry, StateVersion};
use icefield_spec::{Millis, Revision, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::count::count;
use crate::state::State;

/// The state that a spec was planned against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedState {
    /// The revision of the applied spec; `None` if there was none yet.
    pub spec: Option<Revision>,
    /// The basis of the state; `None` if only the spec must be the same.
    pub basis: Option<StateVersion>,
}

/// The difference between the state and the one that a spec was planned against.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outdated {
    /// Another spec is applied. There is a line for each spec that was applied since.
    Spec(Vec<String>),
    /// A placement input has changed, so the plan may be stale.
    Basis,
}

impl State {
    /// Compares the state with the one that `spec` was planned against; `now` is the time.
    /// Returns `None` if the plan is up to date, and always if the spec is already applied, because it changes
    /// nothing.
    pub fn outdated(&self, now: Timestamp, spec: &Spec, expected: Option<ExpectedState>) -> Option<Outdated> {
        let ExpectedState { spec: expected, basis } = expected?;
        if self.spec.as_deref() == Some(spec) {
            return None;
        }
        if self.history.back().map(|entry| entry.revision) != expected {
            return Some(Outdated::Spec(self.applied_since(now, expected)));
        }
        basis.filter(|basis| *basis != self.basis).map(|_| Outdated::Basis)
    }

    /// Describes the specs that were applied after the one with this revision, newest last.
    fn applied_since(&self, now: Timestamp, revision: Option<Revision>) -> Vec<String> {
        /// The number of specs that are described.
        const MAX_LISTED: usize = 10;
        let last = self.history.iter().rposition(|entry| Some(entry.revision) == revision);
        let since = self.history.iter().skip(last.map_or(0, |last| last + 1));
        let more = since.clone().count().saturating_sub(MAX_LISTED);
        let mut lines: Vec<String> = since.skip(more).map(|entry| line(now, entry)).collect();
        if more > 0 {
            lines.insert(0, format!("{} before these", count(more as u64, "spec")));
        }
        lines
    }
}

fn line(now: Timestamp, entry: &HistoryEntry) -> String {
    let HistoryEntry { version, revision, at, changed, more_changed, scaled_to, by, .. } = entry;
    let ago = ago(now, *at);
    let mut names = changed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if *more_changed > 0 {
        names.push_str(&format!(" and {more_changed} more"));
    }
    let what = match (changed.len(), scaled_to) {
        (_, Some(replicas)) => format!("{names} was scaled to {replicas}"),
        (0, _) => "no service changed".to_owned(),
        (1, _) if *more_changed == 0 => format!("service {names} changed"),
        _ => format!("services {names} changed"),
    };
    let by = by.as_ref().map_or_else(String::new, |actor| format!(" by {actor}"));
    format!("spec {} was applied {ago}{by} (version {version}): {what}", revision.short())
}

/// Describes how long before `now` something happened.
pub fn ago(now: Timestamp, at: Timestamp) -> String {
    format!("{} ago", format_duration(now - at))
}

/// Formats a duration in its largest fitting unit.
pub(crate) fn format_duration(duration: Millis) -> String {
    let seconds = duration.get() / 1_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;
    use icefield_spec::Spec;

    use super::*;
    use crate::state::sample::{Sample, name, spec, time};
    use crate::state::{Applied, Command};

    const NODES: [&str; 2] = ["n1", "n2"];

    fn web(version: &str) -> Spec {
        spec(&NODES, &[("web", version, 2)])
    }

    fn apply(sample: &mut Sample, spec: &Spec, expected: ExpectedState) -> Applied {
        sample.command(Command::Apply { at: time(60_000), spec: Box::new(spec.clone()), expect: Some(expected) })
    }

    fn on(spec: Option<&Spec>) -> ExpectedState {
        ExpectedState { spec: spec.map(Spec::revision), basis: None }
    }

    #[test]
    fn a_stale_plan_is_rejected_with_the_intervening_applies() {
        let mut sample = Sample::with(&NODES, &web("a"));
        sample.apply(&web("b"));
        sample.apply(&spec(&NODES, &[("web", "b", 2), ("api", "a", 1)]));
        let before = sample.state.clone();
        match apply(&mut sample, &web("c"), on(Some(&web("a")))) {
            Applied::Outdated(Outdated::Spec(lines)) => {
                assert_eq!(lines.len(), 2, "{lines:?}");
                assert!(lines[0].starts_with(&format!("spec {} was applied ", web("b").revision().short())));
                assert!(lines[0].ends_with("(version 4): service web changed"), "{lines:?}");
                assert!(lines[1].ends_with("(version 5): service api changed"), "{lines:?}");
            }
            applied => panic!("{applied:?}"),
        }
        assert_eq!(sample.state, before);
        let now = spec(&NODES, &[("web", "b", 2), ("api", "a", 1)]);
        assert!(matches!(apply(&mut sample, &web("c"), on(Some(&now))), Applied::Done(_)));
    }

    #[test]
    fn a_precondition_can_expect_no_spec() {
        let mut sample = Sample::default();
        assert!(matches!(apply(&mut sample, &web("b"), on(Some(&web("a")))), Applied::Outdated(_)));
        assert!(matches!(apply(&mut sample, &web("a"), on(None)), Applied::Done(_)));
        assert!(
            matches!(apply(&mut sample, &web("b"), on(None)), Applied::Outdated(Outdated::Spec(lines)) if lines.len() == 1)
        );
    }

    #[test]
    fn the_applied_spec_is_never_outdated() {
        let mut sample = Sample::with(&NODES, &web("a"));
        assert!(matches!(apply(&mut sample, &web("a"), on(None)), Applied::Unchanged(_)));
    }

    #[test]
    fn a_change_of_the_basis_is_noticed_only_if_that_is_asked_for() {
        let mut sample = Sample::with(&NODES, &web("a"));
        let then = ExpectedState { basis: Some(sample.state.basis), ..on(Some(&web("a"))) };
        sample.done(Command::Note {
            at: time(3),
            notes: vec![(icefield_api::EventKind::Note, "operator".into(), "x".into())],
        });
        assert_eq!(sample.state.clone().outdated(time(9), &web("b"), Some(then)), None, "a note changes no plan");
        sample.done(Command::Node { at: time(4), node: name("n1"), action: NodeAction::Cordon });
        assert_eq!(apply(&mut sample, &web("b"), then), Applied::Outdated(Outdated::Basis));
        assert!(matches!(apply(&mut sample, &web("b"), on(Some(&web("a")))), Applied::Done(_)));
    }

    #[test]
    fn many_specs_are_counted() {
        let mut sample = Sample::with(&NODES, &web("a"));
        for number in 0..30 {
            sample.apply(&web(&number.to_string()));
        }
        match apply(&mut sample, &web("x"), on(Some(&web("a")))) {
            Applied::Outdated(Outdated::Spec(lines)) => {
                assert_eq!((lines.len(), lines[0].as_str()), (11, "20 specs before these"));
            }
            applied => panic!("{applied:?}"),
        }
    }

    #[test]
    fn says_how_long_ago() {
        assert_eq!(ago(time(5_000), time(9_000)), "0 s ago");
        assert_eq!(ago(time(100_000), time(1_000)), "99 s ago");
        assert_eq!(ago(time(600_000), time(0)), "10 min ago");
        assert_eq!(ago(time(100_000_000), time(0)), "27 h ago");
    }
}
