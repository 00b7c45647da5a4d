use std::path::Path;
use std::sync::Arc;

use icefield_cluster::State;
use icefield_raft::{DirectoryError, Disk, Member, RestoreError, Restored};
use icefield_secrets::{ClusterKey, RecoveryError, RecoveryKey, ServerKey};

use crate::clock::Clock;
use crate::secrets::KeyFile;

/// The handling of a backup's encrypted data: the secrets, and the CA private key.
#[derive(Debug, Clone, Copy)]
pub enum RestoreSecrets<'a> {
    /// Open it with the `secrets.key` in the new server's directory, if that belongs to a server of the backed-up cluster. Restoring is
    /// rejected if something is sealed and there is no such key.
    Required,
    /// Open it with this key.
    Open(&'a RecoveryKey),
    /// Open the secrets with this key, but drop the CA and all nodes: the cluster becomes a standby on new machines.
    Standby(&'a RecoveryKey),
    /// Drop it. Secrets must then be set again, there will be another CA, and machines must join again.
    Drop,
}

/// Creates the directory of a new group from a backup, as [`icefield_raft::restore`] does, and takes over its `secrets`.
///
/// # Errors
/// The backup is corrupt, the directory cannot be used, or the backup's secrets cannot be opened.
pub fn restore(
    disk: &Arc<dyn Disk>,
    me: Member,
    group: String,
    backup: &[u8],
    secrets: RestoreSecrets<'_>,
) -> Result<Restored, RestoreError> {
    let name = me.name.clone();
    let data = disk.path("");
    let now = Clock::start().now();
    let prepare = |state: &mut State| {
        reseal_secrets(state, &name, &data, secrets)?;
        if let RestoreSecrets::Standby(_) = secrets {
            state.abandon_machines(now);
        }
        Ok(())
    };
    icefield_raft::restore(disk, me, group, now, backup, prepare)
}

/// Returns the error for secrets that cannot be taken over.
fn restore_error(error: RecoveryError) -> RestoreError {
    RestoreError::Rejected(Box::new(error))
}

/// Changes the `state` of a backup so that the server `name` with the directory `data` can open what is sealed in it. The
/// servers of the backed-up cluster cannot open it any more.
///
/// # Errors
/// There is no key, it belongs to another cluster, or the directory cannot be written.
fn reseal_secrets(state: &mut State, name: &str, data: &Path, with: RestoreSecrets<'_>) -> Result<(), RestoreError> {
    let file = KeyFile::of(data);
    let io = |source| RestoreError::from(DirectoryError::Io { path: file.path().to_owned(), source });
    let Some(record) = &state.secrets.key else { return Ok(()) };
    let opened = match with {
        RestoreSecrets::Open(key) | RestoreSecrets::Standby(key) => {
            // The backup may be older than the export.
            state.exported_recovery_key = Some(key.id());
            Some((record.recovery.cluster_key(key).map_err(restore_error)?, ServerKey::generate()))
        }
        RestoreSecrets::Required => file.read().map_err(io)?.and_then(|own| {
            let key = record.granted.values().find_map(|grant| ClusterKey::granted(&own, &grant.sealed).ok())?;
            Some((key, own))
        }),
        RestoreSecrets::Drop => None,
    };
    let Some((key, server)) = opened else {
        let is_needed = !state.secrets.records.is_empty() || !state.trust.is_empty();
        if is_needed && matches!(with, RestoreSecrets::Required) {
            return Err(restore_error(RecoveryError::NoKey(state.secrets.records.len())));
        }
        state.drop_sealed();
        return Ok(());
    };
    let granted = key.grant(&server.public()).map_err(|error| restore_error(error.into()))?;
    Arc::make_mut(&mut state.secrets).grant_key_exclusively(name, server.public(), granted);
    file.write(&server).map_err(io)
}
