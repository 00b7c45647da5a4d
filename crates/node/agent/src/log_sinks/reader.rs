use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_spec::{LogSink, ServiceName};

use super::line::LogLine;
use super::log_file::{LogFile, open_log};
use super::progress::{Checkpoint, Position};
use crate::replica::archived_logs;

/// Reads the output that a log sink has not accepted yet.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    dirs: DataDir,
    sink: ServiceName,
    progress: Checkpoint,
    /// The checkpoint as last saved.
    saved: Option<Checkpoint>,
    /// The inode and the size of the newest log file of each replica whose output was all sent.
    caught_up: BTreeMap<ReplicaId, (u64, u64)>,
    /// The round-robin cursor: the last replica of the previous batch.
    last: Option<ReplicaId>,
    /// The number of bytes that were deleted before delivery.
    lost: u64,
}

/// The next lines for a log sink.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) lines: Vec<LogLine>,
    bytes: usize,
    /// The positions to commit once the batch is acknowledged.
    positions: Vec<(ReplicaId, Position)>,
    /// True if some output is not in the batch yet, such as the beginning of a line.
    pub(super) is_partial: bool,
}

impl Batch {
    /// The maximum batch size, in bytes and in lines.
    const MAX_BYTES: usize = 256 << 10;
    const MAX_LINES: usize = 2_000;

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= Self::MAX_BYTES || self.lines.len() >= Self::MAX_LINES
    }
}

impl Reader {
    /// The read size, and the per-replica limit of a batch, so that a noisy replica cannot starve the others.
    const CHUNK_SIZE: usize = 64 << 10;
    /// The time after which a line without a newline is flushed.
    const PARTIAL_LINE_TIMEOUT: Duration = Duration::from_secs(5);

    pub(super) const fn new(dirs: DataDir, sink: ServiceName, progress: Checkpoint) -> Self {
        Self { dirs, sink, progress, saved: None, caught_up: BTreeMap::new(), last: None, lost: 0 }
    }

    /// Returns the size of the output in bytes that was deleted before it was sent, since the last call.
    pub(super) const fn take_lost_bytes(&mut self) -> u64 {
        std::mem::replace(&mut self.lost, 0)
    }

    /// Reads the next lines of all replicas that `sink` covers. Lines of more than `max_length` bytes are split.
    pub(super) fn next(&mut self, sink: &LogSink, max_length: usize) -> Batch {
        if self.progress.sink != *sink {
            self.progress.sink = sink.clone();
        }
        let logs = match self.logs() {
            Ok(logs) => logs,
            // An empty list would drop all positions, and everything would be sent again.
            Err(error) => {
                tracing::warn!(throttled = true, sink = %self.sink, %error, "cannot list the logs to send; retrying");
                return Batch { is_partial: true, ..Batch::default() };
            }
        };
        let progress = &mut self.progress.replicas;
        for (_, position) in progress.extract_if(.., |id, _| !logs.contains_key(id)) {
            self.lost += position.unsent_bytes();
        }
        self.caught_up.retain(|id, _| logs.contains_key(id));
        let mut covered: Vec<(&ReplicaId, &PathBuf)> = logs.iter().filter(|(id, _)| sink.covers(&id.service)).collect();
        let first = covered.partition_point(|(id, _)| self.last.as_ref().is_some_and(|last| *id <= last));
        covered.rotate_left(first);
        let mut batch = Batch::default();
        for (id, log) in covered {
            let state = state_of(log);
            if state.is_some() && self.caught_up.get(id) == state.as_ref() {
                continue;
            }
            if batch.is_full() {
                batch.is_partial = true;
                break;
            }
            self.read(id, max_length, &mut batch);
        }
        self.save();
        batch
    }

    /// Commits `batch`, after the sink has accepted or permanently rejected its lines.
    pub(super) fn accept(&mut self, batch: Batch) {
        self.last = batch.lines.last().map(|line| line.replica.clone());
        self.progress.replicas.extend(batch.positions);
        self.save();
    }

    /// Returns the newest log of each replica.
    fn logs(&self) -> std::io::Result<BTreeMap<ReplicaId, PathBuf>> {
        let present = self.dirs.known_replicas()?;
        let present: Vec<(ReplicaId, PathBuf)> = present.into_iter().map(|(id, dirs)| (id, dirs.log())).collect();
        // A replica that ends meanwhile is in at least one of the lists, because this one is read later.
        let mut logs: BTreeMap<ReplicaId, PathBuf> = archived_logs::all_log_paths(&self.dirs).collect();
        for (id, log) in present {
            if log.exists() || !logs.contains_key(&id) {
                logs.insert(id, log);
            }
        }
        Ok(logs)
    }

    /// Reads lines of one replica into `batch`.
    fn read(&mut self, id: &ReplicaId, max_length: usize, batch: &mut Batch) {
        let mut files = match open_log(&self.dirs, id) {
            Ok(files) => files,
            Err(error) => {
                return tracing::warn!(throttled = true, replica = %id, %error, "cannot open a log to send it; retrying");
            }
        };
        let (place, lost) = self.progress.locate(id, &files);
        self.lost += lost;
        let Some((mut at, mut offset)) = place else {
            if let Some(position) = self.progress.replicas.get_mut(id) {
                position.unsent.clear();
            }
            return;
        };
        self.progress.replicas.insert(id.clone(), Position::new(&files, at, offset));
        let before = batch.lines.len();
        let mut left = Self::CHUNK_SIZE;
        while left > 0 && !batch.is_full() {
            let is_newest = at + 1 == files.len();
            let read = read_lines(&mut files[at], id, (offset, left), (is_newest, max_length), batch);
            offset += read as u64;
            left = left.saturating_sub(read);
            if read > 0 {
                continue;
            }
            if is_newest || offset < files[at].size {
                break;
            }
            at += 1;
            offset = 0;
        }
        let file = &files[at];
        let position = Position::new(&files, at, offset);
        let is_all = at + 1 == files.len() && offset >= file.size;
        batch.is_partial |= !is_all;
        if batch.lines.len() > before {
            batch.positions.push((id.clone(), position));
            return;
        }
        if is_all {
            self.caught_up.insert(id.clone(), (file.inode, file.size));
        }
        self.progress.replicas.insert(id.clone(), position);
    }

    fn save(&mut self) {
        if self.saved.as_ref() != Some(&self.progress) {
            self.progress.save(&self.dirs, &self.sink);
            self.saved = Some(self.progress.clone());
        }
    }
}

fn state_of(log: &Path) -> Option<(u64, u64)> {
    let data = std::fs::metadata(log).ok()?;
    Some((data.ino(), data.len()))
}

/// Reads at most `left` bytes of whole lines from `offset` on into `batch`. Returns the number of bytes.
fn read_lines(
    file: &mut LogFile,
    id: &ReplicaId,
    (offset, left): (u64, usize),
    (is_newest, max_length): (bool, usize),
    batch: &mut Batch,
) -> usize {
    let mut buffer = vec![0; left];
    let length = file.read(offset, &mut buffer);
    let bytes = &buffer[..length];
    let is_unfinished = is_newest && length < left && !file.is_idle_for(Reader::PARTIAL_LINE_TIMEOUT);
    let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(last) => last + 1,
        // The end of the line is still to come, or the line began in what is left of this batch and has to wait for the next one.
        None if is_unfinished || (length == left && left < Reader::CHUNK_SIZE) => 0,
        None => length,
    };
    let mut read = 0;
    for line in bytes[..end].split_inclusive(|byte| *byte == b'\n') {
        if batch.is_full() {
            break;
        }
        let mut start = offset + read as u64;
        read += line.len();
        for part in parts(line.strip_suffix(b"\n").unwrap_or(line), max_length) {
            let text = String::from_utf8_lossy(part).into_owned();
            batch.bytes += text.len();
            batch.lines.push(LogLine { replica: id.clone(), nanos: file.timestamp_nanos_at(start), text });
            start += part.len() as u64;
        }
    }
    read
}

/// Splits a line into parts of at most `max_length` bytes, if possible between characters.
fn parts(mut line: &[u8], max_length: usize) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while line.len() > max_length {
        let is_inside = |at: &usize| line[*at] & 0b1100_0000 == 0b1000_0000;
        let end = (max_length - 3..=max_length).rev().find(|at| !is_inside(at)).unwrap_or(max_length);
        let (part, rest) = line.split_at(end);
        parts.push(part);
        line = rest;
    }
    parts.push(line);
    parts
}

#[cfg(test)]
mod tests;
