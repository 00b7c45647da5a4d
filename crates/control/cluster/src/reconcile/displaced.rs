use icefield_placement::{Change, ChangeKind, Engine, Placement, ReplicaId};

/// A replica that a set of changes would displace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{replica} was evicted: {reason}")]
pub struct Displaced {
    replica: ReplicaId,
    /// The engine's explanation.
    reason: String,
}

/// Checks that applying `changes` to `current` yields a converged placement, and returns them with ports assigned. `engine` must hold
/// `current`, and is left unchanged.
///
/// The changes may free capacity for previously unplaced replicas.
///
/// # Errors
/// Another replica would have to change too.
pub(crate) fn fitting(engine: &mut Engine, current: &Placement, changes: &[Change]) -> Result<Vec<Change>, Displaced> {
    engine.accept(changes);
    let further = engine.solve().changes;
    for change in changes {
        engine.set_replica(change.replica.clone(), current.get(&change.replica).cloned());
    }
    let mut fitting = changes.to_vec();
    for further in further {
        let own = fitting.iter_mut().find(|change| change.replica == further.replica);
        match (own.map(|own| &mut own.kind), further.kind) {
            (Some(ChangeKind::Place { to } | ChangeKind::Move { to, .. }), ChangeKind::Replace { to: anew }) => {
                *to = anew;
            }
            (None, ChangeKind::Place { .. }) => {}
            _ => return Err(Displaced { replica: further.replica, reason: further.reason }),
        }
    }
    Ok(fitting)
}
