//! Dumps: the commands that write and load them in a replica, and their place on the disk.

mod command;
mod load;
mod store;

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use icefield_archive::ExactUnpackError;
use icefield_plan::ReplicaId;
use icefield_spec::InvalidReference;

pub(super) use self::command::ReplicaCommand;
pub(crate) use self::load::{DumpLoads, discard_load, prepare_load};
pub(super) use self::store::{store_stream, store_tar};
use crate::volumes::HoldError;

/// The reason why a dump could not be written or loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DumpError {
    #[error("{0} is not running; see `icefield status`")]
    NotRunning(ReplicaId),
    #[error(transparent)]
    Variable(#[from] InvalidReference),
    /// The command failed. `errors` is the end of its stderr.
    #[error("{program} failed with {status}{}{errors}", if errors.is_empty() { "" } else { ": " })]
    Failed { program: String, status: ExitStatus, errors: String },
    #[error("the command wrote no data; it must write the dump to stdout")]
    Empty,
    #[error("the command wrote more after the end of its tar archive; it must write a single archive")]
    TrailingData,
    #[error("the command exited before the end of the dump; it must read all of stdin")]
    Unread,
    #[error("the command has neither read its input nor exited for {} minutes", .0.as_secs() / 60)]
    Stalled(Duration),
    #[error("the volume of a VM is a disk image, which cannot be restored from a tar archive; use dump(restore = …)")]
    TarInVm,
    #[error(transparent)]
    Archive(ExactUnpackError),
    #[error(transparent)]
    Hold(#[from] HoldError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
