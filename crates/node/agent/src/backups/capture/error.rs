use std::io;

use icefield_api::{BackupCause, BackupFailure};
use icefield_plan::VolumeId;
use icefield_runtime::freeze::FreezeError;
use icefield_spec::Bytes;

use super::FREEZE_LIMIT;
use crate::backups::dump::DumpError;

/// The reason why a volume could not be captured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaptureError {
    #[error("{0} is missing, damaged or not mounted on this node; see `icefield status`")]
    Unavailable(VolumeId),
    #[error("{0} was replaced or removed during the copy; try again")]
    Replaced(VolumeId),
    #[error("{0} is still being restored from a dump; try again when its replica is healthy")]
    Loading(VolumeId),
    #[error("{0} is in use by a process that this agent does not manage; stop that process")]
    UnknownWriter(VolumeId),
    #[error(
        "a consistent copy needs {needed} on the volume's node, which has {available} to spare; free disk space, or keep volumes on \
         btrfs or XFS"
    )]
    NoSpace { needed: Bytes, available: Bytes },
    #[error(
        "cannot get a consistent copy within a pause of {}s; keep volumes on btrfs, or for a backup, declare a dump()",
        FREEZE_LIMIT.as_secs()
    )]
    TooSlow,
    #[error(transparent)]
    Freeze(FreezeError),
    #[error(transparent)]
    Dump(#[from] DumpError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<CaptureError> for BackupFailure {
    fn from(error: CaptureError) -> Self {
        let cause = match &error {
            CaptureError::NoSpace { .. } => BackupCause::DiskFull,
            CaptureError::Io(error) | CaptureError::Dump(DumpError::Io(error))
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                BackupCause::DiskFull
            }
            CaptureError::Dump(_) => BackupCause::Dump,
            _ => BackupCause::Capture,
        };
        Self::new(cause, error.to_string())
    }
}

impl From<FreezeError> for CaptureError {
    fn from(error: FreezeError) -> Self {
        if error == FreezeError::TimedOut { Self::TooSlow } else { Self::Freeze(error) }
    }
}
