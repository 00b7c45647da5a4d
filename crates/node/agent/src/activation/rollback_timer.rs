//! The agent's side of `nix/rollback.sh`, which rolls a system back if the agent cannot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_runtime::data::record;

use super::attempt::Attempt;

/// The time after the agent's own deadline that it has for its own rollback, in seconds.
const MARGIN: u64 = 120;

#[derive(Debug)]
pub(super) struct RollbackTimer {
    order: PathBuf,
}

impl RollbackTimer {
    pub(super) fn new(data: &Path) -> Self {
        Self { order: data.join("rollback") }
    }

    /// Arms the timer if `attempt` may have changed the machine and is not over, and else disarms it.
    pub(super) fn follow(&self, attempt: &Attempt) -> io::Result<()> {
        match order(attempt) {
            Some(order) => icefield_fs::write_private(&self.order, order.as_bytes()),
            None => {
                record::delete(&self.order).map_err(io::Error::other)?;
                // After a power cut, the order would roll back a confirmed system.
                self.order.parent().map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
            }
        }
    }

    /// True if the timer has begun to roll `attempt` back.
    pub(super) fn has_expired(&self, attempt: &Attempt) -> bool {
        fs::read_to_string(self.order.with_extension("expired")).is_ok_and(|expired| Some(expired) == order(attempt))
    }
}

fn order(Attempt { wanted, before, step, .. }: &Attempt) -> Option<String> {
    if step.is_before_the_switch() || step.state().is_final() {
        return None;
    }
    let seconds = wanted.confirm.duration().as_secs() + MARGIN;
    Some(format!("{} {} {seconds} {}\n", before.as_ref()?.system, wanted.path, wanted.asked.millis()))
}
