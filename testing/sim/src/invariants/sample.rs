//! Example states for tests of the invariants.

use icefield_api::Capacity;
use icefield_cluster::state::BaseStep;
use icefield_cluster::{Applied, Command, State};
use icefield_spec::{Bytes, Cpu, Name, Timestamp};

use crate::declare::{SpecVariant, name, node_name, system};
use crate::system::SystemView;

/// A state with registered nodes and the first spec.
pub(crate) struct Fleet {
    pub(crate) state: State,
}

impl Fleet {
    pub(crate) fn of(nodes: usize) -> Self {
        let mut fleet = Self { state: State::default() };
        fleet.done(Command::Apply {
            at: Timestamp::EPOCH,
            spec: Box::new(SpecVariant::first().spec(nodes)),
            expect: None,
        });
        for at in 0..nodes {
            let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
            let node = node_name(at);
            let address = String::new();
            let api = String::new();
            let drivers = vec!["exec".to_owned()];
            fleet.done(Command::Register {
                at: Timestamp::EPOCH,
                node,
                address,
                link: Default::default(),
                api,
                capacity,
                drivers,
                info: Default::default(),
                started: Timestamp::from_millis(1),
            });
        }
        fleet
    }

    pub(crate) fn node(&self, at: usize) -> Name {
        node_name(at)
    }

    /// Asks nodes of the first base to run its system.
    pub(crate) fn ask(&mut self, nodes: &[usize]) {
        let step = BaseStep::Advance { nodes: nodes.iter().map(|at| node_name(*at)).collect() };
        self.done(Command::Base { at: Timestamp::from_millis(1), base: name("std"), to: None, seen: None, step });
    }

    /// Marks a node of the first base as ready.
    pub(crate) fn prove(&mut self, at: usize) {
        let step = BaseStep::MarkReady { node: node_name(at) };
        self.done(Command::Base { at: Timestamp::from_millis(1), base: name("std"), to: None, seen: None, step });
    }

    /// Returns the state of a node's system while it is changing to the one it was asked for.
    pub(crate) fn changing(&self, at: usize) -> SystemView {
        let requested_at = self.state.bases["std"]
            .nodes
            .get(&node_name(at))
            .map_or(Timestamp::EPOCH, |requested_at| requested_at.requested_at);
        SystemView { is_changing: true, is_settled: false, is_active: false, requested_at, running: system("v0") }
    }

    pub(crate) fn done(&mut self, command: Command) {
        let applied = self.state.apply(self.state.version.next(), command);
        assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    }
}
