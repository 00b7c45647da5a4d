//! Chooses the repository of a backup.

use icefield_api::{BackupCause, BackupFailure, BackupKind};
use icefield_plan::RepositoryId;
use icefield_spec::{BackupTarget, Name};

use crate::State;
use crate::state::{ActivePolicy, BackupRecord, RepositoryRecord, target_node};

/// The number of failed backups after which a repository on a node is replaced. A reboot should not cost a full backup.
const FAILURES_BEFORE_REPLACEMENT: u32 = 3;

pub(super) fn unavailable(holder: &Name) -> BackupFailure {
    BackupFailure::new(BackupCause::Unreachable, format!("node {holder}, which stores the backups, is unavailable"))
}

/// Returns the repository for a backup of a volume on `source`. A new one gets the ID `new_id`.
///
/// # Errors
/// The target is a node, and none is available.
pub(super) fn repository(
    state: &State,
    record: &BackupRecord,
    active: &ActivePolicy,
    source: &Name,
    new_id: RepositoryId,
) -> Result<RepositoryRecord, BackupFailure> {
    let mut known = record.own_repositories().rev().filter(|one| one.key_generation == state.key_generation());
    let BackupTarget::Node { node: declared } = &active.target else {
        let new = || RepositoryRecord::new(new_id, active.target.clone(), active.secrets_namespace.clone());
        return Ok(known.find(|repository| repository.is_in(active)).cloned().unwrap_or_else(new));
    };
    // A backup on the volume's own node would be lost with it.
    let declared = declared.as_ref().filter(|node| *node != source);
    let may_replace =
        record.failures.get(&BackupKind::Backup).is_some_and(|count| *count >= FAILURES_BEFORE_REPLACEMENT);
    let mut skipped = None;
    for (age, repository) in known.enumerate() {
        let Some(holder) = target_node(&repository.target) else { continue };
        let is_member = state.nodes.get(holder).is_some_and(|node| !node.removed) && state.declares(holder.as_str());
        if holder == source || !is_member || declared.is_some_and(|declared| declared != holder) {
            continue;
        }
        if declared.is_none() && builds_untrusted_code(state, holder) {
            continue;
        }
        let is_kept = age == 0 && !may_replace;
        if !state.is_available(holder) {
            if is_kept {
                return Err(unavailable(holder));
            }
            skipped = Some(holder);
        } else if is_kept || !repository.missing {
            return Ok(repository.clone());
        }
    }
    let holder = match declared.or_else(|| choose_holder(state, source, new_id)).or(skipped) {
        Some(holder) if state.is_available(holder) => holder.clone(),
        Some(holder) => return Err(unavailable(holder)),
        None => {
            return Err(BackupFailure::new(BackupCause::NoTarget, format!("no node besides {source} is available")));
        }
    };
    Ok(RepositoryRecord::new(new_id, BackupTarget::Node { node: Some(holder) }, None))
}

/// True if a namespace with `isolation = "vm"` has a taint of `node`, so that an exploit in a build could delete the backups there.
fn builds_untrusted_code(state: &State, node: &Name) -> bool {
    let Some(spec) = state.spec.as_deref() else { return false };
    let Some(node) = spec.fleet_node(node.as_str()).filter(|node| !node.machine.taints.is_empty()) else {
        return false;
    };
    let mut untrusted = spec.namespaces.values().filter(|quota| quota.isolation == icefield_spec::Isolation::Vm);
    untrusted.any(|quota| !quota.taints.is_disjoint(&node.machine.taints))
}

/// Returns another node than `source`, preferably one that is likely to stay. The ID spreads repositories over equally good nodes.
fn choose_holder<'a>(state: &'a State, source: &Name, id: RepositoryId) -> Option<&'a Name> {
    let spec = state.spec.as_deref()?;
    let others = state.nodes.iter().filter(|(node, _)| *node != source && state.is_available(node));
    let others = others.filter(|(node, _)| !builds_untrusted_code(state, node));
    let ranked = others.map(|(node, record)| {
        let is_in_pool = !spec.nodes.contains_key(node);
        ((state.node_conditions.has_full_disk(node), record.draining, is_in_pool, record.link.behind_nat), node)
    });
    let mut ranked: Vec<_> = ranked.collect();
    let best = ranked.iter().map(|(drawbacks, _)| *drawbacks).min()?;
    ranked.retain(|(drawbacks, _)| *drawbacks == best);
    let position = id.to_string().bytes().fold(0, |hash, byte| (hash * 257 + usize::from(byte)) % ranked.len());
    Some(ranked[position].1)
}
