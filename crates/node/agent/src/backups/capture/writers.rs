//! Finds and freezes the replicas that can write to some volumes.

use std::io;
use std::time::{Duration, Instant};

use icefield_plan::VolumeId;
use icefield_runtime::data::{DataDir, ReplicaDir};
use icefield_runtime::freeze::Freeze;
use icefield_runtime::launch::{LaunchSpec, read_spec};
use icefield_runtime::process::lock_holder;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{Activity, CaptureError, Capturer, FREEZE_LIMIT};

/// The interval between checks for the exit of a job's attempt.
const JOB_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Capturer {
    /// Runs `copy` while nothing writes to `volumes`. It gets the time at which the writers are thawed, if there are any. Returns how
    /// long they were frozen. This blocks.
    ///
    /// # Errors
    /// `copy` has failed, or the writers did not stay frozen until it returned.
    pub(crate) fn without_writers(
        &self,
        volumes: &[VolumeId],
        cancelled: &CancellationToken,
        copy: impl FnOnce(Option<Instant>) -> io::Result<()>,
    ) -> Result<Duration, CaptureError> {
        let dirs = self.store.dirs();
        let entered = cancelled.run_until_cancelled(self.gate.enter(volumes, Activity::Freeze));
        let _permit = Handle::current().block_on(entered).ok_or_else(cancellation)?;
        // A frozen attempt would leave half of its work in the backup. The permit holds back the next one.
        while has_running_attempt(dirs, volumes)? {
            if cancelled.is_cancelled() {
                return Err(cancellation().into());
            }
            std::thread::sleep(JOB_POLL_INTERVAL);
        }
        let replicas: Vec<_> = writers(dirs, volumes)?.into_iter().map(|(replica, _)| replica).collect();
        if replicas.is_empty() {
            return Ok(copy(None).map(|()| Duration::ZERO)?);
        }
        let _turn = self.freezing.lock();
        let start = Instant::now();
        let freeze = Freeze::begin(&self.shim, &replicas, FREEZE_LIMIT)?;
        let copied = copy(Some(start + FREEZE_LIMIT));
        freeze.end()?;
        copied.map_err(|error| if start.elapsed() >= FREEZE_LIMIT { CaptureError::TooSlow } else { error.into() })?;
        Ok(start.elapsed())
    }
}

pub(super) fn cancellation() -> io::Error {
    io::Error::other("the backup was cancelled")
}

/// Returns the replicas that use one of `volumes`, unless they are known to have exited.
fn writers(dirs: &DataDir, volumes: &[VolumeId]) -> Result<Vec<(ReplicaDir, LaunchSpec)>, CaptureError> {
    let uses = |spec: &LaunchSpec, id: &VolumeId| spec.incarnation.volumes.values().any(|used| used == id);
    let mut users = Vec::new();
    for (_, replica) in dirs.known_replicas()? {
        if let Ok(spec) = read_spec(&replica)
            && volumes.iter().any(|id| uses(&spec, id))
        {
            users.push((replica, spec));
        }
    }
    for id in volumes {
        if !users.iter().any(|(_, spec)| uses(spec, id)) && lock_holder(&dirs.volume(*id).lock())?.is_some() {
            return Err(CaptureError::UnknownWriter(*id));
        }
    }
    users.retain(|(replica, _)| !replica.exit().exists());
    Ok(users)
}

/// True if `volumes` are those of a job, and an attempt runs. Waiting for a job on a shared volume would hold up the other users.
fn has_running_attempt(dirs: &DataDir, volumes: &[VolumeId]) -> Result<bool, CaptureError> {
    for (replica, spec) in writers(dirs, volumes)? {
        let is_shared = volumes.iter().any(|id| spec.is_of_shared_volume(dirs.volume(*id).root()));
        if spec.once && !is_shared && lock_holder(&replica.lock())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
