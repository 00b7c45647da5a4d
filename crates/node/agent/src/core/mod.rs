//! Decides what to do next from the plan and the state of replicas. It uses no process, file or clock: callers pass the time in.

mod backoff;
mod crash_loop;
mod decide;
mod health_state;
mod input;
mod node_state;
mod replica;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use icefield_plan::{NodePlan, PlannedReplica, VolumeId};
use icefield_spec::{Name, Revision};
use serde::{Deserialize, Serialize};

pub use backoff::Timings;
pub(crate) use decide::{Action, NodeTarget, decide};
pub(crate) use health_state::{CheckKind, CheckResult};
pub(crate) use input::{Event, InitialState};
pub(crate) use node_state::NodeState;
pub(crate) use replica::drain;

/// A point in time, as the duration since a fixed start.
pub(crate) type Moment = Duration;

/// The properties that identify a replica's process: if any of them changes, the process is replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incarnation {
    pub(crate) revision: Revision,
    pub(crate) ports: BTreeMap<Name, u16>,
    pub(crate) address: String,
    /// Its volumes on the node's disk, by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) volumes: BTreeMap<Name, VolumeId>,
    /// See [`PlannedReplica::restart`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) restart: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Incarnation {
    pub(crate) fn of(plan: &NodePlan, replica: &PlannedReplica) -> Self {
        Self {
            revision: replica.revision,
            ports: replica.ports.clone(),
            address: plan.address.clone(),
            volumes: replica.volume_ids(),
            restart: replica.restart,
        }
    }

    /// True if the plan still wants the replica to run as this.
    pub(crate) fn is_of(&self, plan: &NodePlan, replica: &PlannedReplica) -> bool {
        self.revision == replica.revision
            && self.ports == replica.ports
            && self.address == plan.address
            && self.volumes == replica.volume_ids()
            && self.restart == replica.restart
    }
}
