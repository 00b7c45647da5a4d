//! A cluster that was restored on new machines. It has the original's credentials, and cannot know whether the original is gone. So it
//! writes to nothing that the two share until an operator promotes it.

use std::sync::Arc;

use icefield_api::{Condition, ConditionKind, EventKind, NodeAction, Severity};
use icefield_plan::NodeConfig;
use icefield_spec::{Name, Spec, Timestamp, Unit};

use crate::state::{Effect, State};

impl State {
    /// Cuts the state of a backup off from the machines that it was taken on, and makes it a standby.
    pub fn abandon_machines(&mut self, at: Timestamp) {
        // With another CA, neither cluster accepts a machine of the other.
        Arc::make_mut(&mut self.trust).drop_ca();
        for node in self.nodes.keys().cloned().collect::<Vec<Name>>() {
            let removed = self.node(at, &node, NodeAction::ForceRemove);
            debug_assert!(removed.is_ok(), "nothing prevents the forced removal of a known node");
        }
        self.update_network(true);
        self.volumes.mark_all_missing();
        // The original's alerts are not this cluster's to resolve.
        self.notified.clear();
        self.standby = Some(at);
    }

    /// Returns true if the cluster was restored, and may only be a copy of one that still runs.
    pub const fn is_provisional(&self) -> bool {
        self.standby.is_some() || self.recovery.is_some()
    }

    /// Returns the applied spec, unless the cluster is a standby. It is for tasks that act on other systems in the cluster's name.
    pub fn spec_unless_standby(&self) -> Option<&Arc<Spec>> {
        if self.standby.is_some() { None } else { self.spec.as_ref() }
    }

    /// Returns true if `unit` must not run yet: it would write to the original's NFS export, or fence the original's Ceph client.
    pub(crate) fn awaits_promotion(&self, unit: &Unit) -> bool {
        self.standby.is_some() && unit.volumes.values().any(|volume| !volume.source.is_host())
    }

    /// Removes the replicas that [await promotion](Self::awaits_promotion) from a node's config.
    pub(in crate::state) fn withhold_until_promotion(&self, config: &mut NodeConfig) {
        if self.standby.is_some() {
            config.units.retain(|_, planned| !self.awaits_promotion(&planned.unit));
            config.replicas.retain(|_, replica| config.units.contains_key(&replica.revision));
        }
    }

    pub(super) fn promote(&mut self, at: Timestamp) -> Effect {
        if self.standby.take().is_none() {
            return Effect::Nothing;
        }
        if let Some(record) = &mut self.cluster_backup {
            // No backup was due during the standby, so none is overdue.
            record.status.since = at;
        }
        self.refresh_all();
        self.note(at, vec![(EventKind::Leader, "cluster".into(), "promoted: no longer a standby".into())]);
        Effect::Basis
    }

    pub(super) fn standby_condition(&self) -> Option<Condition> {
        let since = self.standby?;
        let message = "this cluster was restored as a standby: it takes no backups, and sends no other alerts";
        let hint = "restore its volumes with `icefield backup restore --all`; unless this is a rehearsal, run `icefield cluster promote`";
        Some(
            Condition::new(ConditionKind::Standby, Severity::Ticket, "cluster".into(), message.into())
                .hint(hint)
                .since(since),
        )
    }
}
