use std::collections::BTreeMap;

use icefield_api::EventKind;
use icefield_spec::{Millis, Name, Timestamp};

use super::Config;
use crate::State;
use crate::observe::{Health, Observations};

/// Evaluates the health of every node from its heartbeat age, and stores the result in `seen`.
///
/// A node is suspect after half its lease, and lost after all of it. If more than a third of the nodes become unreachable together,
/// failover is held for a while, because a failure of the network or of this server is more likely. After that they are declared lost in
/// batches. An agent that announces its shutdown is lost at once; one that is being upgraded gets a grace period.
pub(super) fn evaluate(state: &State, seen: &mut Observations, config: &Config, now: Timestamp) {
    seen.record_tick(now);
    seen.heartbeat_interval = config.fleet_heartbeat_interval(state);
    seen.update_reachability(state);
    seen.refocus(state, config.heartbeat, now);
    if seen.is_sweep() {
        seen.measure_gaps(now);
    }
    // The last heartbeats of nodes that fail simultaneously are up to one interval apart.
    let config = &Config { correlation_window: config.correlation_window.max(seen.heartbeat_interval), ..*config };
    let silent = UnreachableNodes::new(state, seen, config, now);
    let is_silent = |node: &Name| silent.nodes.binary_search_by(|one| one.node.cmp(node)).is_ok();
    let is_back = |node: &&Name| !is_silent(node) && state.nodes.get(*node).is_some_and(|record| !record.lost);
    let returned = seen.health().suspects.iter().filter(is_back).count();
    // While a large fleet joins, a node that has lost its connection waits for its turn like the others.
    let joined = seen.returns.newly_joined(state.nodes.len());
    seen.returns.add(returned + if seen.heartbeat_interval > config.heartbeat { joined } else { 0 }, silent.count, now);
    let is_storm = seen.returns.is_storm();
    let before = seen.health();
    let mut health = Health { last_batch: before.last_batch, flapping: silent.flapping.clone(), ..Health::default() };
    for one in &silent.nodes {
        let node = one.node;
        health.suspects.insert(node.clone());
        let heartbeat_age = || format!("no heartbeat for {}", one.heartbeat_age);
        if one.leaving {
            health.declare_lost.insert(node.clone(), "agent shut down and stopped its replicas".into());
        } else if !one.is_expired() {
            continue;
        } else if !is_storm && silent.may_fail_over(one, config) || before.declare_lost.contains_key(node) {
            health
                .declare_lost
                .insert(node.clone(), before.declare_lost.get(node).cloned().unwrap_or_else(heartbeat_age));
        } else {
            health.held.insert(node.clone(), before.held.get(node).copied().unwrap_or(now));
        }
    }
    declare_lost(&mut health, &silent, config, now, is_storm);
    let event = hold_event(before, &health, silent.count, config);
    seen.set_health(health, now);
    if let Some(message) = event {
        seen.add_event(EventKind::Node, "cluster".into(), message);
    }
}

/// Returns the current lease of a node. It allows for the delays that are usual in the fleet and on this server, and
/// not only for those of this node.
pub fn lease(seen: &Observations, config: &Config, node: &str, now: Timestamp) -> Millis {
    config.lease_for(heartbeat_interval(seen, config), seen.gap(node, now).max(typical_gap(seen, config, now)))
}

/// Returns the usual time between heartbeats in the fleet. It includes at least this server's own delay.
fn typical_gap(seen: &Observations, config: &Config, now: Timestamp) -> Millis {
    seen.usual_heartbeat_gap().max(heartbeat_interval(seen, config) + seen.scheduling_delay(now))
}

/// Returns the agent heartbeat interval.
pub fn heartbeat_interval(seen: &Observations, config: &Config) -> Millis {
    config.heartbeat_interval(seen.nodes().len()).max(seen.heartbeat_interval)
}

/// An unreachable node that is not lost yet.
struct UnreachableNode<'a> {
    node: &'a Name,
    heartbeat_age: Millis,
    lease: Millis,
    leaving: bool,
}

impl UnreachableNode<'_> {
    fn is_expired(&self) -> bool {
        self.heartbeat_age >= self.lease
    }
}

/// All unreachable nodes.
struct UnreachableNodes<'a> {
    nodes: Vec<UnreachableNode<'a>>,
    /// The heartbeat ages of these nodes, and of nodes that were lost together with them, in ascending order.
    heartbeat_ages: Vec<Millis>,
    /// The number of nodes, without those that were lost earlier.
    count: usize,
    /// The lost nodes that have reconnected, but are in backoff because they are flapping.
    flapping: BTreeMap<Name, Timestamp>,
}

impl<'a> UnreachableNodes<'a> {
    fn new(state: &'a State, seen: &Observations, config: &Config, now: Timestamp) -> Self {
        let common = typical_gap(seen, config, now);
        let every = heartbeat_interval(seen, config);
        let mut silent =
            Self { nodes: Vec::new(), heartbeat_ages: Vec::new(), count: state.nodes.len(), flapping: BTreeMap::new() };
        let mut lost = Vec::new();
        for (node, record, observed) in seen.examined(state) {
            silent.count -= usize::from(record.lost);
            if record.removed {
                continue;
            }
            let heartbeat_age = seen.time_since_heartbeat_of(observed, now);
            let returning = observed.is_some_and(|observed| observed.handing_over);
            let lease = match returning {
                true => config.handover_grace_period(state.has_singletons(node.as_str())),
                false => config
                    .lease_for(every, observed.map_or(Millis::default(), |observed| observed.gap(now)).max(common)),
            };
            if record.lost {
                if observed.is_some() && heartbeat_age < Config::suspect_after(lease) {
                    silent.flapping.extend(seen.next_record(node, now).map(|until| (node.clone(), until)));
                }
                // A new leader does not know how long such a node has been unreachable, unless it was in contact since.
                if observed.is_some() && heartbeat_age >= Config::suspect_after(lease) {
                    lost.push(heartbeat_age);
                }
                continue;
            }
            let leaving = observed.is_some_and(|observed| observed.leaving);
            // An evacuated node counts as unreachable for a new leader, too.
            let is_unreachable =
                seen.reachability.is_unreachable(node) || observed.is_none() && state.unreachable.contains_key(node);
            if leaving || returning || is_unreachable || heartbeat_age >= Config::suspect_after(lease) {
                silent.nodes.push(UnreachableNode { node, heartbeat_age, lease, leaving });
                // An announced absence is no evidence of a partition.
                let is_announced = leaving || returning && heartbeat_age < lease;
                silent.heartbeat_ages.extend((!is_announced).then_some(heartbeat_age));
            }
        }
        if let Some(longest) = silent.heartbeat_ages.iter().max() {
            let reach = *longest + config.correlation_window;
            lost.retain(|heartbeat_age| *heartbeat_age <= reach);
            silent.count += lost.len();
            silent.heartbeat_ages.extend(lost);
        }
        silent.heartbeat_ages.sort_unstable();
        silent
    }

    /// Returns true unless `one` is part of a mass failure, or is the only node. That one's replicas have nowhere to go, so declaring
    /// it lost after a mere stall would only restart them.
    fn may_fail_over(&self, one: &UnreachableNode<'_>, config: &Config) -> bool {
        self.count > 1 && self.correlated_count(one, config) <= Config::failover_batch_size(self.count)
    }

    /// Returns the number of nodes that became unreachable together with `one`, including itself.
    fn correlated_count(&self, one: &UnreachableNode<'_>, config: &Config) -> usize {
        let within = config.correlation_window;
        let first = self.heartbeat_ages.partition_point(|heartbeat_age| *heartbeat_age + within < one.heartbeat_age);
        let last = self.heartbeat_ages.partition_point(|heartbeat_age| *heartbeat_age <= one.heartbeat_age + within);
        last - first
    }
}

/// Declares the next batch of held nodes lost, if it is due. Batches are limited in size and rate.
fn declare_lost(health: &mut Health, silent: &UnreachableNodes<'_>, config: &Config, now: Timestamp, is_storm: bool) {
    let hold_for = config.hold_for;
    let next = health.last_batch.map_or(Timestamp::EPOCH, |batch| batch + config.failover_batch_interval);
    if now >= next && !is_storm {
        let mut due: Vec<(Timestamp, Name)> = health.held.iter().map(|(node, since)| (*since, node.clone())).collect();
        due.retain(|(since, _)| now - *since >= hold_for);
        due.sort();
        due.truncate(Config::failover_batch_size(silent.count));
        if !due.is_empty() {
            health.last_batch = Some(now);
        }
        for (since, node) in due {
            health.held.remove(&node);
            let held = now - since;
            health.declare_lost.insert(node, format!("still unreachable after failover was held for {held}"));
        }
    }
    match health.held.values().min() {
        None => health.last_batch = None,
        Some(since) => {
            let next = health.last_batch.map_or(Timestamp::EPOCH, |batch| batch + config.failover_batch_interval);
            health.held_until = (*since + hold_for).max(next);
        }
    }
}

/// Returns the message of an event, if a hold begins or ends.
fn hold_event(before: &Health, after: &Health, nodes: usize, config: &Config) -> Option<String> {
    /// The maximum number of nodes that the message names.
    const MAX_LISTED: usize = 50;
    match (before.held.is_empty(), after.held.is_empty()) {
        (true, false) => {
            let mut names: Vec<&str> = after.held.keys().take(MAX_LISTED).map(Name::as_str).collect();
            names.extend((after.held.len() > MAX_LISTED).then_some("and others"));
            let silent = after.suspects.len();
            let hold_for = config.hold_for;
            let cause = match nodes {
                1 => "the only node became unreachable".to_owned(),
                _ => format!("{silent} of {nodes} nodes became unreachable together; suspecting a network partition"),
            };
            Some(format!("{cause}, so failover is held for {hold_for}: {}", names.join(", ")))
        }
        (false, true) => Some(match after.declare_lost.len() {
            0 => "failover hold lifted: the nodes are reachable again".into(),
            gone => format!(
                "failover hold lifted: the remaining {} declared lost",
                if gone == 1 { "node was" } else { "nodes were" }
            ),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, spec, time};

    const NODES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

    struct Case {
        sample: Sample,
        seen: Observations,
        now: Timestamp,
    }

    impl Case {
        fn new(nodes: &[&str]) -> Self {
            let mut case =
                Self { sample: Sample::with(nodes, &spec(nodes, &[])), seen: Observations::new(time(0)), now: time(0) };
            case.pass(3_000, nodes);
            case
        }

        /// Lets time pass in which the nodes `heard` send two heartbeats per second, and declares nodes lost that
        /// should be.
        fn pass(&mut self, millis: u64, heard: &[&str]) {
            for _ in 0..millis / 100 {
                self.now += Millis::new(100);
                if self.now.millis().is_multiple_of(500) {
                    for node in heard {
                        self.seen.heartbeat(&name(node), heartbeat(vec![]), self.now);
                    }
                }
                evaluate(&self.sample.state, &mut self.seen, &Config::default(), self.now);
                for (node, reason) in self.seen.health().declare_lost.clone() {
                    self.sample.done(Command::Lease { at: self.now, node, lost: true, reason });
                }
            }
        }

        fn lost(&self) -> Vec<&str> {
            let lost = self.sample.state.nodes.iter().filter(|(_, record)| record.lost);
            lost.map(|(node, _)| node.as_str()).collect()
        }

        fn suspects(&self) -> Vec<&str> {
            self.seen.health().suspects.iter().map(Name::as_str).collect()
        }

        fn held(&self) -> Vec<&str> {
            self.seen.health().held.keys().map(Name::as_str).collect()
        }
    }

    #[test]
    fn suspect_comes_before_lost() {
        let mut case = Case::new(&NODES);
        case.pass(900, &NODES[1..]);
        assert_eq!((case.suspects(), case.lost()), (vec![], vec![]));
        case.pass(100, &NODES[1..]);
        assert_eq!((case.suspects(), case.lost()), (vec!["n1"], vec![]));
        case.pass(900, &NODES[1..]);
        assert_eq!(case.lost(), [""; 0]);
        case.pass(100, &NODES[1..]);
        assert_eq!((case.suspects(), case.lost()), (vec!["n1"], vec!["n1"]));
        case.pass(100, &NODES[1..]);
        assert_eq!(case.suspects(), [""; 0], "a lost one is not suspect any more");
    }

    #[test]
    fn a_node_that_was_late_has_a_longer_lease_for_a_while() {
        let mut case = Case::new(&NODES);
        case.pass(1_500, &NODES[1..]);
        case.pass(500, &NODES);
        let lease = |case: &Case, node: &str| lease(&case.seen, &Config::default(), node, case.now).get();
        assert!(lease(&case, "n1") > 2_900, "{}", lease(&case, "n1"));
        assert_eq!(lease(&case, "n2"), 2_000, "one node says nothing of the others");
        case.pass(2_500, &NODES[1..]);
        assert_eq!((case.suspects(), case.lost()), (vec!["n1"], vec![]));
        case.pass(1_000, &NODES[1..]);
        assert_eq!(case.lost(), ["n1"]);
    }

    #[test]
    fn the_fleets_typical_gap_applies_to_each_node() {
        let mut case = Case::new(&NODES);
        case.pass(1_500, &NODES[4..]);
        case.pass(500, &NODES);
        assert!(lease(&case.seen, &Config::default(), "n6", case.now).get() > 2_900);
    }

    #[test]
    fn a_third_is_replaced_and_more_is_held() {
        let mut case = Case::new(&NODES);
        case.pass(2_500, &NODES[2..]);
        assert_eq!((case.lost(), case.held()), (vec!["n1", "n2"], vec![]));
        case.pass(2_500, &NODES[3..]);
        assert_eq!((case.lost(), case.held()), (vec!["n1", "n2"], vec!["n3"]), "they belong together");
        case.pass(1_000, &NODES[2..]);
        assert_eq!((case.lost(), case.held()), (vec!["n1", "n2"], vec![]));
    }

    #[test]
    fn the_only_node_is_held() {
        let mut case = Case::new(&["n1"]);
        case.pass(25_000, &[]);
        assert_eq!((case.lost(), case.held()), (vec![], vec!["n1"]));
        case.pass(500, &["n1"]);
        assert_eq!((case.lost(), case.held()), (vec![], vec![]));
        case.pass(40_000, &[]);
        assert_eq!(case.lost(), ["n1"]);
    }

    #[test]
    fn held_nodes_are_declared_lost_in_batches() {
        let mut case = Case::new(&NODES);
        case.pass(5_000, &NODES[5..]);
        assert_eq!((case.lost(), case.held()), (vec![], NODES[..5].to_vec()));
        let health = case.seen.health();
        assert_eq!((health.held["n1"], health.held_until), (time(5_000), time(35_000)));
        case.pass(26_900, &NODES[5..]);
        assert_eq!(case.lost(), [""; 0]);
        case.pass(100, &NODES[5..]);
        assert_eq!(case.lost(), ["n1", "n2"]);
        assert_eq!(case.seen.health().held_until, time(45_000));
        case.pass(9_900, &NODES[5..]);
        assert_eq!(case.lost(), ["n1", "n2"]);
        case.pass(100, &NODES[5..]);
        assert_eq!(case.lost(), NODES[..4]);
        case.pass(20_000, &NODES[5..]);
        assert_eq!((case.lost(), case.held()), (NODES[..5].to_vec(), vec![]));
    }

    #[test]
    fn a_failover_hold_emits_start_and_end_events() {
        let mut case = Case::new(&NODES);
        case.pass(5_000, &NODES[3..]);
        case.pass(1_000, &NODES);
        let Some(Command::Note { notes, .. }) = case.seen.take_notes(&case.sample.state, case.now) else { panic!() };
        let reported: Vec<_> = notes.into_iter().map(|(_, _, message)| message).collect();
        assert_eq!(
            reported,
            [
                "3 of 6 nodes became unreachable together; suspecting a network partition, so failover is held for 30s: n1, n2, n3",
                "failover hold lifted: the nodes are reachable again",
            ]
        );
    }

    #[test]
    fn a_node_is_lost_as_soon_as_its_agent_shuts_down() {
        let mut case = Case::new(&NODES);
        for node in ["n1", "n2", "n3"] {
            let output = icefield_api::Heartbeat { leaving: true, ..heartbeat(vec![]) };
            case.seen.heartbeat(&name(node), output, case.now);
        }
        case.pass(100, &NODES[3..]);
        assert_eq!((case.lost(), case.held()), (NODES[..3].to_vec(), vec![]));
    }

    #[test]
    fn an_agent_handover_has_a_grace_period() {
        let mut case = Case::new(&NODES);
        let pause = |case: &mut Case, node: &str| {
            let output = icefield_api::Heartbeat { returning: true, ..heartbeat(vec![]) };
            case.seen.heartbeat(&name(node), output, case.now);
        };
        for node in &NODES[..4] {
            pause(&mut case, node);
        }
        case.pass(100, &NODES[4..]);
        assert_eq!(case.suspects(), NODES[..4], "nothing new is placed there");
        case.pass(3_000, &NODES[5..]);
        assert_eq!(case.lost(), ["n5"], "an announced silence does not count for other nodes");
        case.pass(26_800, &NODES[5..]);
        assert_eq!(case.lost(), ["n5"]);
        case.pass(5_000, &NODES[3..]);
        assert_eq!(
            (case.lost(), case.held()),
            (vec!["n5"], NODES[..3].to_vec()),
            "from then on they are merely silent"
        );
    }

    #[test]
    fn a_node_that_never_joined_is_not_missed() {
        let sample = Sample::with(&[], &spec(&["n1"], &[]));
        let mut seen = Observations::new(time(0));
        evaluate(&sample.state, &mut seen, &Config::default(), time(1_000_000));
        assert_eq!(seen.health(), &Health::default());
    }
}
