use icefield_api::{
    CopyProgress, CopyState, SCHEMA, VolumeMoveStatus, VolumeOwner, VolumeState, VolumeStatus, Volumes,
};
use icefield_plan::VolumeId;

use crate::State;
use crate::observe::Observations;
use crate::reconcile::{DesiredReplicas, DisruptionBudget, check_cutover};
use crate::state::{Usage, VolumeMove, VolumeRecord};

/// Returns the copies of volumes on the nodes' own disks, by owner and key. Only the leader has observations, and knows the
/// progress of moves.
pub fn volumes(state: &State, seen: Option<&Observations>) -> Volumes {
    let status = |(owner, record): (&VolumeOwner, &VolumeRecord)| VolumeStatus {
        owner: owner.clone(),
        key: record.key.clone(),
        id: record.id,
        epoch: record.epoch,
        node: record.node.clone(),
        state: match record.usage {
            Usage::Attached { .. } if record.fault.is_some() || state.placed_replicas(owner).is_empty() => {
                VolumeState::Waiting
            }
            Usage::Attached { .. } => VolumeState::Used,
            Usage::Orphaned { since, reason } => VolumeState::Orphaned { since, reason },
            Usage::Removing => VolumeState::Removing,
        },
        fault: record.fault.clone(),
        recovery: if record.is_attached() { state.recovery_steps(owner, true) } else { Vec::new() },
        moving: if record.is_attached() {
            state.move_of(owner).map(|running| VolumeMoveStatus {
                to: running.to.clone(),
                since: running.since,
                cutover: running.cutover,
                progress: seen.and_then(|seen| progress(seen, running, record.id)),
                waits_for: seen.filter(|_| running.cutover.is_none()).and_then(|seen| {
                    let wanted = DesiredReplicas::default();
                    check_cutover(state, &mut DisruptionBudget::new(state, seen, &wanted, seen.last_tick()), running)
                        .err()
                }),
            })
        } else {
            None
        },
    };
    let mut volumes: Vec<VolumeStatus> = state.volumes.iter().map(status).collect();
    volumes.sort_by_cached_key(|volume| (volume.owner.clone(), !volume.state.is_attached(), volume.key.clone()));
    Volumes { schema: SCHEMA, volumes, stale: None }
}

fn progress(seen: &Observations, running: &VolumeMove, id: VolumeId) -> Option<CopyProgress> {
    match seen.node(running.to.as_str())?.copy(id, *running.epochs.get(&id)?)? {
        CopyState::Copying(progress) => Some(*progress),
        CopyState::CaughtUp | CopyState::Done | CopyState::Failed { .. } => None,
    }
}
