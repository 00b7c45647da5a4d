use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::Name;

use super::Observations;

/// The dynamic ports occupied by unmanaged processes, by node.
pub(crate) type ForeignPorts = BTreeMap<Name, BTreeSet<u16>>;

impl Observations {
    /// Returns the dynamic ports that are currently unavailable to replicas.
    pub(crate) fn foreign_ports(&self) -> ForeignPorts {
        let nodes = self.examined_reports().filter(|(_, observed)| !observed.foreign_ports.is_empty());
        nodes.map(|(node, observed)| (node.clone(), observed.foreign_ports.clone())).collect()
    }
}
