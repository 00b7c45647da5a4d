//! Enforces the declared sizes of volumes by measuring them, since few file systems have project quotas turned on.
//!
//! A volume above its size is reported. Its replica is stopped only when the disk runs low, because then it endangers others.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use icefield_fs::untrusted::disk_usage;
use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::data::{DataDir, free_bytes_if_under_pressure};
use icefield_spec::{Bytes, Name};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use super::MEASURE_TIMEOUT;
use crate::agent_loop::AgentEvent;

/// The interval between checks of the free space.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum measurement interval without disk pressure.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// A volume with a declared size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumeLimit {
    replica: ReplicaId,
    key: Name,
    directory: PathBuf,
    size: Bytes,
}

/// The replicas whose volumes exceed their sizes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Oversized {
    /// The key of an oversized volume, by replica.
    pub(crate) volumes: BTreeMap<ReplicaId, Name>,
    /// The replicas that are stopped because they threaten to fill the disk.
    pub(crate) stopped: BTreeMap<ReplicaId, Name>,
}

impl VolumeLimit {
    /// Returns the limits of a node config. The volume of a virtual machine is a disk image, which cannot outgrow its size.
    pub(crate) fn all(dirs: &DataDir, node_config: &NodeConfig) -> Vec<Self> {
        let mut limits = Vec::new();
        for (id, replica) in &node_config.replicas {
            let Some(planned) = node_config.unit(id).filter(|planned| planned.unit.run.vm().is_none()) else {
                continue;
            };
            for (key, volume) in &replica.volumes {
                let Some(size) = planned.unit.volumes.get(key).and_then(|declared| declared.size) else { continue };
                limits.push(Self {
                    replica: id.clone(),
                    key: key.clone(),
                    directory: dirs.volume(volume.id).data(),
                    size,
                });
            }
        }
        limits
    }

    /// Returns the number of bytes by which the volume exceeds its limit.
    fn excess(&self) -> u64 {
        match disk_usage(&self.directory, MEASURE_TIMEOUT) {
            Ok(used) => used.saturating_sub(self.size.get()),
            // Directories that are too deep to measure could hide any amount.
            Err(error) if error.kind() == ErrorKind::QuotaExceeded => u64::MAX,
            Err(error) => {
                let directory = self.directory.display();
                tracing::warn!(throttled = true, %error, "cannot measure {directory}, so its size limit is not enforced");
                0
            }
        }
    }
}

impl Oversized {
    /// Measures volumes. `free` is the free space in bytes, if the disk is low.
    fn detect(limits: Vec<VolumeLimit>, free: Option<u64>) -> Self {
        let mut found = Self::default();
        for limit in limits {
            let excess = limit.excess();
            // A small excess is not what fills the disk.
            if free.is_some_and(|free| excess > free / 10) {
                found.stopped.insert(limit.replica.clone(), limit.key.clone());
            }
            if excess > 0 {
                found.volumes.insert(limit.replica, limit.key);
            }
        }
        found
    }
}

/// Measures the volumes of `limits`, and reports each change to the agent's loop until that exits.
pub(crate) async fn watch_limits(
    dirs: DataDir,
    mut limits: watch::Receiver<Vec<VolumeLimit>>,
    events: mpsc::UnboundedSender<AgentEvent>,
) -> Option<()> {
    let mut reported = Oversized::default();
    let mut due = Instant::now();
    let mut was_disk_low = false;
    let mut measured = Vec::new();
    loop {
        // Each `?` ends the task: the agent's loop has exited, or a panic was printed.
        let current = limits.wait_for(|limits| !limits.is_empty() || !measured.is_empty()).await.ok()?.clone();
        let disk = dirs.volumes();
        let free = spawn_blocking(move || free_bytes_if_under_pressure(&disk)).await.ok()?;
        let is_disk_low = free.is_some();
        let start = Instant::now();
        if start >= due || is_disk_low != was_disk_low || current != measured {
            measured.clone_from(&current);
            was_disk_low = is_disk_low;
            let found = spawn_blocking(move || Oversized::detect(current, free)).await.ok()?;
            // Limit the duty cycle to 1%, or 10% under disk pressure.
            due = start + if is_disk_low { start.elapsed() * 10 } else { MEASURE_INTERVAL.max(start.elapsed() * 100) };
            if found != reported {
                events.send(AgentEvent::VolumesMeasured(found.clone())).ok()?;
                reported = found;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
