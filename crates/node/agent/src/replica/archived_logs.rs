//! The output of replicas that no longer run on this node.
//!
//! The log of a removed replica moves to `ended-logs/web-3@1798113600123`. The number is the time of the removal, in milliseconds since the
//! Unix epoch. The log stays there for a limited time, and while there is space for it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_api::Heartbeat;
use icefield_fs::untrusted::remove_tree;
use icefield_plan::ReplicaId;
use icefield_runtime::data::trash::delete_or_warn;
use icefield_runtime::data::{DataDir, ReplicaDir, replica_of};
use icefield_spec::{Bytes, Millis, Timestamp};

/// The retention limits for the logs of removed replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRetention {
    /// The retention period after a replica's removal.
    pub keep_for: Millis,
    /// The maximum size of all these logs. The oldest files are deleted first.
    pub bytes: Bytes,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self { keep_for: Millis::new(24 * 3_600_000), bytes: Bytes::new(64 << 20) }
    }
}

/// Archives the logs of replicas that no longer run on this node.
pub(crate) struct ArchivedLogs {
    directory: PathBuf,
    limits: LogRetention,
    /// The replicas that have an archived log, as reported in heartbeats.
    replicas: Vec<ReplicaId>,
    /// The time of the next check, if there are any logs.
    next: Option<Moment>,
}

/// The archived log of one replica.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ArchivedLog {
    ended: Timestamp,
    replica: ReplicaId,
    directory: PathBuf,
}

impl ArchivedLogs {
    /// The interval at which old logs are deleted.
    const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
    /// The maximum number of logs that are kept, whatever their size.
    const MAX_LOGS: usize = 1000;

    /// Finds the logs that a previous agent has kept.
    pub(crate) fn open(dirs: &DataDir, limits: LogRetention) -> Self {
        Self { directory: dirs.archived_logs(), limits, replicas: Vec::new(), next: Some(Duration::ZERO) }
    }

    /// Returns the replicas with an archived log, most recently removed first.
    pub(crate) fn replicas(&self) -> &[ReplicaId] {
        &self.replicas
    }

    /// Archives the log of a replica whose directory is about to be deleted.
    pub(crate) fn archive(&mut self, id: &ReplicaId, dirs: &ReplicaDir, (now, at): (Timestamp, Moment)) {
        let log = dirs.log();
        if fs::metadata(&log).map_or(0, |data| data.len()) == 0 {
            return;
        }
        let directory = self.directory.join(format!("{}@{}", id.file_name(), now.millis()));
        let moved = DirBuilder::new().recursive(true).mode(0o700).create(&directory).and_then(|()| {
            for entry in fs::read_dir(dirs.root())? {
                let name = entry?.file_name();
                if name.to_str().is_some_and(|name| name == "log" || name.starts_with("log.")) {
                    fs::rename(dirs.root().join(&name), directory.join(&name))?;
                }
            }
            Ok(())
        });
        if let Err(error) = moved {
            tracing::warn!(replica = %id, %error, "cannot archive the replica's log");
        }
        self.clean(now, at);
    }

    /// Returns the time of the next check.
    pub(crate) fn next(&self) -> Option<Moment> {
        self.next
    }

    /// Deletes old logs if that is due.
    pub(crate) fn check(&mut self, now: Timestamp, at: Moment) {
        if self.next.is_some_and(|next| next <= at) {
            self.clean(now, at);
        }
    }

    fn clean(&mut self, now: Timestamp, at: Moment) {
        let mut logs = all(&self.directory);
        logs.reverse();
        let mut left = self.limits.bytes.get();
        logs.retain(|log| {
            let is_kept = now - log.ended <= self.limits.keep_for
                && trim_to_budget(&log.directory, &mut left).unwrap_or_else(|error| {
                    // The next cleanup tries again.
                    tracing::warn!(throttled = true, %error, "cannot trim the archived log {}", log.directory.display());
                    true
                });
            if !is_kept && let Err(error) = remove_tree(&log.directory) {
                tracing::warn!(%error, "cannot delete the archived log {}", log.directory.display());
            }
            is_kept
        });
        for log in logs.drain(logs.len().min(Self::MAX_LOGS)..) {
            delete_or_warn(&log.directory);
        }
        self.next = (!logs.is_empty()).then_some(at + Self::CLEANUP_INTERVAL);
        let mut seen = BTreeSet::new();
        let new = logs.into_iter().map(|log| log.replica).filter(|replica| seen.insert(replica.clone()));
        self.replicas = new.take(Heartbeat::MAX_ARCHIVED_LOGS).collect();
    }
}

/// Returns a replica's logs that were archived after `since`, oldest first.
pub(crate) fn replica_log_paths(dirs: &DataDir, id: &ReplicaId, since: Timestamp) -> Vec<PathBuf> {
    let logs = all(&dirs.archived_logs()).into_iter().filter(|log| log.replica == *id && log.ended >= since);
    logs.map(|log| log.directory.join("log")).collect()
}

/// Returns the path of each kept log with its replica, oldest first.
pub(crate) fn all_log_paths(dirs: &DataDir) -> impl Iterator<Item = (ReplicaId, PathBuf)> {
    all(&dirs.archived_logs()).into_iter().map(|log| (log.replica, log.directory.join("log")))
}

/// Returns all kept logs, oldest first.
fn all(directory: &Path) -> Vec<ArchivedLog> {
    let mut logs: Vec<ArchivedLog> = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let parsed = name.to_str().and_then(|name| {
            let (replica, ended) = name.rsplit_once('@')?;
            Some((replica_of(replica)?, Timestamp::from_millis(ended.parse().ok()?)))
        });
        if let Some((replica, ended)) = parsed {
            logs.push(ArchivedLog { ended, replica, directory: entry.path() });
        }
    }
    logs.sort();
    logs
}

/// Deletes the oldest files of a log that are beyond the `left` bytes, and subtracts the others. Returns true if any is left.
fn trim_to_budget(directory: &Path, left: &mut u64) -> io::Result<bool> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // `log`, `log.1`, `log.2` …, each with its times.
        let name = entry.file_name().to_string_lossy().into_owned();
        let number: u32 = name.split('.').nth(1).and_then(|number| number.parse().ok()).unwrap_or(0);
        files.push((number, name.ends_with(".times"), entry.metadata()?.len(), entry.path()));
    }
    files.sort();
    let mut is_full = false;
    let mut has_any = false;
    for (_, _, size, path) in files {
        is_full |= size > *left;
        if is_full {
            fs::remove_file(path)?;
        } else {
            *left -= size;
            has_any = true;
        }
    }
    Ok(has_any)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn at(millis: u64) -> (Timestamp, Moment) {
        (Timestamp::from_millis(1_798_113_600_000 + millis), Duration::from_millis(millis))
    }

    struct Node {
        _directory: tempfile::TempDir,
        dirs: DataDir,
        logs: ArchivedLogs,
    }

    impl Node {
        fn new(bytes: u64) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let dirs = DataDir::new(directory.path());
            let limits = LogRetention { bytes: Bytes::new(bytes), ..LogRetention::default() };
            Self { logs: ArchivedLogs::open(&dirs, limits), dirs, _directory: directory }
        }

        /// Removes a replica whose log files have these `sizes`, newest first.
        fn end(&mut self, replica: &str, sizes: &[usize], millis: u64) {
            let id: ReplicaId = replica.parse().unwrap();
            let dirs = self.dirs.replica(&id);
            fs::create_dir_all(dirs.root()).unwrap();
            fs::write(dirs.run(), "{}").unwrap();
            for (number, size) in sizes.iter().enumerate() {
                let name = if number == 0 { "log".into() } else { format!("log.{number}") };
                fs::write(dirs.root().join(name), vec![b'x'; *size]).unwrap();
            }
            self.logs.archive(&id, &dirs, at(millis));
            assert!(dirs.run().exists() && !dirs.log().exists());
        }

        fn kept(&self) -> Vec<String> {
            self.logs.replicas().iter().map(ToString::to_string).collect()
        }

        fn paths(&self, replica: &str, since: u64) -> usize {
            replica_log_paths(&self.dirs, &replica.parse().unwrap(), at(since).0).len()
        }
    }

    #[test]
    fn logs_are_kept_for_their_time() {
        let mut node = Node::new(1000);
        node.end("web/0", &[10], 0);
        node.end("shop/web/1", &[10], HOUR);
        node.end("web/0", &[10], 2 * HOUR);
        assert_eq!(node.kept(), ["web/0", "shop/web/1"]);
        assert_eq!((node.paths("web/0", 0), node.paths("web/0", HOUR), node.paths("web/1", 0)), (2, 1, 0));
        let (now, moment) = at(25 * HOUR + 1);
        node.logs.check(now, moment);
        assert_eq!((node.kept(), node.paths("web/0", 0)), (vec!["web/0".into()], 1));
        let mut next = ArchivedLogs::open(&node.dirs, LogRetention::default());
        next.check(now, Duration::ZERO);
        assert_eq!(next.replicas(), node.logs.replicas(), "the next agent finds them");
        let (now, moment) = at(30 * HOUR);
        node.logs.check(now, moment);
        assert!(node.kept().is_empty() && node.logs.next().is_none());
    }

    #[test]
    fn the_oldest_files_go_when_there_is_no_space() {
        let mut node = Node::new(100);
        node.end("web/0", &[20, 30], 0);
        node.end("web/1", &[20, 20], 1);
        assert_eq!(node.kept(), ["web/1", "web/0"]);
        node.end("web/2", &[20], 2);
        assert_eq!(node.kept(), ["web/2", "web/1", "web/0"]);
        let left: Vec<String> = all(&node.dirs.archived_logs())
            .iter()
            .map(|log| format!("{} {}", log.replica, fs::read_dir(&log.directory).unwrap().count()))
            .collect();
        assert_eq!(left, ["web/0 1", "web/1 2", "web/2 1"]);
        node.end("web/3", &[90, 50], 3);
        assert_eq!(node.kept(), ["web/3"]);
        node.end("web/4", &[101], 4);
        assert_eq!(node.kept(), ["web/3"], "nothing larger than the limit is kept");
    }

    #[test]
    fn a_replica_without_output_leaves_nothing() {
        let mut node = Node::new(100);
        let id = "web/0".parse().unwrap();
        let dirs = node.dirs.replica(&id);
        node.logs.archive(&id, &dirs, at(0));
        assert!(node.kept().is_empty() && !node.dirs.archived_logs().exists());
    }
}
