use icefield_api::{ErrorBody, ErrorCode, VolumeOwner};
use icefield_plan::VolumeId;
use icefield_spec::{Name, ServiceName};

use crate::State;
use crate::reconcile::violated_constraints;

/// Volumes that can move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovableVolumes {
    /// True if a replica that uses them is placed.
    pub runs: bool,
    /// The services and jobs that share them.
    pub sharing: Vec<ServiceName>,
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
    let (_, from) = checked.map_err(|refusal| ErrorBody::new(ErrorCode::Conflict, refusal.to_string()))?;
    if let Some(excluded) = violated_constraints(state, owner, node) {
        let message = format!("{owner} cannot run on {node}, so its volumes stay on {from}");
        let details = excluded.iter().filter(|one| one.nodes > 0).map(|one| format!("{}: {}", one.rule, one.fix));
        return Err(ErrorBody { details: details.collect(), ..ErrorBody::new(ErrorCode::Conflict, message) });
    }
    let owners = state.moving_with(owner);
    Ok(MovableVolumes {
        runs: owners.iter().any(|owner| !state.placed_replicas(owner).is_empty()),
        sharing: state.volume_group(owner).into_iter().flat_map(|group| group.users).collect(),
        ids: owners.iter().flat_map(|owner| state.volumes.attached(owner)).map(|record| record.id).collect(),
        from,
    })
}
