//! Adds the WAL up to a point in time to a restored base backup. The replica replays it when it starts.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use icefield_api::{BackupCause, BackupFailure, WalReport};
use icefield_fs::untrusted::Handle;
use icefield_plan::{RecoveryTarget, SnapshotId};
use icefield_restic::{WalArchive, WalChain, WalFile};
use icefield_runtime::time::unix_time;
use icefield_spec::{Bytes, Timestamp};
use tokio::time::{Instant, sleep};

use crate::backups::connection::RepositoryConnection;
use crate::backups::labels::wal_range;
use crate::backups::tasks::{TaskRun, blocking};

/// The time to wait for recent WAL. PostgreSQL completes a segment each minute.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The number of downloads in flight.
const CONCURRENT_DOWNLOADS: usize = 4;

/// WAL that is known to reach its target. Otherwise PostgreSQL would refuse to start, after the switch.
pub(crate) struct Replay<'a> {
    archive: WalArchive<'a>,
    chain: WalChain,
    time: Option<Timestamp>,
}

impl<'a> Replay<'a> {
    /// Finds the WAL from `snapshot` to `target`.
    ///
    /// # Errors
    /// [`BackupCause::OutOfRange`] if it ends before.
    pub(crate) async fn plan(
        connection: &'a RepositoryConnection,
        snapshot: &SnapshotId,
        target: RecoveryTarget,
    ) -> Result<Self, BackupFailure> {
        let (archive, snapshots) =
            tokio::try_join!(connection.wal(), async { Ok(connection.repository.snapshots().await?) })?;
        let range = snapshots.iter().find(|one| one.id == snapshot.as_str()).and_then(wal_range);
        let range = range.ok_or_else(|| BackupFailure::new(BackupCause::SnapshotMissing, snapshot.short()))?;
        let began = Instant::now();
        loop {
            let chain = archive.chain(&archive.list().await?, range.base).await?;
            let RecoveryTarget::Time(time) = target else { return Ok(Self { archive, chain, time: None }) };
            let until = archive.last_commit(&chain).await?;
            if until > Some(time) {
                return Ok(Self { archive, chain, time: Some(time) });
            }
            if unix_time() - time > WalReport::MAX_LAG || began.elapsed() > ARCHIVE_TIMEOUT {
                return Err(icefield_api::WalRange { until, ..range }.missed(snapshot));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes it into the base backup at `data`, which nobody else can reach.
    pub(crate) async fn download(self, run: &TaskRun, data: PathBuf) -> Result<(), BackupFailure> {
        let Self { archive, chain, time } = &self;
        let utc = time.and_then(|time| jiff::Timestamp::from_millisecond(time.millis().cast_signed()).ok());
        // While it starts, PostgreSQL does not know the time zone `Z`.
        let utc = utc.map(|time| time.strftime("%Y-%m-%dT%H:%M:%S%.3f+00").to_string()).unwrap_or_default();
        let (root, target) = (data.clone(), format!("{} {utc}\n", chain.timeline));
        blocking("prepare the recovery", move || {
            fs::create_dir(root.join("replay"))?;
            give_away(&root, "replay")?;
            write(&root, "replay/target", target.as_bytes())?;
            write(&root, "recovery.signal", &[])
        })
        .await?;
        let get = async |file: WalFile| archive.get(file).await.map(|content| (file, content));
        let files = Vec::from_iter(chain.history.iter().chain(&chain.segments).copied().map(get));
        let mut downloads = stream::iter(files).buffered(CONCURRENT_DOWNLOADS);
        while let Some((file, content)) = downloads.try_next().await? {
            let (root, is_last) = (data.clone(), time.is_some() && content.last_commit > *time);
            let size =
                blocking("write the WAL", move || write(&root, &format!("replay/{}", file.name()), &content.bytes))
                    .await?;
            run.progress.send_modify(|progress| {
                progress.total = Bytes::new(progress.total.get().saturating_add(size));
                progress.copied = progress.total;
            });
            if is_last {
                break;
            }
        }
        Ok(())
    }
}

/// Creates a file, and returns the number of bytes that it takes. Most segments of a quiet database end in nearly 16 MiB of zeros.
fn write(data: &Path, name: &str, bytes: &[u8]) -> io::Result<u64> {
    static ZEROS: [u8; 4096] = [0; _];
    let blocks = bytes.chunks(ZEROS.len()).rposition(|block| block != ZEROS).map_or(0, |last| last + 1);
    let used = bytes.len().min(blocks * ZEROS.len());
    let mut file = File::create_new(data.join(name))?;
    file.write_all(&bytes[..used])?;
    file.set_len(bytes.len() as u64)?;
    give_away(data, name).map(|()| used as u64)
}

/// Gives a new file the owner of the others.
fn give_away(data: &Path, name: &str) -> io::Result<()> {
    let model = fs::symlink_metadata(data.join("backup_label"))?;
    Handle::open(&data.join(name))?.set_owner(model.uid(), model.gid())
}
