use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{
    ChangeAction, ChangedObject, PlanBasis, PlanReport, PlannedChange, RolloutState, SCHEMA, UnplacedReason,
    UnplacedReplica,
};
use icefield_placement::{Assignment, Change, ChangeKind, Exclusion, Placement, Solution, Unplaced};
use icefield_spec::{ReplicaIndex, ResolvedSpec, Spec, StackName, Timestamp};

use super::explain::advise_on_pin;
use super::stack::{change, changes};
use super::volume_changes::volume_changes;
use crate::State;
use crate::reconcile::{UnjoinedNodes, place_offline, solve};

/// Returns what applying `spec` changes, as of when all its rollouts are done.
///
/// Nodes that are declared and have not joined, or were removed, are used only if a replica fits nowhere without them.
pub fn plan_report(state: &State, spec: &ResolvedSpec) -> PlanReport {
    let mut next = state.clone();
    let same = state.spec.as_deref() == Some(&**spec);
    if !same {
        next.adopt(state.version.next(), Timestamp::EPOCH, spec.clone());
    }
    for name in next.services.clone().keys() {
        next.services[name].rollout.end(RolloutState::Done, Timestamp::EPOCH);
    }
    let mut solution = solve(&next, UnjoinedNodes::Absent);
    let is_awaited = |node: icefield_spec::FleetNode<'_>| {
        let record = next.nodes.get(&node.name);
        record.is_none_or(|record| {
            record.removed
                || record.clock.is_none() && spec.time_source_of(&node).is_some()
                || record.info.driver_checks.values().any(|check| *check == icefield_api::DriverCheck::Pending)
                || !crate::reconcile::pending_drivers(&next, &node).is_empty()
        })
    };
    if !solution.unplaced.is_empty() && spec.fleet().any(is_awaited) {
        solution = solve(&next, UnjoinedNodes::Expected);
    }
    let mut placement = next.placed.placement().clone();
    follow(&mut placement, &solution.changes);
    // If the spec is already applied, the changes that are still to come are in progress anyway: applying it again adds none.
    let mut declared = if same { Vec::new() } else { changes(state.spec.as_deref(), spec) };
    declared.extend(volume_changes(state, &next));
    // The members of a shrinking store that are not retired yet do not get the new revision.
    solution.changes.retain(|change| !next.is_shrinking(&change.replica.service));
    let moved = if same { &[] } else { solution.changes.as_slice() };
    // A pending attempt of a job is a condition of its own, and no reason to reject a spec.
    solution
        .unplaced
        .retain(|unplaced| !state.is_tentative_replica(&unplaced.replica) && !next.is_job(&unplaced.replica.service));
    for unplaced in &mut solution.unplaced {
        advise_on_pin(state, &unplaced.replica, Arc::make_mut(&mut unplaced.reasons).as_mut_slice());
    }
    let mut report = report(declared, moved, &placement, &solution.unplaced);
    report.warnings = super::standbys::standby_warnings(state, spec, &placement);
    let applied_spec = state.history.back().map(|entry| entry.revision);
    report.basis = Some(PlanBasis { spec: applied_spec, plan: Some(report.hash()), event: state.last_event });
    report
}

/// Omits what concerns only stacks other than `part`, such as their pending replicas and rollouts. Replicas that this plan moves or evicts
/// stay in the report.
pub fn restrict_report(report: &mut PlanReport, state: &State, spec: &Spec, part: Option<&StackName>) {
    let owner_before = |service: &str| state.spec.as_ref().and_then(|before| before.declared_by.get(service));
    let is_declared = |service: &str| spec.services.contains_key(service) || spec.jobs.contains_key(service);
    let is_own = |service: &str| match is_declared(service) {
        true => spec.declared_by.get(service) == part,
        false => owner_before(service) == part,
    };
    report.unplaced.retain(|replica| {
        let mut placed = state.placed.placement().service(replica.service.as_str());
        is_own(replica.service.as_str()) || placed.any(|(index, _)| index == replica.index)
    });
    report.changes.retain(|change| match (change.kind, change.name.rsplit_once('/')) {
        (ChangedObject::Replica, Some((service, _))) => change.action == ChangeAction::Move || is_own(service),
        _ => true,
    });
    report.placement.retain(|service, _| is_own(service.as_str()));
    report.warnings.retain(|service, _| is_own(service.as_str()));
    let hash = report.hash();
    if let Some(basis) = &mut report.basis {
        basis.plan = Some(hash);
    }
}

/// Omits the placement of the services whose replicas do not change. That of a whole fleet can take tens of megabytes.
pub fn omit_unchanged_placement(report: &mut PlanReport) {
    let replicas = report.changes.iter().filter(|change| change.kind == ChangedObject::Replica);
    let changed: BTreeSet<&str> = replicas.filter_map(|change| Some(change.name.rsplit_once('/')?.0)).collect();
    report.placement.retain(|service, _| changed.contains(service.as_str()));
}

/// Plans `spec` without a cluster: returns the changes and the placement for a fleet whose nodes have all joined and are empty.
pub fn offline_report(spec: &ResolvedSpec) -> (PlanReport, Placement) {
    let (Solution { changes: moved, unplaced }, placement) = place_offline(spec);
    (report(changes(None, spec), &moved, &placement, &unplaced), placement)
}

fn follow(placement: &mut Placement, changes: &[Change]) {
    for change in changes {
        match &change.kind {
            ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => {
                placement.insert(change.replica.clone(), to.clone());
            }
            ChangeKind::Remove { .. } => {
                placement.remove(&change.replica);
            }
        }
    }
}

fn report(
    mut declared: Vec<PlannedChange>,
    moved: &[Change],
    placement: &Placement,
    unplaced: &[Unplaced],
) -> PlanReport {
    declared.extend(moved.iter().map(replica_change));
    let nodes = |(index, assignment): (ReplicaIndex, &Assignment)| (index, assignment.node.clone());
    let services = placement.services();
    let placement: BTreeMap<_, _> =
        services.map(|name| (name.clone(), placement.service(name.as_str()).map(nodes).collect())).collect();
    let unplaced = unplaced.iter().map(|unplaced| UnplacedReplica {
        service: unplaced.replica.service.clone(),
        index: unplaced.replica.index,
        reasons: unplaced.reasons.iter().map(reason).collect(),
    });
    PlanReport {
        schema: SCHEMA,
        changes: declared,
        placement,
        unplaced: unplaced.collect(),
        scaled: Vec::new(),
        sizes: BTreeMap::new(),
        warnings: BTreeMap::new(),
        basis: None,
    }
}

fn reason(exclusion: &Exclusion) -> UnplacedReason {
    UnplacedReason { rule: exclusion.rule.clone(), nodes: exclusion.nodes, fix: exclusion.fix.clone() }
}

fn replica_change(moved: &Change) -> PlannedChange {
    let (action, place) = match &moved.kind {
        ChangeKind::Place { to } => (ChangeAction::Place, format!("on {}", to.node)),
        ChangeKind::Move { from, to } => (ChangeAction::Move, format!("{from} → {}", to.node)),
        ChangeKind::Replace { to } => (ChangeAction::Replace, format!("on {}", to.node)),
        ChangeKind::Remove { from } => (ChangeAction::Remove, format!("from {from}")),
    };
    change(ChangedObject::Replica, &moved.replica, action, format!("{place}: {}", moved.reason))
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;

    use super::*;
    use crate::Command;
    use crate::state::RolloutStep;
    use crate::state::sample::{Sample, name, spec, time};

    /// Returns the changes as text. Replicas are listed without their nodes, which the engine is free to choose.
    fn lines(report: &PlanReport) -> String {
        let line = |change: &PlannedChange| {
            let PlannedChange { kind, name, action, reason, .. } = change;
            if *kind == ChangedObject::Replica {
                format!("{action} {name}")
            } else {
                format!("{action} {kind} {name}: {reason}")
            }
        };
        report.changes.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn settled() -> Sample {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2), ("old", "a", 1)]));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        sample.place("old/0", "n1");
        sample.step("a", RolloutStep::Finish);
        sample
    }

    #[test]
    fn without_a_cluster_everything_is_new() {
        let declared = spec(&["n1", "n2"], &[("web", "a", 2)]);
        let (report, placement) = offline_report(&declared.resolve());
        assert_eq!(placement.len(), 2);
        assert_eq!(report.placement["web"].len(), 2);
        insta::assert_snapshot!(lines(&report), @"
        create cluster test: new cluster
        create node n1: cpu 4, memory 1GiB
        create node n2: cpu 4, memory 1GiB
        create service web: 2 replicas
        place web/0
        place web/1
        ");
    }

    #[test]
    fn lists_changes_and_their_effects() {
        let sample = settled();
        let mut next = spec(&["n1", "n2", "n3"], &[("web", "b", 3), ("api", "a", 1)]);
        let web = next.services.get_mut("web").unwrap();
        web.unit.env.insert("GREETING".into(), "hello".into());
        web.unit.cpu = "500m".parse().unwrap();
        next.nodes.get_mut("n2").unwrap().machine.labels.insert("disk".into(), "ssd".into());
        let report = plan_report(&sample.state, &next.clone().resolve());
        assert!(report.unplaced.is_empty());
        insta::assert_snapshot!(lines(&report), @"
        update node n2: + labels.disk ssd
        create node n3: cpu 4, memory 1GiB
        create service api: 1 replica
        update service web: replicas 2 → 3, cpu 100m → 500m, run serve a → serve b, + env.GREETING hello
        delete service old: no longer declared
        place api/0
        remove old/0
        replace web/0
        replace web/1
        place web/2
        ");
    }

    #[test]
    fn the_applied_spec_changes_nothing() {
        let mut sample = settled();
        sample.done(Command::Lease { at: time(0), node: name("n2"), lost: true, reason: String::new() });
        let report =
            plan_report(&sample.state, &icefield_spec::Spec::clone(sample.state.spec.as_ref().unwrap()).resolve());
        assert!(report.changes.is_empty());
        assert_eq!(report.placement["web"].values().filter(|node| **node == "n1").count(), 2);
    }

    #[test]
    fn what_fits_nowhere_comes_with_its_reasons() {
        let mut sample = settled();
        for node in ["n1", "n2"] {
            sample.done(Command::Node { at: time(0), node: name(node), action: NodeAction::Cordon });
        }
        let report = plan_report(&sample.state, &spec(&["n1", "n2"], &[("web", "a", 3)]).resolve());
        assert_eq!(report.unplaced.len(), 1);
        assert_eq!((report.unplaced[0].index.get(), report.unplaced[0].reasons.is_empty()), (2, false));
    }

    #[test]
    fn nodes_that_are_still_to_join_count_only_if_they_are_needed() {
        let sample = Sample::with(&["n1"], &spec(&["n1", "n2"], &[]));
        let few = plan_report(&sample.state, &spec(&["n1", "n2"], &[("web", "a", 2)]).resolve());
        assert!(few.placement["web"].values().all(|node| *node == "n1"));
        let nobody = Sample::with(&[], &spec(&[], &[]));
        let all = plan_report(&nobody.state, &spec(&["n1", "n2"], &[("web", "a", 2)]).resolve());
        assert!(all.unplaced.is_empty());
    }
}
