//! The autoscaler's decisions. They do no I/O and read no clock.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::NodeState;
use icefield_spec::{Millis, Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::capacity::is_usable;

/// The timeout for a start or stop command, for a machine to join, and for a drain.
pub(super) const TIMEOUT: Millis = Millis::new(15 * 60_000);
const MAX_CONCURRENT_STARTS: usize = 16;
/// Limits the drain simulations that one cycle requests from the leader.
const MAX_DRAIN_CANDIDATES: usize = 8;

/// The operations in flight. Each is saved before it begins, so that the next process can finish it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Pending {
    /// The machines that have not joined yet.
    pub(super) starts: BTreeMap<Name, Start>,
    /// Only this drain is ours; machines that users drain are never stopped.
    pub(super) drain: Option<Drain>,
    /// The machines to stop, with the time of the next attempt. Their names are not reused meanwhile.
    pub(super) stops: BTreeMap<Name, Timestamp>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) since: Timestamp,
    /// True once the start command has succeeded.
    pub(super) launched: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Drain {
    pub(super) node: Name,
    pub(super) since: Timestamp,
}

/// One of the user's two commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    Start,
    Stop,
}

/// A node of the pool, which may have no machine.
#[derive(Debug)]
pub(super) struct PoolNode {
    pub(super) state: NodeState,
    pub(super) joined: bool,
    pub(super) replicas: u32,
    pub(super) at_risk: bool,
    pub(super) has_volumes: bool,
}

/// A snapshot of the pool's state.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) now: Timestamp,
    /// The pool's nodes, in the cluster's order.
    pub(super) nodes: Vec<(Name, PoolNode)>,
    /// The desired number of machines for the load.
    pub(super) desired_size: usize,
    /// True if nothing runs on the node of the pending drain any more.
    pub(super) drained: bool,
    /// The hook commands that are running.
    pub(super) hooks: BTreeSet<(Hook, Name)>,
}

impl Observation {
    pub(super) fn node(&self, name: &Name) -> Option<&PoolNode> {
        self.nodes.iter().find(|(own, _)| own == name).map(|(_, node)| node)
    }

    pub(super) fn usable(&self) -> usize {
        self.nodes.iter().filter(|(_, node)| is_usable(node.state)).count()
    }
}

/// The cooldown deadlines for scaling up and down.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cooldowns {
    pub(super) scale_up: Timestamp,
    pub(super) scale_down: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScaleAction {
    Start(Vec<Name>),
    /// Drain the first of these whose replicas can move without downtime.
    DrainOneOf(Vec<Name>),
    CancelDrain(Name),
    /// Remove a drained or timed-out machine from the cluster, so that nothing can be scheduled on it while it stops.
    Remove(Name),
    Stop(Name),
    CancelStop(Name),
}

/// Returns the next action, if any. Machines that have joined must no longer be in `pending`.
pub(super) fn decide(pool: &Observation, pending: &Pending, cooldowns: Cooldowns) -> Option<ScaleAction> {
    if let Some((name, _)) = pending.starts.iter().find(|(_, start)| pool.now > start.since + TIMEOUT) {
        return Some(ScaleAction::Remove(name.clone()));
    }

    let launched = |name: &Name| {
        pending
            .starts
            .get(name)
            .is_some_and(|start| start.launched || pool.hooks.contains(&(Hook::Start, name.clone())))
    };
    let missing =
        pool.desired_size.saturating_sub(pool.usable() + pending.starts.keys().filter(|name| launched(name)).count());
    if let Some(drain) = &pending.drain {
        return continue_drain(pool, drain, missing > 0);
    }

    if missing > 0 && pool.now >= cooldowns.scale_up {
        let mut free: Vec<Name> = pool
            .nodes
            .iter()
            .filter(|(name, node)| node.state == NodeState::Joining && !node.joined && !launched(name))
            .filter(|(name, _)| !pending.stops.contains_key(name))
            .map(|(name, _)| name.clone())
            .collect();
        // An interrupted start may have created its machine, so it is repeated before another one is paid for.
        free.sort_by_key(|name| !pending.starts.contains_key(name));
        free.truncate(missing.min(MAX_CONCURRENT_STARTS));
        if !free.is_empty() {
            return Some(ScaleAction::Start(free));
        }
    }

    // Stops come after starts, so that failing ones cannot starve a scale-up.
    for (name, retry_at) in &pending.stops {
        // A start command that is still running could create resources after the stop.
        if pool.hooks.iter().any(|(_, node)| node == name) {
            continue;
        }
        // A user has joined a machine under this name, or kept the old one from being removed.
        if pool.node(name).is_some_and(|node| node.joined) {
            return Some(ScaleAction::CancelStop(name.clone()));
        }
        if pool.now >= *retry_at {
            return Some(ScaleAction::Stop(name.clone()));
        }
    }

    if pool.desired_size < pool.usable() && pool.now >= cooldowns.scale_down {
        // Reversed, so that ties go to the highest number.
        let mut candidates: Vec<_> =
            pool.nodes.iter().rev().filter(|(_, node)| node.state == NodeState::Ready && !node.has_volumes).collect();
        candidates.sort_by_key(|(_, node)| (!node.at_risk, node.replicas));
        return Some(ScaleAction::DrainOneOf(
            candidates.into_iter().take(MAX_DRAIN_CANDIDATES).map(|(name, _)| name.clone()).collect(),
        ));
    }
    None
}

fn continue_drain(pool: &Observation, drain: &Drain, needed: bool) -> Option<ScaleAction> {
    // The record may be days old. If a user has put the node back to work since, it is no longer ours to stop.
    let removable =
        !needed && pool.node(&drain.node).is_some_and(|node| node.state == NodeState::Draining && !node.has_volumes);
    if removable && pool.drained {
        Some(ScaleAction::Remove(drain.node.clone()))
    } else if !removable || pool.now > drain.since + TIMEOUT {
        Some(ScaleAction::CancelDrain(drain.node.clone()))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use NodeState::{Draining, Joining, Lost, Ready, Suspect};
    use ScaleAction::{CancelDrain, CancelStop, DrainOneOf, Remove, Stop};

    use super::*;

    const NOW: Timestamp = Timestamp::EPOCH;
    const LATER: Timestamp = Timestamp::from_millis(3_600_000);
    const NO_COOLDOWN: Cooldowns = Cooldowns { scale_up: NOW, scale_down: NOW };

    fn web(number: usize) -> Name {
        format!("web-{number}").parse().unwrap()
    }

    fn pool(states: &[NodeState], desired_size: usize) -> Observation {
        let node = |(number, &state)| {
            (web(number), PoolNode { state, joined: state != Joining, replicas: 0, at_risk: false, has_volumes: false })
        };
        Observation {
            now: NOW,
            nodes: (1..).zip(states).map(node).collect(),
            desired_size,
            drained: false,
            hooks: BTreeSet::new(),
        }
    }

    fn while_draining(pool: &Observation) -> Option<ScaleAction> {
        let drain = Some(Drain { node: web(2), since: NOW });
        decide(pool, &Pending { drain, ..Pending::default() }, NO_COOLDOWN)
    }

    #[test]
    fn lost_and_manually_drained_machines_are_replaced_but_suspect_ones_are_not() {
        let pool = pool(&[Suspect, Lost, Draining, Joining, Joining, Joining], 3);
        assert_eq!(decide(&pool, &Pending::default(), NO_COOLDOWN), Some(ScaleAction::Start(vec![web(4), web(5)])));
        assert_eq!(decide(&pool, &Pending::default(), Cooldowns { scale_up: LATER, ..NO_COOLDOWN }), None);
    }

    #[test]
    fn a_start_is_repeated_if_interrupted_and_abandoned_after_the_timeout() {
        let mut pool = pool(&[Joining, Joining], 1);
        let pending =
            |launched| Pending { starts: [(web(2), Start { since: NOW, launched })].into(), ..Pending::default() };
        assert_eq!(decide(&pool, &pending(true), NO_COOLDOWN), None);
        assert_eq!(decide(&pool, &pending(false), NO_COOLDOWN), Some(ScaleAction::Start(vec![web(2)])));
        pool.now = LATER;
        assert_eq!(decide(&pool, &pending(true), NO_COOLDOWN), Some(Remove(web(2))));
    }

    #[test]
    fn scale_down_prefers_risky_then_empty_machines_and_spares_data() {
        let mut pool = pool(&[Ready; 5], 1);
        pool.nodes[0].1.at_risk = true;
        pool.nodes[3].1.replicas = 2;
        pool.nodes[4].1.has_volumes = true;
        assert_eq!(decide(&pool, &Pending::default(), NO_COOLDOWN), Some(DrainOneOf([1, 3, 2, 4].map(web).into())));
        assert_eq!(decide(&pool, &Pending::default(), Cooldowns { scale_down: LATER, ..NO_COOLDOWN }), None);
    }

    #[test]
    fn a_machine_is_removed_only_when_it_is_empty_and_not_needed() {
        let mut pool = pool(&[Ready, Draining], 1);
        assert_eq!(while_draining(&pool), None);
        pool.now = LATER;
        assert_eq!(while_draining(&pool), Some(CancelDrain(web(2))));
        pool.drained = true;
        assert_eq!(while_draining(&pool), Some(Remove(web(2))));
        pool.desired_size = 2;
        assert_eq!(while_draining(&pool), Some(CancelDrain(web(2))));
    }

    #[test]
    fn a_drain_is_cancelled_if_the_node_was_uncordoned_or_has_data() {
        assert_eq!(while_draining(&pool(&[Ready, Ready], 1)), Some(CancelDrain(web(2))));
        let mut pool = Observation { drained: true, ..pool(&[Ready, Draining], 1) };
        pool.nodes[1].1.has_volumes = true;
        assert_eq!(while_draining(&pool), Some(CancelDrain(web(2))));
    }

    #[test]
    fn a_pending_stop_reserves_its_name_without_blocking_scale_up() {
        let next = |pool: &Observation, retry_at| {
            decide(pool, &Pending { stops: [(web(1), retry_at)].into(), ..Pending::default() }, NO_COOLDOWN)
        };
        assert_eq!(next(&pool(&[Ready], 1), NOW), Some(CancelStop(web(1))));
        let mut pool = pool(&[Joining, Joining], 2);
        assert_eq!(next(&pool, NOW), Some(ScaleAction::Start(vec![web(2)])));
        pool.desired_size = 0;
        assert_eq!(next(&pool, NOW), Some(Stop(web(1))));
        assert_eq!(next(&pool, LATER), None);
        for hook in [Hook::Start, Hook::Stop] {
            pool.hooks = [(hook, web(1))].into();
            assert_eq!(next(&pool, NOW), None);
        }
    }
}
