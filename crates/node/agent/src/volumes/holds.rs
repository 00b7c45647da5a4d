//! Keeps replicas stopped while their volumes are copied or replaced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_plan::{ReplicaId, VolumeId, VolumeSend};
use icefield_spec::{Name, ServiceName};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::VolumeStore;
use crate::outbox::Outbox;

/// The time to wait for a replica to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(900);

/// The local volumes that are available for transfers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NodeVolumes {
    /// The volumes of the replicas that belong here.
    pub(crate) replicas: BTreeMap<ReplicaId, ReplicaVolumes>,
    /// The outgoing volume migrations.
    pub(crate) sends: BTreeMap<VolumeId, OutgoingVolume>,
}

/// The volumes of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaVolumes {
    /// The local volumes, by key.
    pub(crate) ids: BTreeMap<Name, VolumeId>,
    /// The unit that the replica is to run.
    pub(crate) unit: Arc<icefield_spec::Unit>,
    /// True if all users of these volumes were stopped for a volume transfer, and have exited.
    pub(crate) is_quiesced: bool,
    /// True if the replica runs on these volumes, and passes its health check.
    pub(crate) is_healthy: bool,
    /// A running job that shares one of them.
    pub(crate) job: Option<ServiceName>,
}

/// A volume that is migrating to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutgoingVolume {
    pub(crate) send: VolumeSend,
    /// True if its users are stopped and will not restart.
    pub(crate) is_quiesced: bool,
}

/// Coordinates volume transfers with the main loop, which starts and stops replicas.
#[derive(Debug, Clone)]
pub(crate) struct VolumeHolds {
    store: VolumeStore,
    /// The replicas that must not run, each with the reason.
    held: Arc<Mutex<BTreeMap<ReplicaId, &'static str>>>,
    volumes: watch::Sender<NodeVolumes>,
    events: Outbox<()>,
}

/// A guard that keeps a replica stopped until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: VolumeHolds,
    replica: ReplicaId,
}

/// An error while stopping a replica for a volume transfer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HoldError {
    #[error("{0} has no local volumes on this node")]
    NoVolumes(ReplicaId),
    #[error("the volumes of {0} are already being copied or replaced; try again later")]
    Busy(ReplicaId),
    #[error("the job {0} is using a shared volume; try again when its run has finished")]
    JobRuns(ServiceName),
    #[error("timed out waiting for {0} to stop")]
    StopTimeout(ReplicaId),
}

impl VolumeHolds {
    pub(crate) fn new(store: VolumeStore, events: Outbox<()>) -> Self {
        Self { store, held: Arc::default(), volumes: watch::Sender::default(), events }
    }

    pub(crate) const fn store(&self) -> &VolumeStore {
        &self.store
    }

    /// Returns the local volumes, as last published by the main loop.
    pub(crate) fn volumes(&self) -> watch::Ref<'_, NodeVolumes> {
        self.volumes.borrow()
    }

    /// Sets the volumes on this node.
    pub(crate) fn set_volumes(&self, volumes: NodeVolumes) {
        self.volumes.send_if_modified(|before| std::mem::replace(before, volumes.clone()) != volumes);
    }

    /// Returns the replicas that must not run, each with the reason.
    pub(crate) fn reasons(&self) -> BTreeMap<ReplicaId, String> {
        self.lock().iter().map(|(replica, reason)| (replica.clone(), (*reason).to_owned())).collect()
    }

    /// Stops a replica and all that share its volumes, and returns when they have exited. They start again when the returned hold is dropped.
    ///
    /// # Errors
    /// The replica has no volumes here, is held already, or does not exit.
    pub(crate) async fn hold(&self, replica: &ReplicaId, reason: &'static str) -> Result<Hold, HoldError> {
        let mut volumes = self.volumes.subscribe();
        {
            let volumes = volumes.borrow_and_update();
            let own = volumes.replicas.get(replica).ok_or_else(|| HoldError::NoVolumes(replica.clone()))?;
            if let Some(job) = &own.job {
                return Err(HoldError::JobRuns(job.clone()));
            }
            let mut held = self.lock();
            let of_held =
                held.keys().filter_map(|other| volumes.replicas.get(other)).flat_map(|other| other.ids.values());
            if of_held.chain(volumes.sends.keys()).any(|busy| own.ids.values().any(|id| id == busy)) {
                return Err(HoldError::Busy(replica.clone()));
            }
            held.insert(replica.clone(), reason);
        }
        let hold = Hold { holds: self.clone(), replica: replica.clone() };
        self.notify();
        let is_quiesced = |volumes: &NodeVolumes| volumes.replicas.get(replica).is_none_or(|own| own.is_quiesced);
        match tokio::time::timeout(STOP_TIMEOUT, volumes.wait_for(is_quiesced)).await {
            Ok(Ok(volumes)) if volumes.replicas.contains_key(replica) => {}
            Ok(_) => return Err(HoldError::NoVolumes(replica.clone())),
            Err(_) => return Err(HoldError::StopTimeout(replica.clone())),
        }
        Ok(hold)
    }

    /// Waits until a replica with local volumes passes its health check.
    pub(crate) async fn wait_until_healthy(&self, replica: &ReplicaId) {
        let is_healthy = |volumes: &NodeVolumes| volumes.replicas.get(replica).is_some_and(|own| own.is_healthy);
        // Waiting cannot fail, because `self` has the sender.
        let _ = self.volumes.subscribe().wait_for(is_healthy).await;
    }

    /// Wakes the main loop to recheck the holds and rescan the disk.
    pub(crate) fn notify(&self) {
        self.events.send(());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, &'static str>> {
        self.held.lock()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.lock().remove(&self.replica);
        self.holds.notify();
    }
}
