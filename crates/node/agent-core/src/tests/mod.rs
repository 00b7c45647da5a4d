//! Tests the agent's decisions in virtual time.

mod adoption;
mod checks;
mod held;
mod invariants;
mod once;
mod safety;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use icefield_api::{Exit, ReplicaState};
use icefield_plan::Incarnation;
use icefield_plan::{Epoch, NodeConfig, PlannedReplica, PlannedUnit, PlannedVolume, ReplicaId, VolumeId};
use icefield_spec::{Bytes, Cpu, Health, Millis, Port, Probe, RestartPolicy, Run, Unit};

use super::{Action, CheckKind, CheckResult, Event, InitialState, NodeState, NodeTarget, Timings, decide};
use crate::Moment;

fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().unwrap()
}

fn web() -> ReplicaId {
    "web/0".parse().unwrap()
}

/// Returns a unit whose revision depends on `version`.
fn unit(version: u32, health: Option<Health>) -> Unit {
    let run = Run::Exec { command: vec![version.to_string()] };
    Unit { health, stop_grace: Millis::new(2_000), ..Unit::new(run, Cpu::from_millis(100), Bytes::new(1 << 20)) }
}

fn health() -> Health {
    Health {
        probe: Probe::Tcp { port: name("http") },
        interval: Millis::new(1_000),
        timeout: Millis::new(500),
        threshold: 3,
        grace: Millis::new(10_000),
    }
}

fn node_config(replicas: &[(&str, &Unit)]) -> NodeConfig {
    let mut node_config = NodeConfig { address: "10.0.0.1".into(), ..NodeConfig::empty(name("test"), name("n1")) };
    for (id, unit) in replicas {
        let id: ReplicaId = id.parse().unwrap();
        let revision = unit.revision();
        node_config.units.insert(revision, PlannedUnit { service: id.service.clone(), unit: (*unit).clone().into() });
        node_config.replicas.insert(
            id,
            PlannedReplica {
                lineage: None,
                secret_versions: BTreeMap::new(),
                revision,
                ip: None,
                ports: BTreeMap::new(),
                volumes: BTreeMap::new(),
                restart: 0,
                held: false,
                uses: BTreeMap::new(),
                size: None,
            },
        );
    }
    node_config
}

/// A node with virtual time.
struct World {
    state: NodeState,
    plan: Option<NodeConfig>,
    stopped: bool,
    now: Moment,
}

impl World {
    fn new(node_config: NodeConfig) -> Self {
        Self { state: NodeState::new(Timings::default()), plan: Some(node_config), stopped: false, now: Duration::ZERO }
    }

    fn decide(&mut self) -> (Vec<Action>, Option<Moment>) {
        let desired = match &self.plan {
            _ if self.stopped => NodeTarget::Stopped,
            Some(node_config) => NodeTarget::Plan(node_config),
            None => NodeTarget::Unknown,
        };
        decide(desired, &mut self.state, self.now)
    }

    fn on_event(&mut self, id: &str, event: Event) {
        self.state.on_event(&id.parse().unwrap(), event, self.now);
    }

    /// Returns the actions that are decided now, in words.
    fn reconcile(&mut self) -> Vec<String> {
        self.decide().0.iter().map(words).collect()
    }

    /// Moves the time to `millis` and returns the actions that are decided then. Asserts that nothing was due before.
    fn at(&mut self, millis: u64) -> Vec<String> {
        let moment = Duration::from_millis(millis);
        let (early, due) = self.decide();
        assert_eq!(early, [], "before {millis}");
        assert!(due.is_none_or(|due| due >= moment), "due at {due:?}, before {millis}");
        self.now = moment;
        self.reconcile()
    }

    /// Returns when something is due next, in milliseconds.
    fn due(&mut self) -> Option<u128> {
        let (early, due) = self.decide();
        assert_eq!(early, []);
        due.map(|due| due.as_millis())
    }

    /// Returns the state, the restarts and the message of the only replica.
    fn report(&mut self) -> String {
        let report = self.state.report(self.now).remove(0).1;
        let message = report.message.map_or(String::new(), |message| format!(": {message}"));
        format!("{} {}{message}", report.state, report.restarts)
    }
}

fn words(action: &Action) -> String {
    match action {
        Action::Start { id, .. } => format!("start {id}"),
        Action::Stop { id } => format!("stop {id}"),
        Action::Kill { id } => format!("kill {id}"),
        Action::Probe { id, kind: CheckKind::Readiness, .. } => format!("probe {id}"),
        Action::Probe { id, kind: CheckKind::Liveness, .. } => format!("probe liveness {id}"),
        Action::Probe { id, kind: CheckKind::Active, .. } => format!("probe active {id}"),
        Action::Remove { id } => format!("remove {id}"),
    }
}

fn started() -> Event {
    Event::Started { pid: 7 }
}

fn ended(exit_reason: &str) -> Event {
    Event::Exited { exit_reason: exit_reason.into(), exit: Exit { code: None, took: Millis::default() } }
}

fn good() -> Event {
    Event::Checked { kind: CheckKind::Readiness, result: CheckResult::Passed, health: health() }
}

fn bad(why: &str) -> Event {
    Event::Checked { kind: CheckKind::Readiness, result: CheckResult::Failed(why.into()), health: health() }
}

fn found_running(unit: &Unit, was_healthy: bool) -> InitialState {
    InitialState::Running {
        incarnation: incarnation(unit),
        grace: unit.stop_grace,
        drain: super::drain(unit),
        restarts: 4,
        failures: 0,
        pid: 7,
        ran_for: Duration::from_secs(60),
        was_healthy,
        once: unit.once,
    }
}

fn incarnation(unit: &Unit) -> Incarnation {
    Incarnation {
        revision: unit.revision(),
        ports: BTreeMap::new(),
        address: "10.0.0.1".into(),
        ip: None,
        volumes: BTreeMap::new(),
        restart: 0,
        held: false,
    }
}

#[test]
fn only_consecutive_passing_checks_take_the_fast_path() {
    let mut world = World::new(node_config(&[("web/0", &unit(1, Some(health())))]));
    let id = "web/0".parse().unwrap();
    let record_repeat_pass = |world: &mut World| {
        world.state.record_repeat_pass(&id, CheckKind::Readiness, &health(), world.now).map(|next| next.as_millis())
    };
    world.reconcile();
    world.on_event("web/0", started());
    assert_eq!(
        (world.reconcile(), record_repeat_pass(&mut world)),
        (vec!["probe web/0".into()], None),
        "it becomes healthy"
    );
    world.on_event("web/0", good());
    assert_eq!(world.at(1_000), ["probe web/0"]);
    assert_eq!((record_repeat_pass(&mut world), world.due()), (Some(2_000), Some(2_000)));
    assert_eq!(world.at(2_000), ["probe web/0"]);
    world.on_event("web/0", bad("refused"));
    assert_eq!(world.at(3_000), ["probe web/0"]);
    assert_eq!(record_repeat_pass(&mut world), None, "its message has to go");
}

#[test]
fn an_adopted_run_keeps_its_volumes() {
    let unit = unit(1, None);
    let text = format!(r#"{{"revision":"{}","ports":{{}},"address":"10.0.0.1"}}"#, unit.revision());
    let earlier: Incarnation = serde_json::from_str(&text).unwrap();
    let mut node_config = node_config(&[("db/0", &unit)]);
    assert!(earlier.matches_desired(&node_config, &node_config.replicas[&"db/0".parse::<ReplicaId>().unwrap()]));
    let volume = PlannedVolume { id: VolumeId::derive(&0), epoch: Epoch::FIRST, preparation: None };
    node_config.replicas.values_mut().for_each(|replica| replica.volumes = [(name("data"), volume.clone())].into());
    assert!(
        !earlier.matches_desired(&node_config, &node_config.replicas[&"db/0".parse::<ReplicaId>().unwrap()]),
        "those are another one's"
    );
}
