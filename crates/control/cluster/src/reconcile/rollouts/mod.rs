//! The rollouts of services: the next step of each.
//!
//! A rollout is a state machine. This module decides its next step from the state and the observations. The step is a command, which
//! [`State`] executes on every server.

mod blue_green;
mod failure;
mod rolling;
mod spread;
mod view;
mod waits;

use icefield_api::{RolloutAction, RolloutPhase};
use icefield_spec::ServiceName;
use view::RolloutView;

use super::dependencies::UnmetDependency;
use crate::Command;
use crate::reconcile::controllers::Pass;
use crate::state::RolloutStep;

pub(crate) use waits::waits_for;

/// The number of replicas after which a decision examines no more rollouts. Heartbeats are not processed during a decision.
const BATCH_SIZE: usize = 20_000;

/// Returns the next step of each rollout that can proceed. If they have too many replicas for one decision, they are visited round-robin.
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let wanted = pass.planner.desired_replicas();
    let next = &mut pass.memory.next_rollout;
    let Some(spec) = state.spec.as_deref() else { return Vec::new() };
    let first = next.take();
    let mut examined = 0;
    let mut commands = Vec::new();
    let is_later = |(name, _): &(&ServiceName, _)| first.as_ref() <= Some(name);
    let services = spec.services.iter().filter(is_later).chain(spec.services.iter().take_while(|one| !is_later(one)));
    for (name, service) in services {
        if examined >= BATCH_SIZE {
            *next = Some(name.clone());
            break;
        }
        let Some(record) = state.services.get(name) else { continue };
        let Some(view) = RolloutView::new(state, seen, wanted, name, service, record, now) else { continue };
        // The service is about to wake. Without a replica, its rollout would succeed untested.
        if state.is_asleep(name) {
            continue;
        }
        examined += view.own.len();
        let service = name.clone();
        let seen = state.version;
        commands.extend(match view.replicas_to_retry() {
            Some(index) => {
                Some(Command::RolloutAction { at: now, service, action: RolloutAction::ForceRestartReplica(index) })
            }
            None => view.step().map(|step| Command::Rollout { at: now, service, to: record.target, seen, step }),
        });
    }
    commands
}

impl RolloutView<'_> {
    fn step(&self) -> Option<RolloutStep> {
        let rollout = &self.record.rollout;
        if rollout.paused.is_some() {
            return None;
        }
        if self.record.is_blocked_by_dependencies()
            || rollout.is_in_progress() && rollout.phase == RolloutPhase::Waiting
        {
            return match self.unmet() {
                None => Some(RolloutStep::Begin),
                Some(UnmetDependency::Failed(reason)) => {
                    rollout.is_in_progress().then_some(RolloutStep::Fail { reason })
                }
                Some(UnmetDependency::Waits(_)) => None,
            };
        }
        if self.state.is_shrinking(self.name) {
            return None;
        }
        if self.is_complete() {
            return Some(RolloutStep::Finish);
        }
        if !rollout.is_in_progress() {
            return None;
        }
        if let Some(reason) = self.failure() {
            return Some(RolloutStep::Fail { reason });
        }
        if self.unaccepted_secret().is_some() {
            return None;
        }
        if let Some(indexes) = self.outgrown() {
            return Some(RolloutStep::Advance { indexes });
        }
        match self.is_blue_green() {
            true => self.blue_green(),
            false => self.rolling(),
        }
    }
}
