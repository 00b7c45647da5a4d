//! A base rolls back to the last system on which all nodes became ready, and all nodes end up on it.

use std::collections::BTreeMap;

use icefield_api::RolloutState;
use icefield_cluster::State;
use icefield_spec::{Name, Revision, Timestamp};

use crate::system::SystemView;

pub(crate) const NAME: &str = "a base rolls back to its last good system";

/// For each base, the end of its last finished rollout that was checked.
#[derive(Debug, Default)]
pub(crate) struct BaseRollbacks {
    ended: BTreeMap<Name, Timestamp>,
}

impl BaseRollbacks {
    /// Checks a newer state, and the state of the nodes' systems.
    pub(crate) fn check(&mut self, state: &State, systems: &[(Name, SystemView, u64)]) -> Result<(), String> {
        for (name, record) in &state.bases {
            let rollout = &record.rollout;
            let done = record.past.iter().rev().find(|entry| entry.state == RolloutState::Done);
            let goes_back = matches!(rollout.state, RolloutState::RollingBack | RolloutState::RolledBack);
            if goes_back && done.is_some_and(|done| done.to != Revision::of(&record.target)) {
                let target = record.target.short();
                return Err(format!("base {name} rolls back to {target}, but its last completed rollout was {done:?}"));
            }
            let Some(ended) = rollout.ended else { continue };
            if !rollout.is_over() {
                continue;
            }
            if self.ended.insert(name.clone(), ended) == Some(ended) {
                continue;
            }
            for (node, view, _) in systems {
                // A node that was lost at the end is not waited for. It gets the system once it is back.
                let requested_at = record.nodes.get(node).filter(|requested_at| requested_at.requested_at <= ended);
                let Some(requested_at) = requested_at else {
                    continue;
                };
                if state.nodes.get(node).is_none_or(|node| node.lost) {
                    continue;
                }
                let is_there = requested_at.progress.is_ready_long_enough() && requested_at.system == record.target;
                let runs_it = view.running == record.target || view.requested_at != requested_at.requested_at;
                if !is_there || !runs_it {
                    let target = record.target.short();
                    let running = view.running.short();
                    return Err(format!("base {name} reached {target}, but {node} runs {running}"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::RolloutEntry;

    use super::*;
    use crate::declare::system;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_a_wrong_rollback_target_and_a_skipped_node() {
        let mut fleet = Fleet::of(1);
        fleet.ask(&[0]);
        fleet.prove(0);
        let view =
            |fleet: &Fleet, version| (fleet.node(0), SystemView { running: system(version), ..fleet.changing(0) }, 0);
        let record = fleet.state.bases.get_mut(&Name::new("std").unwrap()).unwrap();
        record.rollout.state = RolloutState::RolledBack;
        record.rollout.ended = Some(Timestamp::from_millis(1));
        let to = Revision::of(&record.target);
        let state = RolloutState::Done;
        record.past.push_back(RolloutEntry {
            from: None,
            to,
            state,
            message: String::new(),
            started: Timestamp::EPOCH,
            ended: Some(Timestamp::EPOCH),
        });
        let check = |fleet: &Fleet, version| BaseRollbacks::default().check(&fleet.state, &[view(fleet, version)]);
        assert_eq!(check(&fleet, "v0"), Ok(()));
        assert!(check(&fleet, "v1").unwrap_err().contains("n1 runs"));
        fleet.state.bases.get_mut(&Name::new("std").unwrap()).unwrap().past[0].to = Revision::of("another");
        assert!(check(&fleet, "v0").unwrap_err().contains("its last completed rollout"));
    }
}
