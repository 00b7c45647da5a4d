use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::disk::Disk;
use crate::blocking::blocking;

/// The number of free bytes below which a server rejects writes.
const MIN_FREE_BYTES: u64 = 16 << 20;

/// The number of free bytes from which the server accepts writes again.
const RESUME_FREE_BYTES: u64 = 24 << 20;

/// The number of bytes that are reserved for finishing writes if the disk gets full between two checks.
const RESERVE_BYTES: u64 = 8 << 20;

/// The interval between two checks of the disk.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The error returned when a server's disk is nearly full.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk of server {server} is nearly full ({} MiB free at {}), so it rejects writes; free some space: writes \
     resume at {} MiB", free >> 20, path.display(), RESUME_FREE_BYTES >> 20
)]
pub struct DiskFull {
    /// The server's name.
    pub server: String,
    /// The server's directory.
    pub path: PathBuf,
    /// The number of free bytes.
    pub free: u64,
}

/// Watches the free space on the disk for as long as the server runs.
///
/// A server whose disk is nearly full rejects changes, so that none fails halfway.
pub(super) async fn watch(server: String, disk: Arc<dyn Disk>, full: watch::Sender<Option<DiskFull>>) {
    let mut is_reserved = false;
    loop {
        let look = Arc::clone(&disk);
        let free = blocking(move || look.free()).await;
        let was_full = full.borrow().is_some();
        match free {
            Ok(Ok(free)) if free < MIN_FREE_BYTES || was_full && free < RESUME_FREE_BYTES => {
                let now = DiskFull { server: server.clone(), path: disk.path(""), free };
                if !was_full {
                    tracing::error!("{now}");
                }
                full.send_replace(Some(now));
            }
            Ok(Ok(_)) => {
                if was_full {
                    tracing::warn!("disk space recovered; accepting writes again");
                    full.send_replace(None);
                }
                if was_full || !is_reserved {
                    let keep = Arc::clone(&disk);
                    is_reserved = matches!(blocking(move || keep.reserve(RESERVE_BYTES)).await, Ok(Ok(())));
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot determine free disk space"),
            Err(_) => return,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
