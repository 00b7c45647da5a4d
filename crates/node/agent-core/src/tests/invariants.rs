use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// An event on a node.
#[derive(Debug, Clone)]
enum NodeEvent {
    /// A new node config with these versions of `web/0`, `web/1` and `web/2`; 0 leaves the replica out.
    Plan([u32; 3]),
    /// Time passes, in milliseconds.
    Wait(u64),
    /// The start of a process succeeds or fails.
    Launch(usize, bool),
    /// A process exits.
    End(usize),
    /// A health check succeeds or fails.
    CheckDone(usize, bool),
}

fn steps() -> impl Strategy<Value = Vec<NodeEvent>> {
    let step = prop_oneof![
        [0u32..3, 0u32..3, 0u32..3].prop_map(NodeEvent::Plan),
        (0u64..4_000).prop_map(NodeEvent::Wait),
        (0usize..3, any::<bool>()).prop_map(|(which, good)| NodeEvent::Launch(which, good)),
        (0usize..3).prop_map(NodeEvent::End),
        (0usize..3, any::<bool>()).prop_map(|(which, good)| NodeEvent::CheckDone(which, good)),
    ];
    proptest::collection::vec(step, 0..60)
}

/// The real processes, as opposed to those that the agent knows of.
#[derive(Default)]
struct RealProcesses {
    starting: BTreeSet<String>,
    running: BTreeSet<String>,
    probing: BTreeSet<String>,
}

const IDS: [&str; 3] = ["web/0", "web/1", "web/2"];

fn versions(versions: [u32; 3]) -> NodeConfig {
    let units = versions.map(|version| unit(version, (version == 2).then(health)));
    let desired = IDS.iter().zip(&units).zip(versions).filter(|(_, version)| *version > 0);
    node_config(&desired.map(|((id, unit), _)| (*id, unit)).collect::<Vec<_>>())
}

impl RealProcesses {
    /// Executes the agent's decisions, and asserts that this is possible.
    fn execute(&mut self, world: &mut World) {
        for _ in 0..10 {
            let (actions, due) = world.decide();
            assert!(due.is_none_or(|due| due > world.now) || !actions.is_empty(), "due, and nothing is done");
            if actions.is_empty() {
                return;
            }
            for action in actions {
                match action {
                    Action::Start { id, .. } => {
                        assert!(!self.running.contains(&id.to_string()), "{id} would run twice");
                        assert!(self.starting.insert(id.to_string()), "{id} is being started already");
                    }
                    Action::Stop { id } => {
                        let id = id.to_string();
                        assert!(self.running.contains(&id) || self.starting.contains(&id));
                    }
                    Action::Kill { id } => assert!(self.running.contains(&id.to_string())),
                    Action::Probe { id, .. } => {
                        assert!(self.running.contains(&id.to_string()));
                        assert!(self.probing.insert(id.to_string()), "{id} is asked twice at once");
                    }
                    Action::Remove { id } => {
                        assert!(!self.running.contains(&id.to_string()) && !self.starting.contains(&id.to_string()));
                    }
                }
            }
        }
        panic!("it never comes to rest");
    }

    fn launch(&mut self, world: &mut World, id: &str, good: bool) {
        if self.starting.remove(id) {
            if good {
                self.running.insert(id.to_owned());
                world.on_event(id, started());
            } else {
                world.on_event(id, Event::NotStarted { message: "no".into(), retry: true });
            }
        }
    }

    fn end(&mut self, world: &mut World, id: &str) {
        if self.running.remove(id) {
            self.probing.remove(id);
            world.on_event(id, ended("exited with status 1"));
        }
    }

    fn complete_check(&mut self, world: &mut World, id: &str, is_good: bool) {
        if self.probing.remove(id) {
            world.on_event(id, if is_good { good() } else { bad("no") });
        }
    }
}

proptest! {
    /// Checks that nothing runs twice under any order of events, and that the node converges to exactly the desired replicas.
    #[test]
    fn nothing_runs_twice_and_the_node_converges(steps in steps(), last in [0u32..3, 0u32..3, 0u32..3]) {
        let mut world = World::new(versions([0, 0, 0]));
        let mut truth = RealProcesses::default();
        for step in steps {
            match step {
                NodeEvent::Plan(desired) => world.plan = Some(versions(desired)),
                NodeEvent::Wait(millis) => world.now += Duration::from_millis(millis),
                NodeEvent::Launch(which, good) => truth.launch(&mut world, IDS[which], good),
                NodeEvent::End(which) => truth.end(&mut world, IDS[which]),
                NodeEvent::CheckDone(which, good) => truth.complete_check(&mut world, IDS[which], good),
            }
            truth.execute(&mut world);
        }
        world.plan = Some(versions(last));
        // From here on, all starts and checks succeed, and processes exit when they are stopped.
        for _ in 0..20 {
            truth.execute(&mut world);
            for id in IDS {
                truth.launch(&mut world, id, true);
                truth.complete_check(&mut world, id, true);
                let ending = world.state.report(world.now).into_iter().find(|(_, report)| report.replica.to_string() == id);
                if ending.is_some_and(|(_, report)| {
                    matches!(report.state, icefield_api::ReplicaState::Stopping | icefield_api::ReplicaState::Unhealthy)
                }) {
                    truth.end(&mut world, id);
                }
            }
            world.now += Duration::from_secs(40);
        }
        let desired: BTreeSet<String> = world.plan.iter().flat_map(|node_config| node_config.replicas.keys()).map(ToString::to_string).collect();
        prop_assert_eq!(&truth.running, &desired);
        let report = world.state.report(world.now);
        prop_assert_eq!(report.len(), desired.len());
        prop_assert!(report.iter().all(|(_, report)| report.state == icefield_api::ReplicaState::Healthy));
    }
}
