use icefield_placement::{Demand, ReplicaId};
use icefield_spec::{Job, Name, ReplicaIndex, Revision, ServiceName};

use super::demands::Demands;
use crate::State;

/// The part of a job's record that its demands depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobInputs {
    revision: Revision,
    /// The active attempt, and the node that it is placed on or pinned to.
    attempt: Option<(ReplicaIndex, Option<Name>)>,
}

impl JobInputs {
    /// Reads a job's scheduling inputs from the state. Returns `None` for an unknown job.
    pub(super) fn of(state: &State, name: &ServiceName) -> Option<Self> {
        let record = state.jobs.get(name)?;
        let Some((revision, open)) = record.open() else {
            return Some(Self { revision: record.revision, attempt: None });
        };
        let replica = ReplicaId::new(name.clone(), open.index);
        let placed = state.placed.get(&replica).map(|assignment| &assignment.node);
        let node = placed.or_else(|| state.pin_of_revision(&replica, revision)).cloned();
        Some(Self { revision, attempt: Some((open.index, node)) })
    }

    /// Returns the demand of the attempt. Without an attempt it has no replicas, so that the job is not taken for one
    /// that is gone.
    pub(super) fn demands(&self, demands: Demands, state: &State, name: &ServiceName, job: &Job) -> Vec<Demand> {
        let Some(planned) = state.unit(name, self.revision) else { return Vec::new() };
        let indexes = self.attempt.iter().map(|(index, _)| *index).collect();
        let mut demand = demands.demand(self.revision, &planned.unit, &job.as_service(), indexes, None);
        // An attempt never moves, because it would have to start from the beginning.
        if let Some((index, Some(node))) = &self.attempt {
            demand.pins.insert(*index, node.clone());
        }
        vec![demand]
    }
}
