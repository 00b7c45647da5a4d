//! Loads restored dumps into their replicas.
//!
//! Such a volume is restored empty, with the dump and a [`PendingLoad`] beside its data. As long as that record exists, the replica is
//! not reported as healthy, and so gets no traffic. This depends on neither the servers nor a task, so no cancellation or crash can expose
//! half of the data.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Line, ReplicaReport, ReplicaState};
use icefield_backoff::Backoff;
use icefield_fs::untrusted::{Handle, remove_tree};
use icefield_plan::{ReplicaId, VolumeId};
use icefield_runtime::data::VolumeDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::launch::LaunchSpec;
use parking_lot::Mutex;
use rustix::fs::syncfs;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::Instrument as _;

use super::{DumpError, ReplicaCommand};
use crate::volumes::VolumeHolds;

/// The first and the longest delay after a failed load.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(600));
/// The time for which the first attempt may neither read its input nor exit.
const INITIAL_STALL_TIMEOUT: Duration = Duration::from_secs(3600);

/// `load.json`: the record of a dump that has not been loaded completely.
#[derive(Debug, Serialize, Deserialize)]
struct PendingLoad {
    /// The command that reads the dump from its stdin.
    command: Vec<String>,
    /// True if the volume may have a part of the dump.
    has_started: bool,
}

impl PendingLoad {
    fn read(volume: &VolumeDir) -> io::Result<Option<Self>> {
        record::read(&volume.pending_load()).map_err(io::Error::other)
    }

    /// Updates the record of a volume and returns it, if there is one.
    fn set_started(volume: &VolumeDir, has_started: bool) -> io::Result<Option<Self>> {
        let Some(before) = Self::read(volume)? else { return Ok(None) };
        let pending = Self { has_started, ..before };
        pending.write(volume)?;
        Ok(Some(pending))
    }

    fn write(&self, volume: &VolumeDir) -> io::Result<()> {
        record::write(&volume.pending_load(), self, Durability::PowerLoss).map_err(io::Error::other)
    }
}

/// Records that `command` must load the dump in `staged`, the directory of a future volume.
///
/// # Errors
/// The dump is not a regular file, or the disk cannot be written.
pub(crate) fn prepare_load(staged: &Path, command: &[String]) -> io::Result<()> {
    let volume = VolumeDir::new(staged);
    Handle::open(&volume.dump())?.read()?.set_permissions(Permissions::from_mode(0o600))?;
    PendingLoad { command: command.to_vec(), has_started: false }.write(&volume)
}

/// Declares a volume's data complete, and deletes its dump if it has one.
pub(crate) fn discard_load(volume: &VolumeDir) -> io::Result<()> {
    remove_tree(&volume.pending_load())?;
    // A record that came back after a power loss would get the volume emptied.
    File::open(volume.root())?.sync_all()?;
    remove_tree(&volume.dump())
}

/// The loads on this node.
#[derive(Debug)]
pub(crate) struct DumpLoads {
    holds: VolumeHolds,
    /// See [`crate::AgentConfig::shim_command`].
    shim: Vec<OsString>,
    /// The volumes whose dumps are not loaded yet.
    pending: BTreeSet<VolumeId>,
    loads: BTreeMap<(ReplicaId, VolumeId), LoadTask>,
}

#[derive(Debug)]
struct LoadTask {
    last_error: Arc<Mutex<Option<String>>>,
    task: JoinHandle<()>,
}

impl Drop for LoadTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl DumpLoads {
    pub(crate) const fn new(holds: VolumeHolds, shim: Vec<OsString>) -> Self {
        Self { holds, shim, pending: BTreeSet::new(), loads: BTreeMap::new() }
    }

    /// Starts a load for each volume in `pending` that a replica uses, and cancels all others.
    pub(crate) fn sync(&mut self, pending: &BTreeSet<VolumeId>) {
        self.pending.clone_from(pending);
        let mut desired = BTreeSet::new();
        for (replica, own) in &self.holds.volumes().replicas {
            desired.extend(own.ids.values().filter(|id| pending.contains(id)).map(|id| (replica.clone(), *id)));
        }
        self.loads.retain(|key, _| desired.contains(key));
        for (replica, volume) in desired {
            self.loads.entry((replica.clone(), volume)).or_insert_with(|| {
                let loader = DumpLoader { holds: self.holds.clone(), shim: self.shim.clone(), replica, volume };
                let last_error = Arc::default();
                let task = tokio::spawn(loader.run(Arc::clone(&last_error)).in_current_span());
                LoadTask { last_error, task }
            });
        }
    }

    /// Returns the error of a replica's last failed attempt, as long as its dump is not loaded.
    pub(crate) fn last_error(&self, id: &ReplicaId) -> Option<String> {
        let mut own = self.loads.iter().filter(|((replica, _), _)| replica == id);
        own.find_map(|(_, load)| load.last_error.lock().clone())
    }

    /// Reports a replica whose dump is not loaded yet as not ready, whatever its health check says.
    pub(crate) fn withhold_readiness(&self, report: &mut ReplicaReport, spec: &LaunchSpec) {
        let is_pending = spec.incarnation.volumes.values().any(|id| self.pending.contains(id));
        if !is_pending || report.state != ReplicaState::Healthy {
            return;
        }
        let error = self.last_error(&report.replica);
        report.state = if error.is_some() { ReplicaState::Unhealthy } else { ReplicaState::Running };
        report.message = Some(Line::from(match error {
            Some(error) => format!("cannot load the restored dump, retrying: {error}"),
            None => "loading the restored dump".to_owned(),
        }));
    }
}

struct DumpLoader {
    holds: VolumeHolds,
    shim: Vec<OsString>,
    replica: ReplicaId,
    volume: VolumeId,
}

impl DumpLoader {
    async fn run(self, last_error: Arc<Mutex<Option<String>>>) {
        let mut retries = 0;
        let mut stall_timeout = INITIAL_STALL_TIMEOUT;
        while let Err(error) = self.attempt(stall_timeout).await {
            // Building a large index looks like a hang, so a fixed limit could make a dump impossible to load.
            if matches!(error, DumpError::Stalled(_)) {
                stall_timeout = stall_timeout.saturating_mul(2);
            }
            tracing::error!(replica = %self.replica, %error, "cannot load the restored dump");
            *last_error.lock() = Some(error.to_string());
            self.holds.notify();
            tokio::time::sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        }
        self.holds.notify();
    }

    /// The record is read again after each wait, because an import discards it.
    async fn attempt(&self, stall_timeout: Duration) -> Result<(), DumpError> {
        if self.on_disk(PendingLoad::read).await?.is_some_and(|pending| pending.has_started) {
            let hold = self.holds.hold(&self.replica, "emptying its volume, to load the restored dump again").await?;
            let start_over = move |volume: &VolumeDir| {
                if PendingLoad::read(volume)?.is_some() {
                    empty(volume)?;
                    PendingLoad::set_started(volume, false)?;
                }
                drop(hold);
                Ok(())
            };
            self.on_disk(start_over).await?;
        }
        self.holds.wait_until_healthy(&self.replica).await;
        let Some(pending) = self.on_disk(|volume| PendingLoad::set_started(volume, true)).await? else { return Ok(()) };
        let dump = self.on_disk(|volume| Handle::open(&volume.dump())?.read()).await?;
        tracing::info!(replica = %self.replica, "loading the restored dump");
        let dirs = self.holds.store().dirs();
        let command = ReplicaCommand::new(dirs, &self.shim, &self.replica, self.volume, &pending.command)?;
        command.write_input(dump, stall_timeout).await?;
        self.on_disk(|volume| Ok(syncfs(File::open(volume.data())?)?)).await?;
        Ok(self.on_disk(discard_load).await?)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&VolumeDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let volume = self.holds.store().dirs().volume(self.volume);
        spawn_blocking(move || work(&volume)).await.map_err(io::Error::other)?
    }
}

/// Deletes the files of a volume that nothing uses, and lets an image seed it again.
fn empty(volume: &VolumeDir) -> io::Result<()> {
    for entry in fs::read_dir(volume.data())? {
        remove_tree(&entry?.path())?;
    }
    for entry in fs::read_dir(volume.root())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(VolumeDir::SEEDED_PREFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(syncfs(File::open(volume.data())?)?)
}
