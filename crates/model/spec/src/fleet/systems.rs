//! The system types, and so the CPU architectures, that images and closures are needed for.

use std::collections::{BTreeMap, BTreeSet};

use crate::{FleetNode, Machine, Name, Rules, Spec};

impl Spec {
    /// Returns the machines of all nodes and pools.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.values().map(|node| &node.machine).chain(self.pools.values().map(|pool| &pool.machine))
    }

    /// Returns the machines of all nodes and pools, for changing them.
    pub fn machines_mut(&mut self) -> impl Iterator<Item = &mut Machine> {
        let nodes = self.nodes.values_mut().map(|node| &mut node.machine);
        nodes.chain(self.pools.values_mut().map(|pool| &mut pool.machine))
    }

    /// Gives the machines that declare no system type the one that their node has `reported`.
    pub fn assume_systems(&mut self, reported: &BTreeMap<Name, String>) {
        for (name, system) in reported {
            let Some(pool) = self.fleet_node(name.as_str()).map(|node| node.pool.cloned()) else { continue };
            let machine = match pool {
                Some(pool) => self.pools.get_mut(&pool).map(|pool| &mut pool.machine),
                None => self.nodes.get_mut(name).map(|node| &mut node.machine),
            };
            if let Some(machine) = machine {
                machine.system = machine.actual_system(system).to_owned();
            }
        }
    }

    /// Returns the system types of the fleet. [`FleetSystems::of`] narrows them down for a workload.
    pub fn systems(&self) -> FleetSystems<'_> {
        FleetSystems { spec: self, all: self.machines().map(|machine| machine.system.clone()).collect() }
    }
}

/// The system types of a fleet's machines.
#[derive(Debug)]
pub struct FleetSystems<'a> {
    spec: &'a Spec,
    all: BTreeSet<String>,
}

impl FleetSystems<'_> {
    /// Returns the system types of the machines whose labels and taints `rules` admit. If the file shows none, because the labels are
    /// known only at run time, it returns all.
    pub fn of(&self, rules: &Rules) -> BTreeSet<String> {
        if self.all.len() < 2 {
            return self.all.clone();
        }
        // A pool that is empty now may grow.
        let empty_pools = self.spec.pools.iter().filter(|(_, pool)| pool.count == 0);
        let empty_pools = empty_pools.map(|(name, pool)| FleetNode {
            name: name.clone(),
            address: None,
            pool: Some(name),
            machine: &pool.machine,
        });
        let mut admitted = BTreeSet::new();
        for node in self.spec.fleet().chain(empty_pools) {
            if !admitted.contains(&node.machine.system) && rules.admits(&node.labels(), &node.machine.taints) {
                admitted.insert(node.machine.system.clone());
            }
        }
        if admitted.is_empty() { self.all.clone() } else { admitted }
    }
}

impl Rules {
    /// True if a node with these labels and taints meets all `require` rules, and is tolerated.
    pub fn admits(&self, labels: &BTreeMap<String, String>, taints: &BTreeSet<String>) -> bool {
        self.require.iter().all(|(label, condition)| condition.admits(labels.get(label).map(String::as_str)))
            && taints.iter().all(|taint| self.tolerate.contains(taint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, Condition, Cpu, Node};

    #[test]
    fn a_workload_needs_the_reported_systems_of_the_nodes_that_may_run_it() {
        let name = |text: &str| Name::new(text).unwrap();
        let mut spec = Spec::empty(name("c"));
        for node in ["a", "b", "c"] {
            spec.nodes
                .insert(name(node), Node { address: None, machine: Machine::new(Cpu::default(), Bytes::default()) });
        }
        spec.nodes.get_mut("c").unwrap().machine.taints.insert("slow".into());
        spec.assume_systems(&[(name("b"), "aarch64-linux".into()), (name("c"), "riscv64-linux".into())].into());
        let systems = |rules: &Rules| Vec::from_iter(spec.systems().of(rules)).join(" ");
        let requiring = |label: &str, value| Rules {
            require: [(label.into(), Condition::one_of([value]))].into(),
            ..Rules::default()
        };
        assert_eq!(systems(&Rules::default()), "aarch64-linux x86_64-linux");
        assert_eq!(systems(&requiring("node", "b")), "aarch64-linux");
        assert_eq!(systems(&requiring("zone", "from-the-cloud")), "aarch64-linux riscv64-linux x86_64-linux");
    }
}
