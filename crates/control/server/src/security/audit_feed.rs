use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_backoff::Backoff;
use icefield_fs::write_private;
use icefield_spec::Revision;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::AuditSink;
use super::audit_sink::AuditExportError;

/// Sends the entries of a server's audit file to a sink, in order and at least once.
///
/// The file is the queue. It has every entry, however far the sink is behind, so nothing waits in memory and no server
/// waits for a sink. The sink's position is stored beside the file.
pub(crate) struct AuditFeed {
    file: PathBuf,
    position_file: PathBuf,
    sink: AuditSink,
}

/// A sink's position in the audit file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct FeedPosition {
    /// The sequence number of the last entry delivered to the sink.
    number: u64,
    /// The offset of the next entry in bytes, unless the file was replaced since.
    offset: u64,
}

/// Entries to send, and the sink's position after them.
#[derive(Debug, PartialEq, Eq)]
struct Batch {
    lines: String,
    end: FeedPosition,
}

/// The maximum number of bytes that are sent at once, unless a single entry is longer.
const BATCH: u64 = 256 << 10;

impl AuditFeed {
    /// The minimum and maximum backoff for retrying a failed batch.
    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

    /// Creates a feed from the audit file `file` to `sink`.
    pub(crate) fn new(file: PathBuf, sink: AuditSink) -> Self {
        // Each sink has its own position file. It is named after a hash, because a sink's URL may contain a password.
        let id = match &sink {
            AuditSink::Syslog(_) => sink.to_string(),
            AuditSink::Http { url, .. } => url.clone(),
        };
        let position_file = file.with_file_name(format!("audit-sent-{}.json", Revision::of(&id).short()));
        Self { file, position_file, sink }
    }

    /// Sends entries until the sender of `written` is dropped; `written` changes whenever the file gets entries.
    #[tracing::instrument(name = "audit_export", skip_all)]
    pub(crate) async fn run(self, mut written: watch::Receiver<u64>) {
        let known = std::fs::read(&self.position_file).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let mut position: FeedPosition = known.unwrap_or_default();
        let mut retries = 0;
        loop {
            written.borrow_and_update();
            match self.step(position).await {
                Ok(Some(end)) => {
                    if retries > 0 {
                        tracing::info!(sink = %self.sink, "audit log export has recovered");
                    }
                    position = end;
                    retries = 0;
                }
                Ok(None) => {
                    if written.changed().await.is_err() {
                        return;
                    }
                }
                Err(reason) => {
                    if retries == 0 {
                        tracing::warn!(sink = %self.sink, %reason, "cannot export the audit log; retrying");
                    }
                    tokio::time::sleep(Self::BACKOFF.delay(retries)).await;
                    retries += 1;
                }
            }
        }
    }

    /// Sends the next batch and returns the position after it; `None` if there is nothing to send.
    async fn step(&self, position: FeedPosition) -> Result<Option<FeedPosition>, AuditExportError> {
        let file = self.file.clone();
        let batch = tokio::task::spawn_blocking(move || next(&file, position)).await?;
        let Some(Batch { lines, end }) = batch? else { return Ok(None) };
        self.sink.send(lines).await?;
        let text = serde_json::to_vec(&end).map_err(io::Error::from)?;
        let position_file = self.position_file.clone();
        let written = tokio::task::spawn_blocking(move || write_private(&position_file, &text)).await;
        // If the position is lost, the entries are sent again.
        if let Err(error) = written.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "cannot write {}", self.position_file.display());
        }
        Ok(Some(end))
    }
}

/// Reads the entries after `position`; `None` if there are none yet.
fn next(path: &Path, position: FeedPosition) -> io::Result<Option<Batch>> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let is_same = position.offset == 0 || follows(&mut file, position)?;
    let mut offset = if is_same { position.offset } else { 0 };
    while let Some(whole) = whole_lines(&mut file, offset)? {
        offset += whole.len() as u64;
        let mut batch = Batch { lines: String::new(), end: FeedPosition { number: position.number, offset } };
        for line in whole.split_inclusive(|byte| *byte == b'\n') {
            // A line that was corrupt on the disk must not be sent as an entry.
            let Some(number) = number(line).filter(|number| *number > position.number) else { continue };
            batch.lines.push_str(&String::from_utf8_lossy(line));
            batch.end.number = number;
        }
        if !batch.lines.is_empty() {
            return Ok(Some(batch));
        }
    }
    Ok(None)
}

/// Reads whole lines from `offset` on, up to a batch's size; `None` if there is no whole line yet.
fn whole_lines(file: &mut File, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let mut max = BATCH;
    loop {
        let mut content = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        file.take(max).read_to_end(&mut content)?;
        match content.iter().rposition(|byte| *byte == b'\n') {
            Some(end) => {
                content.truncate(end + 1);
                return Ok(Some(content));
            }
            // The line is longer than a batch.
            None if content.len() as u64 == max => max *= 2,
            None => return Ok(None),
        }
    }
}

/// Returns true if the last entry before the position's offset has the position's number. Otherwise the file was rotated or truncated.
fn follows(file: &mut File, position: FeedPosition) -> io::Result<bool> {
    if file.metadata()?.len() < position.offset {
        return Ok(false);
    }
    let start = position.offset.saturating_sub(BATCH);
    file.seek(SeekFrom::Start(start))?;
    let mut before = Vec::new();
    file.take(position.offset - start).read_to_end(&mut before)?;
    Ok(before.rsplit(|byte| *byte == b'\n').find_map(number) == Some(position.number))
}

fn number(line: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Numbered {
        number: u64,
    }
    serde_json::from_slice::<Numbered>(line).ok().map(|entry| entry.number)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    fn lines(numbers: std::ops::RangeInclusive<u64>) -> String {
        numbers.map(|number| format!("{{\"number\":{number},\"actor\":\"user anna\"}}\n")).collect()
    }

    fn all(path: &Path, mut position: FeedPosition) -> (String, FeedPosition) {
        let mut sent = String::new();
        while let Some(batch) = next(path, position).unwrap() {
            sent += &batch.lines;
            position = batch.end;
        }
        (sent, position)
    }

    #[test]
    fn every_entry_comes_once_and_in_order_though_the_file_is_replaced() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().join("audit.jsonl");
        assert_eq!(next(&path, FeedPosition::default()).unwrap(), None);
        fs::write(&path, lines(1..=10_000) + "{\"number\":10001,").unwrap();
        let (sent, position) = all(&path, FeedPosition::default());
        assert!(sent == lines(1..=10_000), "{} bytes", sent.len());
        assert_eq!(all(&path, position), (String::new(), position), "what is half written waits");
        // The file was rotated, and the new one, which begins with 10001, is longer than the old one.
        fs::write(&path, lines(10_001..=25_000)).unwrap();
        let (sent, position) = all(&path, position);
        assert!(sent == lines(10_001..=25_000), "{} bytes", sent.len());
        // The old content was copied back.
        fs::write(&path, lines(1..=25_001)).unwrap();
        assert_eq!(all(&path, FeedPosition { offset: 7, ..position }).0, lines(25_001..=25_001));
    }

    #[test]
    fn a_damaged_line_and_an_endless_one_stop_nothing() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().join("audit.jsonl");
        fs::write(&path, format!("{}garbage\n{}\n{}", lines(1..=1), "x".repeat(1 << 20), lines(2..=2))).unwrap();
        assert_eq!(all(&path, FeedPosition::default()).0, lines(1..=2));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_syslog_that_comes_late_gets_everything_and_a_restart_sends_only_what_is_new() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().join("audit.jsonl");
        let socket = data_dir.path().join("log");
        fs::write(&path, lines(1..=2)).unwrap();
        let feed = || AuditFeed::new(path.clone(), AuditSink::Syslog(Some(socket.clone())));
        let (written, changes) = watch::channel(0);
        let sending = tokio::spawn(feed().run(changes));
        tokio::time::sleep(Duration::from_millis(50)).await;
        let daemon = UnixDatagram::bind(&socket).unwrap();
        daemon.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let receive = || {
            let mut message = vec![0; 1 << 16];
            let length = daemon.recv(&mut message).unwrap();
            String::from_utf8(message[..length].to_vec()).unwrap()
        };
        for number in 1..=2 {
            let message = tokio::task::block_in_place(receive);
            // The facility authpriv (10) and the severity notice (5).
            assert!(message.starts_with("<85>") && message.contains(" icefield-audit["), "{message}");
            assert!(message.ends_with(lines(number..=number).trim_end()), "{message}");
        }
        drop(written);
        sending.await.unwrap();
        fs::write(&path, lines(1..=3)).unwrap();
        let (_written, changes) = watch::channel(0);
        let sending = tokio::spawn(feed().run(changes));
        assert!(tokio::task::block_in_place(receive).contains("\"number\":3"));
        sending.abort();
    }
}
