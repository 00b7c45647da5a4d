use super::Check;
use super::syntax::{LABEL_HELP, is_label};
use crate::{Bytes, Cpu, Host, IMPLIED_LABELS, Machine, Name};

impl Check<'_> {
    pub(super) fn machines(&mut self) {
        for (path, _, machine) in self.spec.machines_with_paths() {
            self.machine(&path, machine);
        }
        self.addresses();
        self.node_name_conflicts();
    }

    /// Reports invalid addresses of nodes. Other machines are configured with these addresses.
    fn addresses(&mut self) {
        for (name, node) in &self.spec.nodes {
            let Some(address) = &node.address else { continue };
            if let Err(error) = Host::new(address) {
                self.report(format!("nodes.{name}.address"), error.to_string());
            } else if address.starts_with('[') {
                self.report(format!("nodes.{name}.address"), format!("write {address:?} without the brackets"));
            }
        }
    }

    /// Reports conflicts between the names of a pool's nodes and those of nodes that are declared by name.
    fn node_name_conflicts(&mut self) {
        for (pool_name, pool) in &self.spec.pools {
            if Name::new(&format!("{pool_name}-{}", pool.count)).is_err() {
                self.report(format!("pools.{pool_name}"), "the pool name is too long to append node numbers");
            }
        }
        for node in self.spec.nodes.keys() {
            // A pool's name may contain dashes, too, but only the part after the last dash can be the number.
            let Some((pool_name, number)) = node.as_str().rsplit_once('-') else { continue };
            if let Some(pool) = self.spec.pools.get(pool_name)
                && number.parse::<u32>().is_ok_and(|n| n >= 1 && n <= pool.count && n.to_string() == number)
            {
                let message = format!("the name conflicts with node {number} of pool {pool_name:?}");
                self.report(format!("nodes.{node}"), message);
            }
        }
    }

    fn machine(&mut self, path: &str, machine: &Machine) {
        if let Some(base) = &machine.base
            && !self.spec.bases.contains_key(base)
        {
            let help = self.suggestion(base.as_str(), self.spec.bases.keys().map(Name::as_str));
            self.report(format!("{path}.base"), format!("base {:?} not found", base.as_str())).help = help;
        }
        if machine.cpu == Cpu::default() {
            self.report(format!("{path}.cpu"), "a node's cpu must be greater than 0");
        }
        if machine.memory == Bytes::default() {
            self.report(format!("{path}.memory"), "a node's memory must be greater than 0");
        }
        self.check_min_memory(&format!("{path}.memory"), machine.memory, "too little for any replica");
        self.check_extended_resources(&format!("{path}.resources"), &machine.resources);
        self.reserve(path, machine);
        for taint in &machine.taints {
            if !is_label(taint) {
                self.report(format!("{path}.taints"), format!("invalid taint {taint:?}")).help =
                    Some(format!("a taint is {LABEL_HELP}"));
            }
        }
        for (label, value) in &machine.labels {
            if IMPLIED_LABELS.contains(&label.as_str()) {
                self.report(format!("{path}.labels"), format!("label {label:?} is set automatically on every node"));
            } else if label == crate::CLOCK_LABEL {
                self.report(format!("{path}.labels"), format!("the label {label:?} is measured, not declared"));
            } else if !is_label(label) || !is_label(value) {
                let message = format!("invalid label {label:?} = {value:?}");
                self.report(format!("{path}.labels"), message).help = Some(format!("key and value are {LABEL_HELP}"));
            }
        }
        let system = &machine.system;
        let well_formed = system.split('-').count() >= 2
            && system.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        if !well_formed {
            self.report(
                format!("{path}.system"),
                format!("invalid Nix system {system:?}: expected one like \"x86_64-linux\""),
            );
        }
    }

    /// Reports a reserve that is larger than what the node has.
    fn reserve(&mut self, path: &str, machine: &Machine) {
        let reserve = &machine.reserve;
        if reserve.cpu > machine.cpu {
            let message = format!("cannot reserve {} of CPU: the node has only {}", reserve.cpu, machine.cpu);
            self.report(format!("{path}.reserve.cpu"), message);
        }
        if reserve.memory > machine.memory {
            let kept = reserve.memory;
            let all = machine.memory;
            let message = format!("cannot reserve {kept} of memory: the node has only {all}");
            self.report(format!("{path}.reserve.memory"), message);
        }
        for (resource, kept) in &reserve.resources {
            let Some(all) = machine.resources.get(resource) else {
                let help = self.suggestion(resource, machine.resources.keys().map(String::as_str));
                let message = format!("cannot reserve {resource:?}: the node has no such resource");
                self.report(format!("{path}.reserve"), message).help = help;
                continue;
            };
            let at = format!("{path}.reserve.{resource}");
            if self.is_same_kind(&at, *kept, *all) && kept.get() > all.get() {
                self.report(at, format!("cannot reserve {kept}: the node has only {all}"));
            }
        }
    }
}
