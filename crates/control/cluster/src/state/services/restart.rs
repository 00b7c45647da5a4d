//! Restarts: new processes for replicas that keep their revision, their node and their volumes.

use std::collections::BTreeSet;

use icefield_api::{RolloutPhase, RolloutState, StateVersion};
use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::NodeConfig;
use icefield_spec::{ReplicaIndex, Revision, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, PlacementEvent, RolloutEvent};
use crate::state::{Effect, NotFound, Rejection, RestartRejection, RolloutSubject, ServiceRecord, State};

/// A restart of all replicas of a service. It proceeds like a rollout, and is kept in the record of the last rollout,
/// which is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The end time of the last rollout before this restart.
    pub ended: Option<Timestamp>,
}

/// The replicas of a service whose containers run without their program, so that one-off commands can use their volumes and network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    /// The replica; `None` for all.
    pub(super) index: Option<ReplicaIndex>,
    /// A new release is not held, so it recovers from a client that has never released its hold.
    pub(super) revision: Revision,
}

impl State {
    pub(super) fn set_hold(&mut self, service: &ServiceName, hold: Option<Hold>) -> Effect {
        let Some(record) = self.services.get_mut(service).filter(|record| record.hold != hold) else {
            return Effect::Nothing;
        };
        record.hold = hold;
        let placed = self.placed.placement().service(service.as_str());
        let nodes: BTreeSet<_> = placed.map(|(_, assignment)| assignment.node.clone()).collect();
        self.refresh_node_configs(&nodes);
        Effect::Basis
    }

    /// Returns the restart ID that the agent sees for `replica`; 0 if it was never restarted.
    pub(crate) fn restart_of(&self, replica: &ReplicaId) -> u64 {
        let restart = self.services.get(&replica.service).and_then(|record| record.restarts.get(&replica.index));
        restart.map_or(0, |version| version.get())
    }

    /// Adds the replicas' restart IDs and holds to a node config.
    pub(in crate::state) fn fill_restarts(&self, plan: &mut NodeConfig) {
        for (id, replica) in &mut plan.replicas {
            replica.restart = self.restart_of(id);
            let hold = self.services.get(&id.service).and_then(|record| record.hold);
            replica.held = hold.is_some_and(|hold| {
                hold.revision == replica.revision && hold.index.is_none_or(|index| index == id.index)
            });
        }
    }

    /// Updates the restart ID of a replica that is about to be assigned `to`. It gets a new process, so a pending restart counts as done.
    pub(in crate::state) fn update_restart(&mut self, version: StateVersion, replica: &ReplicaId, to: &Assignment) {
        // The ID stays if the old process may be wanted again: when an evacuation is reverted, or a store is rolled back (see
        // `restart_seed`).
        let is_move =
            self.placed.get(replica).is_some_and(|before| before.revision == to.revision && before.node != to.node);
        let is_kept = is_move || self.store(&replica.service).is_some();
        let Some(record) = self.services.get_mut(&replica.service) else { return };
        let was_queued = record.queued_restarts.remove(&replica.index);
        let was_due = record.rollout.restart.is_some() && record.rollout.advanced.insert(replica.index);
        if is_move && (was_queued || was_due) {
            // A reverted evacuation must not bring back the process that was to be restarted.
            record.restarts.insert(replica.index, version);
        } else if !is_kept {
            record.restarts.remove(&replica.index);
        }
    }

    pub(in crate::state) fn forget_queued_restart(&mut self, replica: &ReplicaId) {
        if let Some(record) = self.services.get_mut(&replica.service) {
            record.queued_restarts.remove(&replica.index);
        }
    }

    /// Starts a restart of all replicas of a service.
    pub(in crate::state) fn restart(&mut self, at: Timestamp, service: &ServiceName) -> Result<Effect, Rejection> {
        let placed = self.placed.placement().service(service.as_str()).count();
        self.check_restart(service)?;
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(service));
        if declared.is_some_and(|declared| !declared.daemon && declared.replicas == 0) {
            return Err(RestartRejection::NoReplicas { service: service.clone() }.into());
        }
        if placed == 0 {
            return Err(RestartRejection::NonePlaced { service: service.clone() }.into());
        }
        let record = self.services.get_mut(service).ok_or_else(|| NotFound::Service(service.clone()))?;
        check_rollout(service, record)?;
        record.rollout.begin_restart(at);
        let event = RolloutEvent::RestartStarted { replicas: placed as u64 };
        self.log(at, EventDetails::Rollout { subject: RolloutSubject::Service(service.clone()), event });
        Ok(Effect::Basis)
    }

    /// Requests the restart of one replica, even during a rollout. Unless it is forced, the leader decides when it happens.
    pub(in crate::state) fn restart_replica(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replica: ReplicaId,
        force: bool,
    ) -> Result<Effect, Rejection> {
        self.check_restart(&replica.service)?;
        let Some(record) = self.services.get_mut(&replica.service).filter(|_| self.placed.get(&replica).is_some())
        else {
            return Err(RestartRejection::NotPlaced { replica }.into());
        };
        record.queued_restarts.insert(replica.index);
        Ok(if force { self.restart_replicas(version, at, vec![replica]) } else { Effect::Basis })
    }

    pub(in crate::state) fn restart_replicas(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replicas: Vec<ReplicaId>,
    ) -> Effect {
        let mut events = EventBatch::new(at);
        for replica in replicas {
            let Some(node) = self.placed.get(&replica).map(|assignment| assignment.node.clone()) else { continue };
            let record = self.services.get(&replica.service);
            let event = match record.is_some_and(|record| record.queued_restarts.contains(&replica.index)) {
                true => PlacementEvent::Restarted { node },
                false => PlacementEvent::Reloaded { node },
            };
            self.request_restarts(version, at, &replica.service, &[replica.index]);
            events.add(EventDetails::Placement { replica, event });
        }
        self.log_all(events);
        Effect::Basis
    }

    /// Asks the agents of these replicas to replace their processes; `version` becomes the number of the restart.
    pub(in crate::state) fn request_restarts(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        service: &ServiceName,
        indexes: &[ReplicaIndex],
    ) {
        let mut nodes = BTreeSet::new();
        for index in indexes {
            let replica = ReplicaId::new(service.clone(), *index);
            let Some(assignment) = self.placed.get(&replica) else { continue };
            nodes.insert(assignment.node.clone());
            self.placed.touch_decision(&replica, at);
            if let Some(record) = self.services.get_mut(service) {
                record.restarts.insert(*index, version);
                record.queued_restarts.remove(index);
            }
        }
        self.refresh_node_configs(&nodes);
    }

    /// Rejects a restart of a service that is no longer declared.
    fn check_restart(&self, service: &ServiceName) -> Result<(), RestartRejection> {
        if !self.spec.as_ref().is_some_and(|spec| spec.services.contains_key(service)) {
            return Err(RestartRejection::Undeclared { service: service.clone() });
        }
        Ok(())
    }
}

/// Rejects a restart while the last rollout is unfinished.
fn check_rollout(service: &ServiceName, record: &ServiceRecord) -> Result<(), RestartRejection> {
    let rollout = &record.rollout;
    let service = service.clone();
    Err(match rollout.state {
        RolloutState::Done | RolloutState::RolledBack => return Ok(()),
        _ if rollout.restart.is_some() => RestartRejection::InProgress { service },
        RolloutState::Failed | RolloutState::Superseded => RestartRejection::RolloutFailed { service },
        _ if rollout.paused.is_some() => RestartRejection::RolloutPaused { service },
        _ if rollout.phase == RolloutPhase::Held => RestartRejection::RolloutHeld { service },
        _ => RestartRejection::RollingOut { service },
    })
}

#[cfg(test)]
mod tests {
    use icefield_api::RolloutAction;

    use super::*;
    use crate::state::sample::{Sample, name, rejection_message, replica, revision, spec, time};
    use crate::state::{Command, RolloutStep};

    fn settled() -> Sample {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        sample.step("a", RolloutStep::Finish);
        sample
    }

    fn apply_rollout_action(action: RolloutAction) -> Command {
        Command::RolloutAction { at: time(90), service: name("web"), action }
    }

    fn planned(sample: &Sample, node: &str, text: &str) -> u64 {
        let generation = sample.state.node_config(&name(node)).unwrap();
        assert_eq!(generation.hash, generation.config.hash());
        generation.config.replicas[&replica(text)].restart
    }

    #[test]
    fn a_forced_restart_of_one_replica_is_immediate_and_affects_no_other_node() {
        let mut sample = settled();
        let before = (sample.generation("n1"), sample.generation("n2"));
        sample.done(apply_rollout_action(RolloutAction::ForceRestartReplica(ReplicaIndex::new(1))));
        assert_eq!((sample.generation("n1"), sample.generation("n2")), (before.0, before.1 + 1));
        assert_eq!(planned(&sample, "n1", "web/0"), 0);
        assert_eq!(planned(&sample, "n2", "web/1"), sample.state.version.get());
        assert_eq!(sample.last_message(), "restarted on n2: requested by a user");
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Done);
        let first = planned(&sample, "n2", "web/1");
        sample.done(apply_rollout_action(RolloutAction::ForceRestartReplica(ReplicaIndex::new(1))));
        assert!(planned(&sample, "n2", "web/1") > first, "once more");
        sample.remove("web/1");
        sample.place("web/1", "n1");
        assert_eq!(planned(&sample, "n1", "web/1"), 0, "its process is a new one there");
        let refused = sample.command(apply_rollout_action(RolloutAction::ForceRestartReplica(ReplicaIndex::new(7))));
        assert_eq!(rejection_message(refused), "web/7 is not placed, so there is nothing to restart");
    }

    #[test]
    fn a_restart_is_no_rollout_to_history_and_leaves_what_was_rolled_back_so() {
        let mut sample = settled();
        sample.apply(&spec(&["n1", "n2"], &[("web", "b", 2)]));
        sample.step("b", RolloutStep::Fail { reason: "web/0 crashed".into() });
        sample.step("a", RolloutStep::Finish);
        let before = sample.state.services["web"].rollout.clone();
        sample.done(apply_rollout_action(RolloutAction::Restart));
        let record = &sample.state.services["web"];
        assert_eq!(record.rollout.entry(None), before.entry(None));
        sample.step("a", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] });
        assert!(planned(&sample, "n1", "web/0") > 0 && planned(&sample, "n2", "web/1") == 0);
        let again = sample.command(apply_rollout_action(RolloutAction::Restart));
        assert!(rejection_message(again).contains("already restarting"));
        sample.step("a", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(1)] });
        sample.step("a", RolloutStep::Finish);
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.state, record.target), (RolloutState::RolledBack, revision("a")));
        assert_eq!(record.rollout.message, "web/0 crashed");
        assert_eq!(record.past.len(), 1);
        assert_eq!(sample.last_message(), "restarted: 2 replicas");
    }

    #[test]
    fn another_revision_takes_the_place_of_a_restart() {
        let mut sample = settled();
        sample.done(apply_rollout_action(RolloutAction::Restart));
        sample.apply(&spec(&["n1", "n2"], &[("web", "b", 2)]));
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.restart, record.rollout.to), (None, revision("b")));
        assert_eq!(record.past.back().unwrap().state, RolloutState::Done);
        let refused = sample.command(apply_rollout_action(RolloutAction::Restart));
        assert!(rejection_message(refused).contains("in progress"));
    }
}
