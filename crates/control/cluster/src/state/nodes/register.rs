use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{Capacity, NodeInfo};
use icefield_plan::{GenerationNumber, NodeLink};
use icefield_spec::{FleetNode, Machine, Name, Size, Timestamp};

use crate::state::event::{EventDetails, NodeEvent};
use crate::state::{Effect, NodeRecord, State};

/// The facts that an agent registers its node with.
#[derive(Debug)]
pub(in crate::state) struct NodeFacts {
    pub(in crate::state) address: String,
    pub(in crate::state) api: String,
    pub(in crate::state) link: NodeLink,
    pub(in crate::state) capacity: Capacity,
    pub(in crate::state) drivers: Vec<String>,
    pub(in crate::state) info: Arc<NodeInfo>,
    pub(in crate::state) started: Timestamp,
}

impl State {
    /// Returns the CPU and memory that a node has for replicas: as declared, or else as its agent has reported.
    pub fn node_size(&self, node: &FleetNode<'_>) -> Size {
        let machine = node.machine;
        let Some(record) = self.nodes.get(&node.name) else { return Size { cpu: machine.cpu, memory: machine.memory } };
        Size {
            cpu: if machine.detect_cpu { record.capacity.cpu } else { machine.cpu },
            memory: if machine.detect_memory { Machine::usable_memory(record.capacity.memory) } else { machine.memory },
        }
    }

    /// Records the facts of a node.
    pub(in crate::state) fn register(&mut self, at: Timestamp, node: Name, facts: NodeFacts) -> Effect {
        let NodeFacts { address, api, link, capacity, drivers, info, started } = facts;
        let event = match self.nodes.get_mut(&node) {
            None => {
                let record = NodeRecord {
                    address,
                    api,
                    capacity,
                    drivers,
                    info,
                    started,
                    link,
                    subnet: None,
                    replica_addresses: BTreeMap::new(),
                    lost: false,
                    removed: false,
                    cordoned: false,
                    draining: false,
                    forced: false,
                    clock: None,
                    generation: GenerationNumber::NONE,
                    hash: None,
                };
                self.nodes.insert(node.clone(), record);
                NodeEvent::Joined
            }
            Some(record) => {
                let again = std::mem::take(&mut record.removed);
                let same = record.address == address
                    && record.api == api
                    && record.link == link
                    && record.capacity == capacity
                    && record.drivers == drivers
                    && record.info.system == info.system;
                let has_other_info = std::mem::replace(&mut record.info, Arc::clone(&info)) != info;
                if same && !again && record.started == started {
                    // The results of driver checks follow each start. A failed one is a condition, and needs no event.
                    return if has_other_info { Effect::Basis } else { Effect::Nothing };
                }
                let moved = record.address != address;
                // A lost node is not back yet: its replicas must be known first.
                record.lost &= !again;
                record.address = address;
                record.api = api;
                record.link = link;
                record.capacity = capacity;
                record.drivers = drivers;
                record.started = started;
                match (again, moved, same) {
                    (true, ..) => NodeEvent::Rejoined,
                    (false, true, _) => NodeEvent::Moved { address: record.address.clone() },
                    (false, false, false) => NodeEvent::Changed,
                    (false, false, true) => NodeEvent::AgentRestarted,
                }
            }
        };
        if !self.nodes[&node].lost {
            self.end_outages(|other| *other == node);
        }
        self.join_network(&node);
        // Other nodes copy volumes from the URL of its agent.
        let moving = self.moving_nodes();
        self.refresh_node_configs(moving.iter().chain([&node]));
        self.refresh_node_configs(&self.backup_clients());
        self.refresh_node_configs(&self.vrrp_peers_of_node(&node));
        self.log(at, EventDetails::Node { node, event });
        Effect::Basis
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;

    use crate::state::sample::{Sample, name, spec, time};
    use crate::state::{Applied, Command};

    #[test]
    fn the_same_facts_again_change_nothing() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let version = sample.state.version;
        assert_eq!(sample.register("n1", "10.0.0.1"), Applied::Unchanged(version));
        assert_eq!(sample.state.version, version);
    }

    #[test]
    fn another_address_is_a_new_generation() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.register("n1", "10.9.9.9");
        assert_eq!(sample.generation("n1"), 2);
        assert_eq!(sample.state.node_config(&name("n1")).unwrap().config.address, "10.9.9.9");
        assert_eq!(sample.last_message(), "address changed to 10.9.9.9");
    }

    #[test]
    fn a_node_gets_the_images_and_closures_of_the_architecture_that_it_reports() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let mut heartbeat = crate::observe::sample::heartbeat(Vec::new());
        heartbeat.info.system = "aarch64-linux".into();
        sample.done(crate::observe::registration(&sample.state, &name("n1"), &heartbeat, time(1)).unwrap());
        assert_eq!(sample.state.node_config(&name("n1")).unwrap().config.system, "aarch64-linux");
    }

    #[test]
    fn a_lost_node_that_registers_is_still_to_show_what_it_has() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.done(Command::Lease { at: time(1), node: name("n1"), lost: true, reason: "silent".into() });
        sample.register("n1", "10.0.0.9");
        assert!(sample.state.nodes["n1"].lost);
        assert_eq!(sample.last_message(), "address changed to 10.0.0.9");
    }

    #[test]
    fn a_removed_node_that_registers_continues_where_it_was() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.register("n1", "10.9.9.9");
        let number = sample.generation("n1");
        sample.done(Command::Node { at: time(1), node: name("n1"), action: NodeAction::ForceRemove });
        sample.register("n1", "10.0.0.1");
        let record = &sample.state.nodes["n1"];
        assert!(!record.lost && !record.removed);
        assert_eq!((sample.last_message().as_str(), record.generation.get()), ("rejoined", number + 1));
    }
}
