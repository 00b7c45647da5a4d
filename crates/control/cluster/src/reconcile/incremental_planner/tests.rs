use icefield_api::{NodeAction, RolloutAction};
use icefield_spec::{Quota, ReplicaIndex, Service, Volume};
use proptest::prelude::*;

use super::*;
use crate::Command;
use crate::reconcile::solve;
use crate::state::RolloutStep;
use crate::state::sample::{Sample, name, service, spec, time};

/// A change that placement depends on.
#[derive(Debug, Clone)]
enum StateChange {
    Apply { nodes: usize, web: (usize, u32), log: bool, db: u32, quota: Option<u32> },
    Register { node: usize, address: bool },
    Lease { node: usize, lost: bool },
    Node { node: usize, action: NodeAction },
    Advance { index: u32 },
    Add { index: u32, hidden: bool },
    Drop { index: u32 },
    Switch,
    Undo,
    Finish,
    Fail,
    Follow,
    Note,
}

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const VERSIONS: [&str; 3] = ["a", "b", "c"];

fn happening() -> impl Strategy<Value = StateChange> {
    use NodeAction::{Cordon, Drain, Uncordon};
    let node = 0..NODES.len();
    let quota = prop::option::of(0..4_u32);
    let action = prop::sample::select(vec![Cordon, Drain, Uncordon]);
    prop_oneof![
        3 => (0..=NODES.len(), (0..VERSIONS.len(), 0..6_u32), any::<bool>(), 0..3_u32, quota)
            .prop_map(|(nodes, web, log, db, quota)| StateChange::Apply { nodes, web, log, db, quota }),
        2 => (node.clone(), any::<bool>()).prop_map(|(node, address)| StateChange::Register { node, address }),
        2 => (node.clone(), any::<bool>()).prop_map(|(node, lost)| StateChange::Lease { node, lost }),
        1 => (node, action).prop_map(|(node, action)| StateChange::Node { node, action }),
        2 => (0..6_u32).prop_map(|index| StateChange::Advance { index }),
        2 => (0..9_u32, any::<bool>()).prop_map(|(index, hidden)| StateChange::Add { index, hidden }),
        1 => (0..9_u32).prop_map(|index| StateChange::Drop { index }),
        1 => Just(StateChange::Switch),
        1 => Just(StateChange::Undo),
        1 => Just(StateChange::Finish),
        1 => Just(StateChange::Fail),
        6 => Just(StateChange::Follow),
        1 => Just(StateChange::Note),
    ]
}

fn declared(nodes: usize, web: (usize, u32), log: bool, db: u32, quota: Option<u32>) -> Spec {
    let mut spec = spec(&NODES[..nodes], &[("web", VERSIONS[web.0], web.1)]);
    let web = spec.services.get_mut("web").unwrap();
    web.namespace = Some(name("shop"));
    // Two replicas fill a node, so some often fit on no node.
    web.unit.cpu = "2".parse().unwrap();
    web.update.max_surge = 2;
    web.rules.spread = vec![icefield_spec::Spread { max: Some(2), ..icefield_spec::Spread::over("node") }];
    if quota.is_some() {
        let wait = icefield_spec::Wait::Promotion;
        let keep = "1s".parse().unwrap();
        web.update.kind = icefield_spec::Strategy::BlueGreen { wait, keep };
    }
    if let Some(replicas) = quota {
        spec.namespaces.insert(name("shop"), Quota { replicas: Some(replicas), ..Quota::default() });
    }
    if log {
        spec.services.insert(name("log"), Service { daemon: true, ..service("a", 0) });
    }
    let mut store = service("a", db);
    store.unit.volumes.insert(name("data"), Volume::default());
    spec.services.insert(name("db"), store);
    spec
}

fn happen(sample: &mut Sample, happening: &StateChange) {
    let target = sample.state.services.get("shop/web").map(|record| record.target);
    let seen = sample.state.version;
    let rollout = |step| Some(Command::Rollout { at: time(1), service: name("shop/web"), to: target?, seen, step });
    let command = match happening {
        StateChange::Apply { nodes, web, log, db, quota } => {
            let spec = Box::new(declared(*nodes, *web, *log, *db, *quota));
            Some(Command::Apply { at: time(1), spec, expect: None })
        }
        StateChange::Register { node, address } => {
            sample.register(NODES[*node], if *address { "10.0.0.1" } else { "10.0.0.2" });
            None
        }
        StateChange::Lease { node, lost } => {
            Some(Command::Lease { at: time(1), node: name(NODES[*node]), lost: *lost, reason: String::new() })
        }
        StateChange::Node { node, action } => {
            Some(Command::Node { at: time(1), node: name(NODES[*node]), action: *action })
        }
        StateChange::Advance { index } => rollout(RolloutStep::Advance { indexes: vec![ReplicaIndex::new(*index)] }),
        StateChange::Add { index, hidden } => {
            rollout(RolloutStep::Add { indexes: vec![ReplicaIndex::new(*index)], hidden: *hidden })
        }
        StateChange::Drop { index } => rollout(RolloutStep::Drop { indexes: vec![ReplicaIndex::new(*index)] }),
        StateChange::Switch => rollout(RolloutStep::Switch),
        StateChange::Undo => {
            Some(Command::RolloutAction { at: time(1), service: name("shop/web"), action: RolloutAction::Undo })
        }
        StateChange::Finish => rollout(RolloutStep::Finish),
        StateChange::Fail => rollout(RolloutStep::Fail { reason: "it crashed".into() }),
        StateChange::Follow => {
            let seen = sample.state.version;
            let changes = solve(&sample.state, UnjoinedNodes::Absent).changes;
            Some(Command::Place { at: time(1), seen, changes })
        }
        StateChange::Note => Some(Command::Note { at: time(1), notes: Vec::new() }),
    };
    if let Some(command) = command {
        sample.command(command);
    }
}

#[test]
fn what_a_rollout_finds_nowhere_starts_at_the_new_revision() {
    let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
    let mut planner = IncrementalPlanner::default();
    let node: Name = name("n1");
    let mut happen = |sample: &mut Sample, command| {
        sample.done(command);
        let afresh = solve(&sample.state, UnjoinedNodes::Absent);
        assert_eq!(planner.solve(&sample.state, &BTreeSet::new(), &ForeignPorts::new()), afresh);
        let seen = sample.state.version;
        let changes = afresh.changes;
        if !changes.is_empty() {
            sample.done(Command::Place { at: time(1), seen, changes });
            assert_eq!(
                planner.solve(&sample.state, &BTreeSet::new(), &ForeignPorts::new()),
                solve(&sample.state, UnjoinedNodes::Absent)
            );
        }
    };
    let apply =
        |version| Command::Apply { at: time(1), spec: Box::new(spec(&["n1"], &[("web", version, 1)])), expect: None };
    let lease = |lost| Command::Lease { at: time(1), node: node.clone(), lost, reason: String::new() };
    for command in [lease(true), lease(false), apply("b"), lease(true), lease(false)] {
        happen(&mut sample, command);
    }
    let web = sample.state.placed.get(&"web/0".parse().unwrap()).unwrap();
    assert_eq!(web.revision, crate::state::sample::revision("b"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// It holds for an engine that gets every single change, and for one that gets several at once.
    #[test]
    fn decides_as_one_that_is_made_afresh(happenings in prop::collection::vec((happening(), any::<bool>()), 1..50)) {
        let mut sample = Sample::default();
        let mut each = IncrementalPlanner::default();
        let mut some = IncrementalPlanner::default();
        for (happening, reported) in &happenings {
            happen(&mut sample, happening);
            if sample.state.spec.is_none() {
                continue;
            }
            let afresh = solve(&sample.state, UnjoinedNodes::Absent);
            prop_assert_eq!(&each.solve(&sample.state, &BTreeSet::new(), &ForeignPorts::new()), &afresh);
            if *reported {
                prop_assert_eq!(&some.solve(&sample.state, &BTreeSet::new(), &ForeignPorts::new()), &afresh);
            }
            prop_assert_eq!(each.desired_replicas(), &DesiredReplicas::new(&sample.state));
        }
    }
}
