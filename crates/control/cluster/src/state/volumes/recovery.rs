//! Recovery after a restore, when nodes may have newer data and configs than the state.
//!
//! Agents then leave their replicas with volumes untouched, whatever their configs say. The leader compares their reports with the state,
//! and completes the recovery when nothing differs (`reconcile::recovery`).

use icefield_api::{StateVersion, VolumeFault};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::{VolumeProblem, VolumeTable};
use crate::state::event::{EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State, VolumeRejection};

/// A recovery in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The time of the restore.
    pub since: Timestamp,
}

impl VolumeTable {
    /// Marks every copy as missing, until its node reports it.
    pub(in crate::state) fn mark_all_missing(&mut self) {
        for (owner, mut records) in std::mem::take(&mut self.0) {
            for record in &mut records {
                record.fault = Some(VolumeFault::Missing);
                // A volume that was yet to be created at the backup may have got data since, and must not start empty.
                record.preparation = None;
            }
            self.0.insert(owner, records);
        }
    }
}

impl State {
    pub(in crate::state) fn begin_recovery(&mut self, at: Timestamp) {
        if self.spec.is_none() {
            return;
        }
        // Only the nodes' disks record the outcome of these moves.
        self.moves.clear();
        self.end_outages(|_| true);
        self.backups.forget_work();
        // New machines know no more than the state.
        let has_only_new_machines = self.standby.is_some() && self.nodes.values().all(|node| node.removed);
        self.recovery = (!has_only_new_machines).then_some(Recovery { since: at });
        self.refresh_all();
    }

    pub(super) fn end_recovery(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        unplanned: &[(ReplicaId, Name)],
    ) -> Result<Effect, Rejection> {
        if self.recovery.is_none() {
            return Err(VolumeRejection::NotRecovering.into());
        }
        if let Some(conflict) = self.volume_problems().find(VolumeProblem::is_conflict) {
            return Err(VolumeRejection::Contested { owner: conflict.owner.clone() }.into());
        }
        for (replica, node) in unplanned {
            // A singleton, such as one on a Ceph device, must have stopped there before it starts where it is placed.
            if self.is_singleton(replica) {
                self.record_former_holder(replica, node);
                self.placed.remove(version, replica);
            }
        }
        self.recovery = None;
        self.refresh_all();
        self.log(at, EventDetails::Volume(VolumeEvent::Recovered));
        Ok(Effect::Basis)
    }

    pub(in crate::state) fn refresh_all(&mut self) {
        let nodes: Vec<Name> = self.nodes.keys().cloned().collect();
        self.refresh_node_configs(&nodes);
    }
}
