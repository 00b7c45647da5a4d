//! Canaries come first: no other node gets a new system before the declared number of canaries are ready on it.

use std::collections::BTreeMap;

use icefield_api::{RolloutPhase, RolloutState};
use icefield_cluster::State;
use icefield_cluster::state::BaseRecord;
use icefield_spec::{Base, Name, Share, Strategy, Timestamp};

pub(crate) const NAME: &str = "canaries first";

/// For each base, the start of the rollout that was last seen in its canary phase.
#[derive(Debug, Default)]
pub(crate) struct Canaries {
    trials: BTreeMap<Name, Timestamp>,
}

impl Canaries {
    /// Checks a newer state.
    pub(crate) fn check(&mut self, state: &State) -> Result<(), String> {
        let Some(spec) = &state.spec else { return Ok(()) };
        for (name, record) in &state.bases {
            let Some(share) = spec.bases.get(name).and_then(share) else { continue };
            let rollout = &record.rollout;
            if rollout.state != RolloutState::Progressing {
                self.trials.remove(name);
                continue;
            }
            let requested_at = requested_at(record);
            let proven = proven(record);
            if matches!(rollout.phase, RolloutPhase::Trial | RolloutPhase::Held) {
                self.trials.insert(name.clone(), rollout.started);
                if requested_at > share {
                    return Err(format!(
                        "base {name} allows {share} canaries, but {requested_at} nodes were told to switch"
                    ));
                }
            } else if self.trials.remove(name) == Some(rollout.started) && proven < share {
                return Err(format!("base {name} continued with only {proven} of {share} canaries ready"));
            }
        }
        Ok(())
    }
}

/// Returns the number of canaries. In the simulation this is always a fixed number that is not larger than the number
/// of nodes.
fn share(base: &Base) -> Option<usize> {
    match base.update().kind {
        Strategy::Canary { share: Share::Count(count), .. } => Some(count as usize),
        _ => None,
    }
}

/// Returns the number of nodes that were told to run the system in this rollout.
fn requested_at(record: &BaseRecord) -> usize {
    let of_it = record.nodes.values().filter(|requested_at| requested_at.system == record.target);
    of_it.filter(|requested_at| requested_at.requested_at >= record.rollout.started).count()
}

/// Returns the number of nodes that are ready on the system, including those switched by an earlier rollout.
fn proven(record: &BaseRecord) -> usize {
    record
        .nodes
        .values()
        .filter(|requested_at| requested_at.system == record.target && requested_at.progress.is_ready_long_enough())
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_an_extra_canary_and_an_unready_one() {
        let mut fleet = Fleet::of(5);
        let mut canaries = Canaries::default();
        assert_eq!(canaries.check(&fleet.state), Ok(()));
        fleet.ask(&[0]);
        assert_eq!(canaries.check(&fleet.state), Ok(()));
        let mut two = Fleet { state: fleet.state.clone() };
        two.ask(&[4]);
        assert!(canaries.check(&two.state).unwrap_err().contains("2 nodes were told to switch"));
        let std = Name::new("std").unwrap();
        fleet.state.bases.get_mut(&std).unwrap().rollout.phase = RolloutPhase::Rolling;
        assert!(canaries.check(&fleet.state).unwrap_err().contains("0 of 1 canaries ready"));
        assert_eq!(canaries.check(&fleet.state), Ok(()), "it is told once");
    }
}
