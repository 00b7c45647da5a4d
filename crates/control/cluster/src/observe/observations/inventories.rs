//! The nodes' reports of their volumes.

use icefield_api::VolumeInventory;
use icefield_spec::{Name, Timestamp};

use super::{Budget, Observations};

impl Observations {
    /// Returns a node's last report of its volumes; `None` if it has sent none to this leader.
    pub(crate) fn inventory(&self, node: &Name) -> Option<&VolumeInventory> {
        self.nodes.get(node)?.inventory.as_deref()
    }

    /// Returns the last reports of all nodes that have sent one.
    pub(crate) fn inventories(&self) -> impl Iterator<Item = (&Name, &VolumeInventory)> {
        self.nodes.iter().filter_map(|(node, observed)| Some((node, observed.inventory.as_deref()?)))
    }

    /// Returns a counter that increases whenever a node's volume inventory changes.
    pub(crate) const fn inventory_revision(&self) -> u64 {
        self.inventory_revision
    }

    /// Returns true if another unexpected change of a node's volumes may be recorded now; see [`Budget`].
    pub(crate) fn may_record_volumes(&self, node: &Name, now: Timestamp) -> bool {
        self.budgets.get(node).is_none_or(|budget| budget.volumes.has(now))
    }

    /// Counts an unexpected change of a node's volumes.
    pub(crate) fn record_volumes(&mut self, node: &Name, now: Timestamp) {
        self.budgets.entry(node.clone()).or_insert_with(|| Budget::new(now)).volumes.take(now);
    }
}
