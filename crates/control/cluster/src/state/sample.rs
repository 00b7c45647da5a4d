//! A small state for tests.

#[path = "../../tests/decisions/recorder.rs"]
mod recorder;

use icefield_api::{Capacity, StateVersion};
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::{Bytes, Cpu, Machine, Node, Revision, Run, Service, Spec, Timestamp, Unit};

use super::{Applied, Command, Proposal, RolloutStep, State};

/// Returns the timestamp `millis` milliseconds after the Unix epoch.
pub(crate) const fn time(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

/// Returns the version of the state that command `number` leads to.
pub(crate) const fn version(number: u64) -> StateVersion {
    StateVersion::new(number)
}

/// A state with the version that its last command led to, also if that changed nothing.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) state: State,
    version: StateVersion,
}

pub(crate) fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().unwrap()
}

pub(crate) fn replica(text: &str) -> ReplicaId {
    text.parse().unwrap()
}

/// Returns a unit that runs `serve` with `version` as its argument, so that each version has its own revision.
pub(crate) fn unit(version: &str) -> Unit {
    Unit::new(Run::Exec { command: vec!["serve".into(), version.into()] }, Cpu::from_millis(100), Bytes::new(1 << 20))
}

pub(crate) fn revision(version: &str) -> Revision {
    unit(version).revision()
}

pub(crate) fn machine() -> Machine {
    Machine::new(Cpu::from_millis(4_000), Bytes::new(1 << 30))
}

pub(crate) fn service(version: &str, replicas: u32) -> Service {
    Service::new(replicas, unit(version))
}

/// Returns a spec with these nodes, and services given by name, version and number of replicas.
pub(crate) fn spec(nodes: &[&str], services: &[(&str, &str, u32)]) -> Spec {
    let mut spec = Spec::empty(name("test"));
    spec.nodes = nodes.iter().map(|node| (name(node), Node { address: None, machine: machine() })).collect();
    let service = |(text, version, replicas): &(&str, &str, u32)| (name(text), service(version, *replicas));
    spec.services = services.iter().map(service).collect();
    spec
}

pub(crate) fn assignment(node: &str, version: &str) -> Assignment {
    Assignment { node: name(node), revision: revision(version), ports: Default::default() }
}

/// Returns the message of a rejection, and panics on any other outcome.
pub(crate) fn rejection_message(applied: Applied) -> String {
    match applied {
        Applied::Rejected(refusal) => refusal.to_string(),
        other => panic!("expected a rejection, got {other:?}"),
    }
}

impl Sample {
    /// Returns a state in which `nodes` have registered and `spec` is applied.
    pub(crate) fn with(nodes: &[&str], spec: &Spec) -> Self {
        let mut sample = Self::default();
        for node in nodes {
            sample.register(node, "10.0.0.1");
        }
        sample.apply(spec);
        sample
    }

    pub(crate) fn command(&mut self, command: impl Into<Proposal>) -> Applied {
        self.version = self.version.next();
        // A command that cannot be read from the log would stop every server.
        let logged = serde_json::to_string(&command.into()).unwrap();
        recorder::record(self.version, &logged);
        self.state.apply(self.version, serde_json::from_str::<Proposal>(&logged).unwrap())
    }

    /// Applies a command that must change something.
    pub(crate) fn done(&mut self, command: Command) {
        let applied = self.command(command);
        assert_eq!(applied, Applied::Done(self.version));
    }

    pub(crate) fn apply(&mut self, spec: &Spec) {
        self.done(Command::Apply { at: time(self.version.get()), spec: Box::new(spec.clone()), expect: None });
    }

    pub(crate) fn register(&mut self, node: &str, address: &str) -> Applied {
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(1 << 30), ports: None };
        let api = "http://127.0.0.1:1".to_owned();
        let drivers = vec!["exec".to_owned()];
        self.command(Command::Register {
            at: time(0),
            node: name(node),
            address: address.into(),
            link: Default::default(),
            api,
            capacity,
            drivers,
            info: Default::default(),
            started: time(1),
        })
    }

    /// Places a replica at its service's target revision.
    pub(crate) fn place(&mut self, text: &str, node: &str) {
        let replica = replica(text);
        let revision = self.state.services[&replica.service].target;
        let to = Assignment { node: name(node), revision, ports: Default::default() };
        self.change(Change { replica, kind: ChangeKind::Place { to }, reason: "new replica".into() });
    }

    pub(crate) fn remove(&mut self, text: &str) {
        let replica = replica(text);
        let from = self.state.placed.get(&replica).unwrap().node.clone();
        self.change(Change { replica, kind: ChangeKind::Remove { from }, reason: "wanted no more".into() });
    }

    fn change(&mut self, change: Change) {
        let seen = self.state.version;
        self.done(Command::Place { at: time(self.version.get()), seen, changes: vec![change] });
    }

    /// Takes a step of the rollout of "web" to `version`.
    pub(crate) fn step(&mut self, version: &str, step: RolloutStep) {
        let to = revision(version);
        self.done(Command::Rollout {
            at: time(self.version.get()),
            service: name("web"),
            to,
            seen: self.state.version,
            step,
        });
    }

    pub(crate) fn generation(&self, node: &str) -> u64 {
        self.state.nodes[node].generation.get()
    }

    pub(crate) fn last_message(&self) -> String {
        self.state.events.back().unwrap().message()
    }
}
