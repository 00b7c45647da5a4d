//! Takes an unchanging copy of volumes that are in use, for restic to read.
//!
//! A capture of files shows all its volumes at one instant, as if their users had been killed then. `files` has the methods, `writers`
//! freezes the users, and `gate` keeps others from starting meanwhile. A capture of a dump has the output of a command that succeeded.

mod directory;
mod error;
mod files;
mod gate;
mod writers;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use icefield_api::CaptureMethod;
use icefield_plan::{ReplicaId, VolumeId};
use icefield_runtime::time::unix_time;
use icefield_spec::{Dump, DumpFormat, Timestamp};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use self::directory::CaptureDirectories;
pub(crate) use self::error::CaptureError;
use self::files::FileCapture;
pub(crate) use self::files::{retry, unreplaced};
pub(crate) use self::gate::{Activity, VolumeGate};
use super::dump::{DumpError, ReplicaCommand, store_stream, store_tar};
use crate::volumes::VolumeStore;

/// The longest time for which a replica is frozen.
pub(crate) const FREEZE_LIMIT: Duration = Duration::from_secs(10);

/// Captures the volumes of this node. Dropping a future cancels its capture.
#[derive(Debug, Clone)]
pub(crate) struct Capturer {
    store: VolumeStore,
    /// See [`crate::AgentConfig::shim_command`].
    shim: Vec<OsString>,
    gate: VolumeGate,
    /// Serializes freezes, because different volumes may have the same users.
    freezing: Arc<Mutex<()>>,
}

/// A copy of some volumes, which is deleted when this is dropped.
#[derive(Debug)]
pub(crate) struct Capture {
    pub(crate) method: CaptureMethod,
    /// The copy has everything that was written before this time.
    pub(crate) began: Timestamp,
    directories: CaptureDirectories,
}

impl Capture {
    /// Returns the directory for a volume. Its only entry is the directory `data`, or for [`CaptureMethod::Dump`] the file `dump`.
    pub(crate) fn directory(&self, id: VolumeId) -> PathBuf {
        self.directories.of(id).root().to_owned()
    }
}

impl Capturer {
    pub(crate) fn new(store: VolumeStore, shim: Vec<OsString>, gate: VolumeGate) -> Self {
        Self { store, shim, gate, freezing: Arc::default() }
    }

    /// Captures the files of `volumes` at one instant. The bytes that it reads are added to `progress`.
    ///
    /// # Errors
    /// A volume is not usable, the disk is full, or the users of the volumes cannot be kept frozen for long enough.
    pub(crate) async fn capture(
        &self,
        volumes: &[VolumeId],
        progress: &Arc<AtomicU64>,
    ) -> Result<Capture, CaptureError> {
        let began = unix_time();
        let directories = self.begin(volumes).await?;
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let capture = FileCapture { capturer: self.clone(), directories, progress: Arc::clone(progress), cancelled };
        let run = move || Ok(Capture { method: capture.run()?, began, directories: capture.directories });
        spawn_blocking(run).await.map_err(io::Error::other)?
    }

    /// Captures the output of a dump command in `replica`. Its bytes are added to `progress`.
    ///
    /// The output goes to the disk first. Restic would take the end of a pipe for the end of the dump, even if this agent was killed.
    ///
    /// # Errors
    /// The replica does not run on `volume`, the command fails or writes nothing, or the disk is full.
    pub(crate) async fn dump(
        &self,
        replica: &ReplicaId,
        volume: VolumeId,
        dump: &Dump,
        progress: &Arc<AtomicU64>,
    ) -> Result<Capture, CaptureError> {
        let began = unix_time();
        let directories = self.begin(&[volume]).await?;
        let command = ReplicaCommand::new(self.store.dirs(), &self.shim, replica, volume, &dump.command)?;
        let method = match dump.format {
            DumpFormat::Stream { .. } => CaptureMethod::Dump,
            _ if command.is_in_vm => return Err(DumpError::TarInVm.into()),
            DumpFormat::Tar | DumpFormat::Postgres => CaptureMethod::Tar,
        };
        let progress = Arc::clone(progress);
        let captured = command.read_output(move |output| {
            let capture = directories.of(volume);
            if method == CaptureMethod::Tar {
                store_tar(output, &directories.dirs.volume(volume), &capture, &progress)?;
            } else {
                store_stream(output, &capture, &progress)?;
            }
            Ok(Capture { method, began, directories })
        });
        Ok(captured.await?)
    }

    /// Checks that `volumes` have their data, and creates empty directories for their capture.
    async fn begin(&self, volumes: &[VolumeId]) -> Result<CaptureDirectories, CaptureError> {
        let permit = self.gate.enter(volumes, Activity::Capture).await;
        let directories = CaptureDirectories::new(self.store.dirs().clone(), volumes.to_vec(), permit);
        let store = self.store.clone();
        let prepare = move || {
            for &id in &directories.volumes {
                let stored = store.inspect(id).ok_or(CaptureError::Unavailable(id))?;
                if stored.metadata.is_none_or(|metadata| metadata.needs_mount && !stored.mounted) {
                    return Err(CaptureError::Unavailable(id));
                }
                if store.has_pending_load(id) {
                    return Err(CaptureError::Loading(id));
                }
            }
            directories.reset()?;
            Ok(directories)
        };
        spawn_blocking(prepare).await.map_err(io::Error::other)?
    }
}
