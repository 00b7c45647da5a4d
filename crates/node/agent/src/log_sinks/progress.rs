use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::data::DataDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::time::unix_time;
use icefield_spec::{LogSink, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

use super::log_file::LogFile;

/// The positions up to which a log sink has acknowledged this node's output. They are persisted, so that delivery resumes after an agent
/// restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The time when this node got the log sink. Earlier output is not sent.
    since: Timestamp,
    /// The sink's definition, so that a restarted agent can finish draining a sink that has left the node config.
    pub(super) sink: LogSink,
    pub(super) replicas: BTreeMap<ReplicaId, Position>,
}

/// A position in a replica's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The file, as [`LogFile::first_timestamp`].
    pub(super) file: Timestamp,
    /// The byte offset in the file.
    pub(super) offset: u64,
    /// The backlog in bytes of this and each later file, used to count the loss when files are deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) unsent: Vec<(Timestamp, u64)>,
}

impl Checkpoint {
    /// Reads the checkpoint of a log sink. A new sink starts at the current time.
    pub(super) fn open(dirs: &DataDir, name: &ServiceName, sink: &LogSink) -> Self {
        let begin = |since| Self { since, sink: sink.clone(), replicas: BTreeMap::new() };
        match record::read(&path(dirs, name)) {
            Ok(Some(progress)) => progress,
            Ok(None) => {
                let progress = begin(unix_time());
                progress.save(dirs, name);
                progress
            }
            Err(error) => {
                tracing::warn!(sink = %name, %error, "cannot read the checkpoint; resending the whole log");
                begin(Timestamp::EPOCH)
            }
        }
    }

    pub(super) fn save(&self, dirs: &DataDir, sink: &ServiceName) {
        let directory = DirBuilder::new().recursive(true).mode(0o700).create(dirs.log_sinks());
        let written = directory.map_err(|error| error.to_string()).and_then(|()| {
            record::write(&path(dirs, sink), self, Durability::ThisBoot).map_err(|error| error.to_string())
        });
        if let Err(error) = written {
            tracing::warn!(%sink, %error, "cannot save the checkpoint; some lines will be resent after a restart");
        }
    }

    /// Returns the resume position for `id`, as an index into `files` and a byte offset. Also returns the number of bytes that were deleted
    /// before delivery.
    pub(super) fn locate(&self, id: &ReplicaId, files: &[LogFile]) -> (Option<(usize, u64)>, u64) {
        let Some(known) = self.replicas.get(id) else {
            let begun_before = files.iter().rposition(|file| file.first_timestamp <= self.since);
            let first = begun_before.map(|at| (at, files[at].position_since(self.since)));
            return (first.or_else(|| (!files.is_empty()).then_some((0, 0))), 0);
        };
        let is_there = |first_timestamp: Timestamp| files.iter().any(|file| file.first_timestamp == first_timestamp);
        let lost = known.unsent.iter().filter(|(file, _)| !is_there(*file)).map(|(_, size)| size).sum();
        if let Some(at) = files.iter().rposition(|file| file.first_timestamp == known.file) {
            return (Some((at, known.offset.min(files[at].size))), lost);
        }
        let is_unsent = |file: &LogFile| known.unsent.iter().any(|(unsent, _)| *unsent == file.first_timestamp);
        let next = files
            .iter()
            .position(is_unsent)
            .or_else(|| files.iter().position(|file| file.first_timestamp > known.file));
        (next.map(|at| (at, 0)), lost)
    }
}

impl Position {
    /// Creates the position `offset` in the file `at` of `files`.
    pub(super) fn new(files: &[LogFile], at: usize, offset: u64) -> Self {
        let rest = files[at..].iter().enumerate().map(|(number, file)| {
            let sent = if number == 0 { offset } else { 0 };
            (file.first_timestamp, file.size.saturating_sub(sent))
        });
        Self { file: files[at].first_timestamp, offset, unsent: rest.filter(|(_, size)| *size > 0).collect() }
    }

    /// Returns the backlog in bytes.
    pub(super) fn unsent_bytes(&self) -> u64 {
        self.unsent.iter().map(|(_, size)| size).sum()
    }
}

/// Deletes the checkpoint of a log sink.
pub(super) fn delete(dirs: &DataDir, sink: &ServiceName) {
    if let Err(error) = record::delete(&path(dirs, sink)) {
        tracing::warn!(%sink, %error, "cannot delete the checkpoint");
    }
}

/// Returns the log sinks that a previous agent had and `node_config` does not have.
pub(super) fn removed_sinks(dirs: &DataDir, node_config: &NodeConfig) -> Vec<(ServiceName, LogSink)> {
    let mut others = Vec::new();
    for entry in fs::read_dir(dirs.log_sinks()).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_str().and_then(|name| ServiceName::from_file_name(name.strip_suffix(".json")?).ok());
        let Some(name) = name.filter(|name| !node_config.log_sinks.contains_key(name)) else { continue };
        match record::read::<Checkpoint>(&entry.path()) {
            Ok(Some(progress)) => others.push((name, progress.sink)),
            _ => delete(dirs, &name),
        }
    }
    others
}

fn path(dirs: &DataDir, sink: &ServiceName) -> PathBuf {
    dirs.log_sinks().join(format!("{}.json", sink.file_name()))
}
