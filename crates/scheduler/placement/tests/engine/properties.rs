use std::cmp::Reverse;
use std::collections::BTreeSet;

use icefield_placement::{Assignment, ChangeKind, ReplicaId, Schedulability, ScorePart};
use proptest::prelude::*;

use crate::cases::{fleet, fleet_without_transients, other_node, simple_fleet};
use crate::checker::{arrivals, demand_of, in_transit, is_preempted, is_repacked, keeps, takes, violations};
use crate::config;
use crate::fleet::{Fleet, host};
use crate::remedy::apply;

/// Returns the desired replicas of `fleet`.
fn wanted(fleet: &Fleet) -> BTreeSet<ReplicaId> {
    let demands = fleet.services.iter().flat_map(|(name, demands)| demands.iter().map(move |demand| (name, demand)));
    let ids =
        demands.flat_map(|(name, demand)| demand.indexes.iter().map(|index| ReplicaId::new(name.clone(), *index)));
    ids.collect()
}

/// True if the services have different priorities, so that preemption is possible.
fn has_priorities(fleet: &Fleet) -> bool {
    let priorities: BTreeSet<i32> = fleet.services.values().flatten().map(|demand| demand.priority).collect();
    priorities.len() > 1
}

/// True if any service has an affinity rule.
fn has_affinity(fleet: &Fleet) -> bool {
    fleet.services.values().flatten().any(|demand| !demand.rules.affinity.is_empty())
}

/// True if `fix` changes a label that a `affinity`, `anti_affinity` or `min_domains` is about. A fix does not take into
/// account what else that changes.
fn brings_together(fleet: &Fleet, fix: &str) -> bool {
    let rules = fleet.services.values().flatten().map(|demand| &demand.rules);
    let mut labels = rules.flat_map(|rules| {
        let affinities = rules.affinity.iter().chain(&rules.anti_affinity).map(|affinity_rule| &affinity_rule.label);
        let spreads = rules.spread.iter().filter(|spread| spread.min_domains.is_some()).map(|spread| &spread.label);
        affinities.chain(spreads)
    });
    labels.any(|label| {
        let changes =
            [format!("the label {label}="), format!("the label {label} with"), format!("the label {label} from")];
        changes.iter().any(|change| fix.contains(change.as_str()))
    })
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_hard_rule_is_broken_and_every_replica_is_accounted_for(fleet in fleet()) {
        let solution = fleet.solve();
        let after = fleet.after(&solution);
        prop_assert_eq!(violations(&after), Vec::<String>::new());
        let mut arrivals = arrivals(&fleet, &after);
        if has_priorities(&fleet) || has_affinity(&fleet) {
            // A replica that was placed and then evicted may have left its domain behind others that were not ahead before.
            arrivals.retain(|found| !found.contains("skew"));
        }
        prop_assert_eq!(arrivals, Vec::<String>::new());
        let placed = after.placement.iter().map(|(id, _)| id);
        let unplaced: Vec<_> = solution.unplaced.iter().map(|unplaced| unplaced.replica.clone()).collect();
        let all: Vec<_> = placed.chain(unplaced.iter().cloned()).collect();
        prop_assert_eq!(all.len(), wanted(&fleet).len());
        prop_assert_eq!(all.into_iter().collect::<BTreeSet<_>>(), wanted(&fleet));
        prop_assert!(unplaced.is_sorted() && solution.changes.is_sorted_by(|a, b| a.replica < b.replica));
    }

    #[test]
    fn reported_changes_are_accurate(fleet in fleet()) {
        for change in fleet.solve().changes {
            let before = fleet.placement.get(&change.replica);
            let ready = |to: &Assignment| fleet.hosts[&to.node].schedulability == Schedulability::Ready;
            let node = before.map(|at| &at.node);
            let holds = match &change.kind {
                ChangeKind::Place { to } => before.is_none() && ready(to),
                ChangeKind::Move { from, to } => node == Some(from) && to.node != *from && ready(to),
                ChangeKind::Replace { to } => node == Some(&to.node) && before != Some(to),
                ChangeKind::Remove { from } => node == Some(from),
            };
            prop_assert!(holds && !change.reason.is_empty(), "{change:?} from {before:?}");
        }
    }

    #[test]
    fn settled_placement_is_stable(fleet in simple_fleet(), extra in any::<bool>()) {
        let solution = fleet.solve();
        let mut settled = fleet.after(&solution);
        let again = settled.solve();
        if again.unplaced.len() < solution.unplaced.len() {
            // The second decision started from another layout and found more capacity.
            prop_assume!(again.changes.iter().any(|change| matches!(change.kind, ChangeKind::Place { .. })));
            return Ok(());
        }
        prop_assert_eq!(&again.changes, &vec![]);
        prop_assert_eq!(&again.unplaced, &solution.unplaced);
        // No replica moves because empty nodes appear or disappear.
        if extra && settled.hosts.len() > 1 {
            let used: BTreeSet<_> = settled.placement.iter().map(|(_, at)| at.node.clone()).collect();
            settled.hosts.retain(|name, _| used.contains(name));
        } else {
            settled.add_host(host(other_node().as_str(), &[("zone", "c"), ("disk", "ssd")]));
        }
        for change in settled.solve().changes {
            let holds = matches!(change.kind, ChangeKind::Place { .. }) || is_preempted(&change) || is_repacked(&change);
            prop_assert!(holds, "{change:?}");
        }
    }

    #[test]
    fn valid_replicas_are_not_moved(fleet in simple_fleet(), revised in any::<bool>()) {
        let solution = fleet.solve();
        let mut settled = fleet.after(&solution);
        if revised {
            let all = settled.services.values_mut().flatten();
            all.for_each(|demand| demand.revision = icefield_spec::Revision::of("three"));
        }
        let again = settled.solve();
        if again.unplaced.len() < solution.unplaced.len() {
            return Ok(());
        }
        for change in again.changes {
            let ports = |at: &Assignment| at.ports.clone();
            let before = settled.placement.get(&change.replica).map(ports);
            match change.kind {
                ChangeKind::Replace { to } if revised => prop_assert_eq!(Some(to.ports), before),
                other => prop_assert!(false, "{other:?}"),
            }
        }
    }

    #[test]
    fn running_replicas_move_only_when_necessary(fleet in fleet_without_transients()) {
        // With all other replicas at their final places, a replica that had to leave could not be back on its old node.
        let solution = fleet.solve();
        let after = fleet.after(&solution);
        if solution.changes.iter().any(|change| is_preempted(change) || is_repacked(change)) || has_affinity(&fleet) {
            // A replica may have had to leave for another one that then had to leave itself.
            return Ok(());
        }
        for change in &solution.changes {
            let from = match &change.kind {
                ChangeKind::Move { from, .. } => from,
                ChangeKind::Remove { from } if demand_of(&fleet, &change.replica).is_some() => from,
                _ => continue,
            };
            let mut without = after.clone();
            without.placement.remove(&change.replica);
            // Replicas that arrived on the node later may be in the way, so only those that were there before count.
            for other in &solution.changes {
                if matches!(other.kind, ChangeKind::Place { .. } | ChangeKind::Move { .. }) {
                    without.placement.remove(&other.replica);
                }
            }
            prop_assert!(!keeps(&without, &change.replica, from), "{change:?}");
        }
    }

    #[test]
    fn unplaced_replicas_fit_nowhere(mut fleet in simple_fleet(), transient in fleet()) {
        fleet.objective.transient = transient.objective.transient;
        let solution = fleet.solve();
        let after = in_transit(&fleet, &solution);
        for unplaced in &solution.unplaced {
            let node = after.hosts.keys().find(|node| takes(&after, &unplaced.replica, node));
            prop_assert_eq!(node, None, "{} fits", unplaced.replica);
            let counted: u64 = unplaced.reasons.iter().map(|reason| reason.nodes).sum();
            prop_assert_eq!(counted, after.hosts.len() as u64);
            prop_assert!(!unplaced.reasons.is_empty());
        }
    }

    #[test]
    fn every_fix_is_true(fleet in fleet_without_transients()) {
        let solution = fleet.solve();
        let after = fleet.after(&solution);
        for unplaced in &solution.unplaced {
            let has_affinity = fleet.services[&unplaced.replica.service].iter().any(|demand| !demand.rules.affinity.is_empty());
            // The fix may remove a replica that this one must be near.
            let parts = |fix: &str| has_affinity && (fix.contains("(used by") || fix.contains("take "));
            let reasons = unplaced.reasons.iter();
            let reasons = reasons.filter(|reason| !brings_together(&fleet, &reason.fix) && !parts(&reason.fix));
            if after.hosts.is_empty() {
                continue;
            }
            for reason in reasons {
                for fixed in apply(&after, &unplaced.replica, &reason.fix) {
                    let taken = fixed.hosts.keys().any(|node| takes(&fixed, &unplaced.replica, node));
                    prop_assert!(taken, "{}: {reason:?}", unplaced.replica);
                }
            }
        }
    }

    #[test]
    fn the_best_node_is_taken(fleet in fleet_without_transients()) {
        // If all replicas of a single service are new, the last one was placed in the same state that its explanation describes.
        let mut fleet = Fleet { placement: Default::default(), ..fleet };
        while fleet.services.len() > 1 {
            fleet.services.pop_last();
        }
        fleet.services.values_mut().for_each(|demands| demands.truncate(1));
        let Some((last, at)) = fleet.after(&fleet.solve()).placement.iter().last().map(|(id, at)| (id, at.clone())) else {
            return Ok(());
        };
        let explanation = fleet.engine().explain(&last).unwrap();
        // In billionths, like the engine, so that equal points are equal here too. For larger points, `f64` is not exact enough.
        let total = |score: &[ScorePart]| score.iter().map(|part| (part.points * 1e9).round() as i64).sum::<i64>();
        let others = explanation.alternatives.iter().flat_map(|other| &other.score);
        if explanation.score.iter().chain(others).any(|part| part.points.abs() > 1e6) {
            return Ok(());
        }
        let here = (Reverse(total(&explanation.score)), &at.node);
        for other in &explanation.alternatives {
            prop_assert!(here < (Reverse(total(&other.score)), &other.node), "{explanation:?}");
        }
    }

    #[test]
    fn explanations_agree_with_the_solution(fleet in fleet_without_transients()) {
        let mut engine = fleet.engine();
        let solution = engine.solve();
        let after = fleet.after(&solution);
        for replica in wanted(&fleet) {
            let explanation = engine.explain(&replica).unwrap();
            prop_assert_eq!(explanation.assignment.as_ref(), after.placement.get(&replica));
            let mut without = after.clone();
            without.placement.remove(&replica);
            let here = explanation.assignment.map(|at| at.node);
            let others = after.hosts.keys().filter(|node| Some(*node) != here.as_ref());
            let (good, bad): (Vec<_>, Vec<_>) = others.partition(|node| takes(&without, &replica, node));
            prop_assert_eq!(explanation.alternatives.len(), good.len().min(3));
            prop_assert!(explanation.alternatives.iter().all(|other| good.contains(&&other.node)));
            let excluded: u64 = explanation.excluded.iter().map(|excluded| excluded.nodes).sum();
            prop_assert_eq!(excluded, bad.len() as u64);
        }
        prop_assert_eq!(engine.explain(&"stranger/0".parse().unwrap()), None);
    }
}
