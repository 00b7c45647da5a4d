//! Property test: after any events in any order, the cluster settles as declared.

use icefield_api::NodeAction;
use icefield_cluster::Command;
use icefield_cluster::state::RebalanceStep;
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::ReplicaIndex;
use proptest::prelude::*;

use crate::declare::{daemon, name, service, singleton, spec, store};
use crate::world::World;

const NODES: u32 = 4;

#[derive(Debug, Clone)]
enum ChaosEvent {
    Apply {
        version: u8,
        replicas: u32,
        other: bool,
        nodes: u32,
    },
    NodeRequest {
        node: u32,
        action: NodeAction,
    },
    LosePower(u32),
    GainPower(u32),
    CutOff(u32),
    /// The first nodes, up to this number, are cut off at the same time.
    CutOffTogether(u32),
    /// A node's agent is suspended.
    Pause {
        node: u32,
        millis: u64,
    },
    /// The messages of a node's agent are delayed from now on.
    Slow {
        node: u32,
        millis: u64,
    },
    Reconnect(u32),
    Crash {
        at: usize,
    },
    /// Each of these replicas of "web" is to move to the next node.
    Rebalance {
        of: Vec<ReplicaIndex>,
    },
    ChangeLeader,
    Stall(u64),
    Time(u64),
}

fn any_node_request() -> impl Strategy<Value = NodeAction> {
    prop::sample::select(vec![
        NodeAction::Cordon,
        NodeAction::Drain,
        NodeAction::Drain,
        NodeAction::Uncordon,
        NodeAction::Remove,
        NodeAction::ForceRemove,
    ])
}

fn any_event() -> impl Strategy<Value = ChaosEvent> {
    prop_oneof![
        3 => (0..5_u8, 0..7_u32, any::<bool>(), 1..=NODES)
            .prop_map(|(version, replicas, other, nodes)| ChaosEvent::Apply { version, replicas, other, nodes }),
        2 => (1..=NODES, any_node_request()).prop_map(|(node, action)| ChaosEvent::NodeRequest { node, action }),
        2 => (1..=NODES).prop_map(ChaosEvent::LosePower),
        2 => (1..=NODES).prop_map(ChaosEvent::GainPower),
        1 => (1..=NODES).prop_map(ChaosEvent::CutOff),
        1 => (2..=NODES).prop_map(ChaosEvent::CutOffTogether),
        1 => (1..=NODES, 0..3_000_u64).prop_map(|(node, millis)| ChaosEvent::Pause { node, millis }),
        1 => (1..=NODES, 0..900_u64).prop_map(|(node, millis)| ChaosEvent::Slow { node, millis }),
        2 => (1..=NODES).prop_map(ChaosEvent::Reconnect),
        2 => (0..8_usize).prop_map(|at| ChaosEvent::Crash { at }),
        2 => prop::collection::vec((0..6_u32).prop_map(ReplicaIndex::new), 1..4).prop_map(|of| ChaosEvent::Rebalance { of }),
        1 => Just(ChaosEvent::ChangeLeader),
        1 => (0..4_000_u64).prop_map(ChaosEvent::Stall),
        6 => (0..6_000_u64).prop_map(ChaosEvent::Time),
    ]
}

fn apply_event(world: &mut World, any_event: &ChaosEvent) {
    match *any_event {
        ChaosEvent::Apply { version, replicas, other, nodes } => {
            let version = ["v1", "v2", "v3", "v4-crash", "v5-never"][usize::from(version)];
            let mut services = vec![("web", service(version, replicas))];
            if other {
                services.extend([
                    ("api", service("v1", 2)),
                    ("log", daemon(version)),
                    ("db", store("v1", replicas / 2)),
                    ("one", singleton(version, 2)),
                ]);
            }
            world.apply(&spec(nodes, &services));
        }
        ChaosEvent::NodeRequest { node, action } => {
            let node = name(&format!("n{node}"));
            world.propose(Command::Node { at: world.time(), node, action });
        }
        ChaosEvent::CutOffTogether(nodes) => {
            for node in 1..=nodes {
                apply_event(world, &ChaosEvent::CutOff(node));
            }
        }
        ChaosEvent::Pause { node, millis } => {
            world.agents.get_mut(format!("n{node}").as_str()).unwrap().paused = world.now + millis;
        }
        ChaosEvent::Slow { node, millis } => {
            world.agents.get_mut(format!("n{node}").as_str()).unwrap().delay = millis;
        }
        ChaosEvent::LosePower(node) => world.agents.get_mut(format!("n{node}").as_str()).unwrap().lose_power(),
        ChaosEvent::GainPower(node) => world.agents.get_mut(format!("n{node}").as_str()).unwrap().powered = true,
        ChaosEvent::CutOff(node) => world.agents.get_mut(format!("n{node}").as_str()).unwrap().connected = false,
        ChaosEvent::Reconnect(node) => world.agents.get_mut(format!("n{node}").as_str()).unwrap().connected = true,
        ChaosEvent::Crash { at } => {
            let now = world.now;
            let mut processes = world.agents.values_mut().flat_map(|agent| agent.node.processes.values_mut());
            if let Some(process) = processes.nth(at) {
                process.crash(now);
            }
        }
        ChaosEvent::Rebalance { ref of } => rebalance(world, of),
        ChaosEvent::ChangeLeader => world.change_leader(),
        ChaosEvent::Stall(millis) => world.stall(millis),
        ChaosEvent::Time(millis) => world.run(millis),
    }
}

fn rebalance(world: &mut World, of: &[ReplicaIndex]) {
    let change = |(index, current): (ReplicaIndex, &Assignment)| {
        let number: u32 = current.node.as_str()[1..].parse().unwrap();
        let to = Assignment { node: name(&format!("n{}", number % NODES + 1)), ..current.clone() };
        let kind = ChangeKind::Move { from: current.node.clone(), to };
        Change { replica: ReplicaId::new(name("web"), index), kind, reason: "why not".into() }
    };
    let placed = world.state.placed.placement().service("web").filter(|(index, _)| of.contains(index));
    let step = RebalanceStep::Start {
        reservations: Vec::new(),
        seen: world.state.version,
        changes: placed.map(change).collect(),
    };
    world.propose(Command::Rebalance { at: world.time(), step });
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn comes_to_rest(happenings in prop::collection::vec(any_event(), 1..25)) {
        let mut world = World::new(NODES);
        for any_event in &happenings {
            apply_event(&mut world, any_event);
        }
        for agent in world.agents.values_mut() {
            agent.powered = true;
            agent.connected = true;
            agent.delay = 0;
            // The agent of a removed node joins again only after a restart.
            agent.restart();
        }
        world.run(2_000);
        for node in 1..=NODES {
            apply_event(&mut world, &ChaosEvent::NodeRequest { node, action: NodeAction::Uncordon });
        }
        world.apply(&spec(NODES, &[("web", service("v9", 5)), ("log", daemon("v9")), ("db", store("v9", 3)), ("one", singleton("v9", 2))]));
        world.until(120_000, World::is_settled);
        prop_assert_eq!(world.state.services["web"].target, crate::declare::unit("v9").revision());
    }

    #[test]
    fn is_the_same_each_time(happenings in prop::collection::vec(any_event(), 1..12)) {
        let run = || {
            let mut world = World::new(NODES);
            for any_event in &happenings {
                apply_event(&mut world, any_event);
            }
            world.state
        };
        prop_assert_eq!(run(), run());
    }
}
