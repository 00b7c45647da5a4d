//! Pushes that were interrupted between their apply and their result, because an endpoint died or a token was revoked. Git has reported
//! them as failed, so they are rolled back.

use super::controllers::Pass;

use icefield_api::{RepositoryChange, RepositoryStep};
use icefield_spec::Millis;

use crate::Command;

/// The time for which a step of a push may still be in flight after the push's lease expires.
const LEASE_MARGIN: Millis = Millis::new(2_000);

/// Returns the next command for an interrupted push. A rollback is proposed
/// only once: if it is rejected, the branch is moved to the running commit instead.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, now, .. } = *pass;
    let undone = &mut pass.memory.undone;
    let (name, pending_update) = state.repositories.iter().find_map(|(name, repository)| {
        let pending_update = repository.pending_update.as_ref()?;
        let continues_run = repository
            .queue
            .iter()
            .any(|ticket| ticket.id == pending_update.ticket && ticket.until + LEASE_MARGIN > now);
        (!continues_run).then_some((name, pending_update))
    })?;
    if undone.insert(pending_update.ticket)
        && let Some(undo) = state.roll_back_push(name, pending_update, now)
    {
        return Some(undo);
    }
    undone.remove(&pending_update.ticket);
    let change = RepositoryChange { ticket: pending_update.ticket, step: RepositoryStep::Settle };
    Some(Command::Repository { at: now, name: name.clone(), by: String::new(), change })
}
