use icefield_api::{ErrorBody, ErrorCode, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::VolumeId;
use icefield_spec::Name;

use crate::State;
use crate::reconcile::violated_constraints;

/// Volumes that can move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovableVolumes {
    /// The replica that owns the volumes.
    pub replica: ReplicaId,
    /// The node that currently stores the volumes.
    pub from: Name,
    /// The volumes.
    pub ids: Vec<VolumeId>,
}

/// Checks that the volumes of `owner` can move to `node`, and that their replica can run there.
///
/// # Errors
/// The response to send, with the rules that keep the replica off the node.
pub fn movable_volumes(state: &State, owner: &VolumeOwner, node: &Name) -> Result<MovableVolumes, ErrorBody> {
    let checked = state.check_move(owner, node);
    let (replica, from) = checked.map_err(|refusal| ErrorBody::new(ErrorCode::Conflict, refusal.to_string()))?;
    if let Some(excluded) = violated_constraints(state, &replica, node) {
        let message = format!("{owner} cannot run on {node}, so its volumes stay on {from}");
        let details = excluded.iter().filter(|one| one.nodes > 0).map(|one| format!("{}: {}", one.rule, one.fix));
        return Err(ErrorBody { details: details.collect(), ..ErrorBody::new(ErrorCode::Conflict, message) });
    }
    Ok(MovableVolumes { ids: state.volumes.attached(owner).map(|record| record.id).collect(), replica, from })
}
