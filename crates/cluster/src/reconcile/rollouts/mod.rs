//! The rollouts of services: the next step of each.
//!
//! A rollout is a state machine. This module decides its next step from the state and the observations. The step is a
//! command, and [`State`] carries it out on every server.

mod blue_green;
mod failure;
mod readiness;
mod rolling;
mod spread;
mod view;
mod waits;

use icefield_api::{RolloutAction, RolloutPhase};
use icefield_spec::Timestamp;

use super::dependencies::UnmetDependency;
use super::desired_replicas::DesiredReplicas;
use crate::observe::Observations;
use crate::state::RolloutStep;
use crate::{Command, State};
use view::RolloutView;

pub(crate) use waits::waits_for;

/// Returns the next step of each rollout that can go on.
pub(super) fn due(state: &State, seen: &Observations, wanted: &DesiredReplicas, now: Timestamp) -> Vec<Command> {
    let Some(spec) = state.spec.as_deref() else { return Vec::new() };
    let due = spec.services.iter().filter_map(|(name, service)| {
        let record = state.services.get(name)?;
        let view = RolloutView::new(state, seen, wanted, name, service, record, now)?;
        if let Some(index) = view.to_try_again() {
            let action = RolloutAction::RestartReplica(index);
            return Some(Command::Steer { at: now, service: name.clone(), action });
        }
        let step = view.step()?;
        Some(Command::Rollout { at: now, service: name.clone(), to: record.target, seen: Some(state.version), step })
    });
    due.collect()
}

impl RolloutView<'_> {
    fn step(&self) -> Option<RolloutStep> {
        let rollout = &self.record.rollout;
        if rollout.paused.is_some() {
            return None;
        }
        if self.record.is_held_back() || rollout.is_under_way() && rollout.phase == RolloutPhase::Waiting {
            return match self.unmet() {
                None => Some(RolloutStep::Begin),
                Some(UnmetDependency::Failed(reason)) => rollout.is_under_way().then_some(RolloutStep::Fail { reason }),
                Some(UnmetDependency::Waits(_)) => None,
            };
        }
        if self.is_through() {
            return Some(RolloutStep::Finish);
        }
        if !rollout.is_under_way() {
            return None;
        }
        if let Some(reason) = self.failure() {
            return Some(RolloutStep::Fail { reason });
        }
        match self.is_blue_green() {
            true => self.blue_green(),
            false => self.rolling(),
        }
    }
}
