//! The failures of a run, and the hardware errors that precede them or are false alarms.

use std::collections::BTreeMap;

use super::{NODES, Reaction, Scenario};
use crate::rng::Rng;

/// The mean steps between two failures in the fleet: a day. That is far more often than in a real one.
const APART: u64 = 144;
/// The mean steps from the first error to the failure: six hours.
const LEAD: f64 = 36.0;
/// The steps until a machine is back: four hours.
const REPAIR: u64 = 24;

/// An event on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Incident {
    MemoryError,
    DiskError,
    Failure,
    Return,
}

/// The incidents of each step, with their machines.
pub(super) type Script = BTreeMap<u64, Vec<(usize, Incident)>>;

/// Draws the incidents. The failures depend only on the seed and on their number.
///
/// A false alarm looks exactly like a true one: an error in every other step, for an exponentially distributed time.
pub(super) fn draw(scenario: &Scenario, reaction: Reaction) -> Script {
    let Scenario { seed, failures, announced, false_alarms } = *scenario;
    let [mut places, mut errors, mut others] = ["failures", "errors", "others"].map(|purpose| Rng::new(seed, purpose));
    let warned = (f64::from(failures) * announced).round();
    let false_alarm = (warned * false_alarms / (1.0 - false_alarms)).round() as u32;
    let mut script = Script::new();
    for case in 0..failures + false_alarm {
        let node = places.below(NODES);
        let end = places.within(0..u64::from(failures) * APART);
        if case < failures {
            script.entry(end).or_default().push((node, Incident::Failure));
            script.entry(end + REPAIR).or_default().push((node, Incident::Return));
        }
        if case < warned as u32 || case >= failures {
            let error = if errors.chance(500) { Incident::MemoryError } else { Incident::DiskError };
            let lead = -LEAD * (errors.within(1..1_000_000) as f64 / 1e6).ln();
            let blamed = if reaction == Reaction::Blind { others.below(NODES) } else { node };
            for step in (end.saturating_sub(lead as u64)..end).filter(|_| errors.chance(500)) {
                script.entry(step).or_default().push((blamed, error));
            }
        }
    }
    script
}
