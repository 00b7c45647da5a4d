use std::sync::Arc;

use icefield_plan::Incarnation;
use icefield_plan::{NodeConfig, PlannedReplica, ReplicaId};
use icefield_spec::{Health, Name, Unit};

use super::replica::{Phase, Replica};
use super::{CheckKind, NodeState, Timings};
use crate::Moment;

/// A step that the agent must execute.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum Action {
    /// Start a process; [`super::Event::Started`] or `NotStarted` must follow.
    Start { id: ReplicaId, incarnation: Incarnation },
    /// Stop a process gracefully, or cancel a start in progress. [`super::Event::Exited`], `Started` or `NotStarted` must eventually follow.
    Stop { id: ReplicaId },
    /// Kill a process.
    Kill { id: ReplicaId },
    /// Run a check; [`super::Event::Checked`] must follow, if the process does not exit first. A replica only becomes healthy if the
    /// port `routed` is open too.
    Probe { id: ReplicaId, kind: CheckKind, health: Health, routed: Option<Name> },
    /// Clean up a replica that is no longer assigned to this node.
    Remove { id: ReplicaId },
}

/// The target state of the whole node.
#[derive(Debug, Clone, Copy)]
pub enum NodeTarget<'a> {
    /// No node config is known: existing replicas keep running, and nothing is started.
    Unknown,
    /// Run the replicas of this node config.
    Plan(&'a NodeConfig),
    /// No process runs. The replicas' files stay.
    Stopped,
}

/// The target state of one replica.
#[derive(Clone, Copy)]
enum ReplicaTarget<'a> {
    Unknown,
    /// The replica runs as planned.
    Run(&'a NodeConfig, &'a PlannedReplica, &'a Unit),
    Stopped,
    /// The replica is assigned to this node, but must stay stopped, for example during a volume transfer.
    Held,
    Gone,
}

impl<'a> NodeTarget<'a> {
    fn target(self, id: &ReplicaId) -> ReplicaTarget<'a> {
        match self {
            Self::Unknown => ReplicaTarget::Unknown,
            Self::Stopped => ReplicaTarget::Stopped,
            Self::Plan(node_config) => match (node_config.replicas.get(id), node_config.unit(id)) {
                (Some(replica), Some(planned)) => ReplicaTarget::Run(node_config, replica, &planned.unit),
                _ => ReplicaTarget::Gone,
            },
        }
    }
}

/// Returns the actions to execute now, and the time to call this again if nothing happens before.
///
/// It records its decisions in `state`, so it does not return the same action twice.
pub fn decide(desired: NodeTarget<'_>, state: &mut NodeState, now: Moment) -> (Vec<Action>, Option<Moment>) {
    // A new replica gets its record first, so that one loop handles those that come, stay and go.
    if let NodeTarget::Plan(node_config) = desired {
        for id in node_config.replicas.keys().filter(|id| node_config.unit(id).is_some()) {
            if !state.replicas.contains_key(id) {
                state.replicas.insert(id.clone(), Replica::new(now));
            }
        }
    }
    let mut actions = Vec::new();
    let mut next: Option<Moment> = None;
    for (id, replica) in &mut state.replicas {
        let waits = state.waiting.contains_key(id);
        let is_held = state.held.contains_key(id);
        let running = replica.unit.clone().filter(|_| matches!(replica.phase, Phase::Up { .. }));
        let target = match (desired.target(id), &running) {
            (ReplicaTarget::Run(..), _) if is_held => ReplicaTarget::Held,
            // A process that waits for its successor would fail that one's checks.
            (ReplicaTarget::Run(node_config, planned, _), Some(unit)) if !replica.has_revision(planned.revision) => {
                ReplicaTarget::Run(node_config, planned, unit)
            }
            (target, _) => target,
        };
        let action = step(id, replica, target, waits, &state.timings, state.fence, now);
        // The unit is remembered, because a later config may lack it while its process still has to be checked and stopped.
        if let ReplicaTarget::Run(node_config, planned, _) = target
            && replica.has_revision(planned.revision)
        {
            replica.unit = node_config.unit(id).map(|planned| Arc::clone(&planned.unit));
        }
        if !matches!(action, Some(Action::Remove { .. })) {
            let unit = if let ReplicaTarget::Run(_, _, unit) = target { Some(unit) } else { None };
            // A held container runs without its program, so it has no checks that could fall due.
            let checked = unit.filter(|_| !matches!(target, ReplicaTarget::Run(_, planned, _) if planned.held));
            // No timer is needed: the agent is woken when the lease is renewed.
            let is_fenced = unit.is_some_and(Unit::is_singleton) && state.fence <= now;
            let is_blocked = replica.is_down() && (waits || is_held || is_fenced);
            let due = if is_blocked { None } else { due(replica, checked, desired, &state.timings) };
            next = [next, due, replica.recover(now)].into_iter().flatten().min();
        }
        actions.extend(action);
    }
    for action in &actions {
        if let Action::Remove { id } = action {
            state.replicas.remove(id);
            state.set_message(id, None);
        }
    }
    (actions, next)
}

/// Returns the next action that brings one replica closer to its target.
fn step(
    id: &ReplicaId,
    replica: &mut Replica,
    target: ReplicaTarget<'_>,
    waits: bool,
    timings: &Timings,
    fence: Moment,
    now: Moment,
) -> Option<Action> {
    let has_begun = replica.has_begun();
    // True if the replica's last process is not the one that the target asks for.
    let other = match &target {
        // A job that has begun never runs again, even if its node's address changes.
        ReplicaTarget::Run(_, _, unit) if unit.once && has_begun => false,
        // The old process keeps running as long as its successor cannot be started, unless it listens in the wrong place.
        ReplicaTarget::Run(node_config, desired, _) if waits && !replica.is_down() => {
            replica.incarnation.as_ref().is_some_and(|own| has_lost_endpoint(own, node_config, desired))
        }
        ReplicaTarget::Run(node_config, desired, _) => {
            replica.incarnation.as_ref().is_none_or(|own| !own.matches_desired(node_config, desired))
        }
        // An agent that has lost its config must not take that for an empty one.
        ReplicaTarget::Unknown => false,
        ReplicaTarget::Stopped | ReplicaTarget::Held | ReplicaTarget::Gone => true,
    };
    if let ReplicaTarget::Run(_, _, unit) = target
        && !other
    {
        replica.apply_restart_policy(unit);
    }
    // The first arm that matches wins. A start or stop in progress ends before anything else begins, so a replica never has two processes.
    match (&mut replica.phase, target) {
        (Phase::Starting { retry_cancel_at }, _) => {
            // A cancelled start stays cancelled, whatever the node config says now. Only `Started` or `NotStarted` shows whether the
            // cancellation was too late.
            let due = retry_cancel_at.map_or(other, |retry_cancel_at| retry_cancel_at <= now);
            if !due {
                return None;
            }
            *retry_cancel_at = Some(now + timings.kill_retry_interval);
            Some(Action::Stop { id: id.clone() })
        }
        (Phase::Stopping { kill_at, .. }, _) => {
            if *kill_at > now {
                return None;
            }
            // The kill is repeated until the exit is reported, in case it was lost with its shim.
            *kill_at = now + timings.kill_retry_interval;
            Some(Action::Kill { id: id.clone() })
        }
        (Phase::Up { .. }, target) if other => {
            // An agent that shuts down stops its replicas immediately, without draining them.
            if !matches!(target, ReplicaTarget::Stopped) && !replica.begin_drain(now) {
                return None;
            }
            replica.stop(false, timings, now);
            Some(Action::Stop { id: id.clone() })
        }
        (Phase::Up { .. }, ReplicaTarget::Run(_, desired, _)) if desired.held => None,
        (Phase::Up { checks, .. }, _) if checks.liveness.has_failed() => {
            replica.stop(true, timings, now);
            Some(Action::Stop { id: id.clone() })
        }
        (Phase::Up { checks, .. }, ReplicaTarget::Run(_, _, unit)) => {
            let due = checks.advance(unit, timings, now);
            // The config may have returned to this process while it was draining.
            replica.cancel_drain();
            let (kind, health) = due?;
            let routed = unit.route_check.as_ref().filter(|routed| kind == CheckKind::Readiness && *routed != health);
            let routed = routed.and_then(|check| check.probe.port()).cloned();
            Some(Action::Probe { id: id.clone(), kind, health: health.clone(), routed })
        }
        // If nobody has seen how the job ended, it counts as failed. Only the leader may start another attempt.
        (Phase::Down { .. }, ReplicaTarget::Run(node_config, desired, unit)) if unit.once && has_begun => {
            replica.fail_unknown_job(Incarnation::of(node_config, desired));
            None
        }
        (Phase::Down { .. }, ReplicaTarget::Run(node_config, desired, _)) if waits => {
            replica.waiting_for = Some(Incarnation::of(node_config, desired));
            None
        }
        (Phase::Down { due, .. }, ReplicaTarget::Run(node_config, desired, unit)) => {
            // A changed replica skips the backoff, because the change may be the fix. A singleton needs a lease: without one, another
            // node may run it already.
            if (!other && due.is_none_or(|due| due > now)) || (unit.is_singleton() && fence <= now) {
                return None;
            }
            let incarnation = Incarnation::of(node_config, desired);
            replica.start(incarnation.clone(), unit);
            Some(Action::Start { id: id.clone(), incarnation })
        }
        // Files are removed only after the exit, since the process may use them until then.
        (Phase::Down { .. }, ReplicaTarget::Gone) => Some(Action::Remove { id: id.clone() }),
        (Phase::Up { .. } | Phase::Down { .. }, _) => None,
    }
}

/// Returns true if a process must not be reported as healthy any more: the servers would list it with ports or an address that it does
/// not have, or another replica needs one of its ports.
pub fn has_lost_endpoint(own: &Incarnation, node_config: &NodeConfig, desired: &PlannedReplica) -> bool {
    if own.revision == desired.revision {
        return own.ports != desired.ports || own.ip != desired.ip || own.address != node_config.address;
    }
    own.ports.values().any(|port| {
        let has_port = |replica: &PlannedReplica| replica.ports.values().any(|planned| planned == port);
        !has_port(desired) && node_config.replicas.values().any(has_port)
    })
}

/// Returns when a replica needs the next step if no event comes before.
fn due(replica: &Replica, unit: Option<&Unit>, desired: NodeTarget<'_>, timings: &Timings) -> Option<Moment> {
    match &replica.phase {
        Phase::Starting { retry_cancel_at } => *retry_cancel_at,
        Phase::Stopping { kill_at, .. } => Some(*kill_at),
        Phase::Up { .. } if replica.drained_at().is_some() => replica.drained_at(),
        Phase::Up { checks, .. } => checks.due(unit?, timings),
        Phase::Down { .. } if replica.is_done() => None,
        Phase::Down { due, .. } if matches!(desired, NodeTarget::Plan(_)) => *due,
        Phase::Down { .. } => None,
    }
}
