//! The agent's side of `nix/rollback.sh`, which rolls a system back if the agent cannot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_runtime::data::record;

use super::attempt::Attempt;
use super::step::Step;

/// The grace period after the agent's deadline in which it can roll back by itself, in seconds.
const MARGIN: u64 = 120;

#[derive(Debug)]
pub(super) struct RollbackTimer {
    request: PathBuf,
}

impl RollbackTimer {
    pub(super) fn new(data: &Path) -> Self {
        Self { request: data.join("rollback") }
    }

    /// Arms the rollback timer while `attempt` is unfinished and may have changed the machine. Otherwise disarms it.
    pub(super) fn sync(&self, attempt: &Attempt) -> io::Result<()> {
        match request(attempt) {
            Some(request) => icefield_fs::write_private(&self.request, request.as_bytes()),
            None => {
                record::delete(&self.request).map_err(io::Error::other)?;
                // If the request reappeared after a power cut, it would roll back a confirmed system.
                self.request.parent().map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
            }
        }
    }

    /// True if the timer has begun to roll `attempt` back.
    pub(super) fn has_expired(&self, attempt: &Attempt) -> bool {
        fs::read_to_string(self.request.with_extension("expired"))
            .is_ok_and(|expired| Some(expired) == request(attempt))
    }
}

fn request(Attempt { desired, before, step, .. }: &Attempt) -> Option<String> {
    if step.is_pre_switch() || step.state().is_final() || *step == Step::AwaitContact {
        return None;
    }
    let seconds = desired.confirm.duration().as_secs() + MARGIN;
    let may_reboot = desired.reboot.reboots(true);
    Some(format!(
        "{} {} {seconds} {} {may_reboot}\n",
        before.as_ref()?.system,
        desired.path,
        desired.requested_at.millis()
    ))
}
