use std::collections::BTreeMap;

use icefield_plan::{Fleet, Generation, NodeConfig, PlannedUnit, node_config};
use icefield_spec::{Bytes, Cpu, FleetNode, Machine, Name, Revision};

use crate::state::State;

impl State {
    /// Returns the newest generation of `node`; `None` if no spec has declared the node since it registered.
    ///
    /// The config is not stored: it is derived from the rest of the state.
    pub fn node_config(&self, node: &Name) -> Option<Generation> {
        let record = self.nodes.get(node)?;
        Some(Generation { number: record.generation, hash: record.hash?, config: self.plan(node)? })
    }

    /// Returns the generation that the agent of `node` gets: the newest one, but none while the node is evacuated.
    pub fn offered_config(&self, node: &Name) -> Option<Generation> {
        if self.unreachable.contains_key(node) { None } else { self.node_config(node) }
    }

    /// Starts a new generation for each of `nodes` whose config has changed.
    pub(in crate::state) fn refresh_node_configs<'n>(&mut self, nodes: impl IntoIterator<Item = &'n Name>) {
        let nodes: Vec<&Name> = nodes.into_iter().collect();
        let keepers =
            if self.standbys.is_empty() { Vec::new() } else { self.standby_keepers(&nodes.iter().copied().collect()) };
        for node in nodes.into_iter().map(|node| -> &Name { node }).chain(&keepers) {
            self.allocate_replica_addresses(node);
            let Some(hash) = self.plan(node).map(|plan| plan.hash()) else { continue };
            if let Some(record) = self.nodes.get_mut(node)
                && record.hash != Some(hash)
            {
                record.generation = record.generation.next();
                record.hash = Some(hash);
            }
        }
    }

    fn plan(&self, node: &Name) -> Option<NodeConfig> {
        let mut plan = self.config_without_system(node)?;
        plan.nixos = self.planned_system(node);
        self.withhold_until_promotion(&mut plan);
        self.fill_teams(&mut plan);
        self.fill_network(&mut plan);
        self.fill_volumes(&mut plan);
        self.fill_restarts(&mut plan);
        self.fill_sizes(&mut plan);
        self.fill_vrrp_peers(&mut plan);
        self.fill_gateway_secrets(&mut plan);
        self.fill_live_secrets(&mut plan);
        self.fill_standbys(&mut plan);
        Some(plan)
    }

    fn config_without_system(&self, node: &Name) -> Option<NodeConfig> {
        let spec = self.spec.as_deref()?;
        let record = self.nodes.get(node)?;
        let mut units: BTreeMap<Revision, PlannedUnit> = BTreeMap::new();
        for (replica, assignment) in self.placed.on_node(node.as_str()) {
            if let Some(unit) = self.unit(&replica.service, assignment.revision) {
                units.insert(assignment.revision, unit.clone());
            }
        }
        let addresses = BTreeMap::from([(node.clone(), record.address.clone())]);
        let fleet = Fleet { spec, units: &units, addresses: &addresses };
        let replicas = self.placed.on_node(node.as_str()).map(|(replica, assignment)| (replica.clone(), assignment));
        let replicas = replicas.filter(|(replica, _)| !self.is_stopped_for_restore(replica));
        if let Some(declared) = spec.fleet_node(node.as_str()) {
            let system = declared.machine.actual_system(&record.info.system).to_owned();
            return Some(NodeConfig { system, ..node_config(&fleet, &declared, replicas) });
        }
        // A node that is no longer declared must stop its replicas. One that was never declared is left alone.
        record.hash?;
        let machine = Machine::new(Cpu::default(), Bytes::default());
        let left = FleetNode { name: node.clone(), address: None, pool: None, machine: &machine };
        Some(node_config(&fleet, &left, replicas))
    }
}

#[cfg(test)]
mod tests {
    use crate::state::State;
    use crate::state::sample::{Sample, name, spec};

    #[test]
    fn rises_only_for_the_nodes_that_a_change_touches() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]));
        assert_eq!(sample.generation("n1"), 1);
        sample.place("web/0", "n1");
        assert_eq!((sample.generation("n1"), sample.generation("n2")), (2, 1));
        sample.apply(&spec(&["n1", "n2", "n3"], &[("web", "a", 2), ("api", "a", 2)]));
        assert_eq!((sample.generation("n1"), sample.generation("n2")), (2, 1));
        let plan = sample.state.node_config(&name("n1")).unwrap();
        assert_eq!(plan.hash, plan.config.hash());
        assert_eq!(plan.config.replicas.len(), 1);
        assert_eq!(plan.config.units.len(), 1);
    }

    #[test]
    fn there_is_none_before_a_spec_declares_the_node() {
        let mut sample = Sample::with(&["n1", "other"], &spec(&["n1"], &[]));
        assert!(sample.state.node_config(&name("other")).is_none());
        assert!(sample.state.node_config(&name("unknown")).is_none());
        assert!(State::default().node_config(&name("n1")).is_none());
        sample.apply(&spec(&["n1", "other"], &[]));
        assert_eq!(sample.generation("other"), 1);
    }

    #[test]
    fn an_undeclared_node_gets_an_empty_config() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 1)]));
        sample.place("web/0", "n1");
        sample.apply(&spec(&["n2"], &[("web", "a", 1)]));
        let before = sample.generation("n1");
        sample.remove("web/0");
        assert!(sample.generation("n1") > before);
        assert!(sample.state.node_config(&name("n1")).unwrap().config.replicas.is_empty());
    }
}
