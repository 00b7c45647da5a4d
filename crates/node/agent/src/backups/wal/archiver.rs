//! Uploads the WAL that a replica leaves in its volume. The replica can write anything there.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{BackupFailure, SecretValue, WalReport};
use icefield_fs::untrusted::Handle;
use icefield_plan::{PlannedRepository, VolumeId};
use icefield_restic::rest::Access;
use icefield_restic::{WalContent, WalFile};
use icefield_runtime::time::unix_time;
use icefield_spec::{Millis, Timestamp};
use tokio::time::sleep;

use crate::backups::connection::{RepositoryConnection, fetch_password};
use crate::backups::tasks::{BackupContext, TaskDirectory, blocking};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The time for which a file may wait without a report. Each change of a report costs a full heartbeat.
const UNREPORTED_WAIT: Millis = Millis::new(60_000);
/// The maximum number of names that are read to find the oldest.
const MAX_NAMES: usize = 100_000;

/// Archives the WAL of `volume` in `repository`, until it is cancelled.
#[tracing::instrument(name = "wal_archiver", skip_all, fields(%volume))]
pub(crate) async fn archive(context: BackupContext, volume: VolumeId, repository: PlannedRepository) {
    let dirs = context.store.dirs().clone();
    let scratch =
        TaskDirectory { path: dirs.incomplete_volumes().join(format!("wal-{volume}-{}", repository.id)), dirs };
    let mut archiver = Archiver { context, repository, password: None, report: WalReport::new(volume) };
    loop {
        let Err(failure) = archiver.run(&scratch.path).await;
        tracing::warn!(%failure, throttled = true, "cannot archive WAL");
        archiver.publish(WalReport { failure: Some(failure), ..archiver.report.clone() });
        sleep(RETRY_DELAY).await;
    }
}

struct Archiver {
    context: BackupContext,
    repository: PlannedRepository,
    /// It is kept, because the servers audit each request for it.
    password: Option<SecretValue>,
    report: WalReport,
}

impl Archiver {
    async fn run(&mut self, scratch: &Path) -> Result<Infallible, BackupFailure> {
        let mut spooled = self.next().await?;
        let password = match self.password.take() {
            Some(password) => password,
            None => fetch_password(&self.context, self.repository.id).await?,
        };
        self.password = Some(password.clone());
        let connection =
            RepositoryConnection::open(&self.context, &self.repository, password, Access::Archive, scratch).await?;
        let archive = connection.wal().await.map_err(|failure| connection.tunnel.explain(failure));
        // The recovery key may have been rotated.
        self.password
            .take_if(|_| archive.as_ref().is_err_and(|failure| failure.cause == icefield_api::BackupCause::WrongKey));
        let archive = archive?;
        loop {
            let reading = Arc::clone(&spooled);
            archive.put(spooled.file, blocking("read the WAL", move || reading.read()).await?).await?;
            blocking("delete archived WAL", move || fs::remove_file(spooled.directory.proc_path().join(&spooled.name)))
                .await?;
            self.publish(WalReport { failure: None, ..self.report.clone() });
            spooled = self.next().await?;
        }
    }

    /// Waits for a file, and returns the oldest.
    async fn next(&mut self) -> Result<Arc<SpooledFile>, BackupFailure> {
        loop {
            let data = self.context.store.dirs().volume(self.report.volume).data();
            let scan = move || match scan(&data) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok((None, None)),
                found => found,
            };
            let (oldest, dropped_at) = blocking("look for WAL", scan).await?;
            let waiting_since =
                oldest.as_ref().map(|oldest| oldest.since).filter(|since| unix_time() - *since > UNREPORTED_WAIT);
            let lineage = oldest.as_ref().map(|oldest| oldest.file.lineage()).or(self.report.lineage);
            self.publish(WalReport { lineage, waiting_since, dropped_at, ..self.report.clone() });
            match oldest {
                Some(oldest) => return Ok(Arc::new(oldest)),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn publish(&mut self, report: WalReport) {
        if self.report != report {
            self.context.wal_events.send(report.clone());
            self.report = report;
        }
    }
}

struct SpooledFile {
    directory: Handle,
    name: OsString,
    file: WalFile,
    last_commit: Option<Timestamp>,
    since: Timestamp,
}

impl SpooledFile {
    fn read(&self) -> io::Result<WalContent> {
        let mut bytes = Vec::new();
        self.directory.child(&self.name)?.read()?.take(WalFile::SIZE as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > WalFile::SIZE {
            return Err(io::Error::other("segments must have 16 MiB"));
        }
        Ok(WalContent { last_commit: self.last_commit, bytes })
    }
}

/// Claims the WAL of the volume at `data`. Returns its oldest file, and the time when one was last dropped.
fn scan(data: &Path) -> io::Result<(Option<SpooledFile>, Option<Timestamp>)> {
    let directory = Handle::open(data)?.child("wal".as_ref())?;
    // Through a symlink, the path of the handle would lead elsewhere.
    if !directory.metadata().is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    let modified = |file: Handle| {
        Timestamp::from_millis(u64::try_from(file.metadata().mtime()).unwrap_or(0).saturating_mul(1_000))
    };
    if directory.child("unclaimed".as_ref()).is_ok() {
        fs::remove_file(directory.proc_path().join("unclaimed"))?;
    }
    let dropped_at = directory.child("dropped".as_ref()).ok().map(modified);
    let parse = |name: OsString| {
        let (file, time) = name.to_str()?.split_once('@')?;
        let time = time.parse::<jiff::Timestamp>().ok().and_then(|time| time.as_millisecond().try_into().ok());
        Some((WalFile::parse(file)?, time.map(Timestamp::from_millis), name))
    };
    let names = fs::read_dir(directory.proc_path())?.take(MAX_NAMES).flatten().map(|entry| entry.file_name());
    let Some((file, last_commit, name)) = names.filter_map(parse).min() else { return Ok((None, dropped_at)) };
    let since = modified(directory.child(&name)?);
    Ok((Some(SpooledFile { directory, name, file, last_commit, since }), dropped_at))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_oldest_file_is_found_and_no_link_is_followed() {
        let [volume, elsewhere] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let spool = elsewhere.path().join("wal");
        fs::create_dir(&spool).unwrap();
        for name in [
            "unclaimed",
            "new",
            "7-000000010000000000000003@",
            "7-000000010000000000000002@1970-01-01T00:00:01.234999Z",
        ] {
            fs::write(spool.join(name), "log").unwrap();
        }
        symlink(&spool, volume.path().join("wal")).unwrap();
        assert!(scan(volume.path()).is_err() && spool.join("unclaimed").exists());

        let oldest = || scan(elsewhere.path()).unwrap().0.unwrap().read();
        assert_eq!(oldest().unwrap().last_commit, Some(Timestamp::from_millis(1_234)));
        assert!(!spool.join("unclaimed").exists());
        symlink("/etc/passwd", spool.join("7-000000010000000000000001@")).unwrap();
        assert!(oldest().is_err());
    }
}
