//! The operations on a repository.

use std::fmt;
use std::path::{Path, PathBuf};

use icefield_api::SecretValue;
use icefield_spec::{Retention, Timestamp};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

use crate::launch::{Invocation, Launcher, Subcommand, create_directory};
use crate::monitor::supervise;
use crate::{Location, Progress, ResticError, ResticErrorKind, Sandbox, WalKey};

/// A restic repository. Each run of restic spends about half a second on deriving its key.
pub struct Repository {
    launcher: Launcher,
    report: Box<dyn Fn(Progress) + Send + Sync>,
}

/// The metadata of a new snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Labels {
    /// The origin of the data.
    pub host: String,
    /// The time of the data. Each backup of a host must have another one.
    pub time: Timestamp,
    /// The tags, which contain no commas.
    pub tags: Vec<String>,
}

/// The result of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct BackupSummary {
    /// The snapshot's ID. restic 0.14 gives only its first eight digits.
    #[serde(rename = "snapshot_id")]
    pub snapshot: String,
    /// The number of regular files.
    #[serde(rename = "total_files_processed")]
    pub files: u64,
    /// The number of files that were not read, because the previous snapshot has them.
    #[serde(rename = "files_unmodified")]
    pub unchanged_files: u64,
    /// The size of all files.
    #[serde(rename = "total_bytes_processed")]
    pub bytes: u64,
    /// The size of the data that the repository did not have yet, before compression.
    #[serde(rename = "data_added")]
    pub added_bytes: u64,
}

/// A snapshot in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Snapshot {
    /// The ID: 64 hexadecimal digits.
    pub id: String,
    /// See [`Labels::time`].
    #[serde(deserialize_with = "rfc3339")]
    pub time: Timestamp,
    /// See [`Labels::host`].
    #[serde(default, rename = "hostname")]
    pub host: String,
    /// See [`Labels::tags`].
    #[serde(default)]
    pub tags: Vec<String>,
}

impl Repository {
    /// Describes a repository, without contacting it. restic's cache and temporary files go into the private directory `scratch`, which
    /// is created on demand. The caller deletes it.
    pub fn new(location: Location, password: SecretValue, scratch: &Path) -> Self {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        let launcher = Launcher { location, password, scratch: scratch.to_owned(), search_path, sandbox: None };
        Self { launcher, report: Box::new(drop) }
    }

    /// Calls `report` about once a second during backups and restores.
    #[must_use]
    pub fn with_progress(mut self, report: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        self.report = Box::new(report);
        self
    }

    /// Looks for restic and ssh in these directories instead of those in `PATH`.
    #[must_use]
    pub fn with_search_path(mut self, path: &str) -> Self {
        self.launcher.search_path = path.into();
        self
    }

    /// Runs restic in a sandbox.
    #[must_use]
    pub const fn with_sandbox(mut self, sandbox: Sandbox) -> Self {
        self.launcher.sandbox = Some(sandbox);
        self
    }

    /// Creates the repository, unless it exists.
    ///
    /// # Errors
    /// The target cannot be written.
    pub async fn init(&self) -> Result<(), ResticError> {
        const EXISTS: [&str; 2] = ["config file already exists", "config already initialized"];
        match self.run(Invocation::new(Subcommand::Init)).await {
            Err(error) if EXISTS.iter().any(|text| error.detail.contains(text)) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Stores the entries `names` of the directory `parent` as a snapshot. They must not change meanwhile.
    ///
    /// A file is not read if the host's last snapshot has it with the same path, inode, size, mtime and ctime.
    ///
    /// # Errors
    /// The repository cannot be written, or a file cannot be read. In that case, no partial snapshot remains unless the error says so.
    pub async fn backup(&self, parent: &Path, names: &[&str], labels: &Labels) -> Result<BackupSummary, ResticError> {
        let parent = absolute(parent)?;
        let time = jiff::Timestamp::from_millisecond(labels.time.millis().cast_signed())
            .map_err(|error| ResticError::other("format the snapshot's time", error))?;
        let mut invocation = Invocation::new(Subcommand::Backup)
            .args([format!("--host={}", labels.host), format!("--time={}", time.strftime("%Y-%m-%d %H:%M:%S%.3f"))])
            .args(labels.tags.iter().map(|tag| format!("--tag={tag}")))
            .args(["--"])
            .args(names);
        for path in names.iter().map(|name| parent.join(name)) {
            // restic would skip it, and succeed.
            if let Err(error) = tokio::fs::symlink_metadata(&path).await {
                return Err(ResticError::new(ResticErrorKind::Source, format!("{}: {error}", path.display())));
            }
            invocation.paths.readable.push(path);
        }
        invocation.working_directory = Some(parent);
        match self.run(invocation).await {
            // With exit code 3, restic has saved a snapshot despite errors. It may also have done so just before it was killed.
            Err(mut error) if matches!(error.kind, ResticErrorKind::Source | ResticErrorKind::Damaged) => {
                if let Err(cause) = self.discard(labels).await
                    && cause != error
                {
                    error.detail = format!("{}; a partial snapshot may remain: {}", error.detail, cause.detail);
                }
                Err(error)
            }
            result => parse(&result?),
        }
    }

    /// Deletes the snapshot that was made with these labels, if there is one.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub(crate) async fn discard(&self, labels: &Labels) -> Result<(), ResticError> {
        for snapshot in self.snapshots().await? {
            if snapshot.host == labels.host && snapshot.time == labels.time {
                self.run(Invocation::new(Subcommand::Forget).args(["--", &snapshot.id])).await?;
            }
        }
        Ok(())
    }

    /// Returns the snapshots, oldest first. Damaged ones are omitted; [`Self::check`] reports them.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, ResticError> {
        let listed: Option<Vec<Snapshot>> = parse(&self.run(Invocation::new(Subcommand::Snapshots)).await?)?;
        let mut snapshots = listed.unwrap_or_default();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(snapshots)
    }

    /// Deletes the snapshots that `keep` does not select, and the data that only they use.
    ///
    /// Deletes nothing while the repository is locked, as it is for 30 minutes after a machine has died. The next call catches up.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub async fn apply_retention(&self, keep: &Retention) -> Result<(), ResticError> {
        match self.forget_expired(keep).await {
            Err(error) if error.kind == ResticErrorKind::Locked => {
                tracing::warn!(%error, "retention is postponed until the next backup");
                Ok(())
            }
            result => result,
        }
    }

    async fn forget_expired(&self, keep: &Retention) -> Result<(), ResticError> {
        #[derive(serde::Deserialize)]
        struct Selection {
            remove: Option<Vec<Snapshot>>,
        }
        let rules = keep.rules().map(|(period, count)| format!("--keep-{period}={count}"));
        let invocation = Invocation::new(Subcommand::Forget).args(["--dry-run", "--json", "--group-by="]).args(rules);
        let [selection]: [Selection; 1] = parse(&self.run(invocation).await?)?;
        let removed = selection.remove.unwrap_or_default();
        let expired: Vec<&String> = removed.iter().map(|snapshot| &snapshot.id).collect();
        if !expired.is_empty() {
            self.run(Invocation::new(Subcommand::Forget).args(["--prune", "--"]).args(expired)).await?;
        }
        Ok(())
    }

    /// Deletes the snapshots `ids`, and the data that only they use, from a repository that a hostile machine could append to.
    ///
    /// # Errors
    /// The repository is damaged, in use, or cannot be written.
    pub async fn delete_snapshots(&self, ids: &[&str]) -> Result<(), ResticError> {
        // Of a blob that the index lists twice, restic keeps either copy without reading it. A forged one would replace the real one.
        if !self.run(Invocation::new(Subcommand::FindDuplicates)).await?.is_empty() {
            self.run(Invocation::new(Subcommand::Check).args(["--read-data"])).await?;
        }
        self.run(Invocation::new(Subcommand::Forget).args(["--prune", "--"]).args(ids)).await.map(drop)
    }

    /// Removes the locks of this machine's dead processes, and those not refreshed for 30 minutes. Any other may belong to a partitioned
    /// machine, and pruning beside its backup would lose data.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub async fn remove_stale_locks(&self) -> Result<(), ResticError> {
        self.run_once(Invocation::new(Subcommand::Unlock)).await.map(drop)
    }

    /// Writes a snapshot into `target`, which is created if necessary. The files are not synced.
    ///
    /// # Errors
    /// The snapshot cannot be read completely, or the files cannot be written.
    pub async fn restore(&self, id: &str, target: &Path) -> Result<(), ResticError> {
        let target = absolute(target)?;
        create_directory(&target)
            .map_err(|error| ResticError::other(&format!("create {}", target.display()), error))?;
        let sparse = self.restores_holes().await?.then_some("--sparse");
        let mut invocation =
            Invocation::new(Subcommand::Restore).args(sparse).args(["--target"]).args([&target]).args(["--", id]);
        invocation.paths.writable.push(target);
        self.run(invocation).await.map(drop)
    }

    /// Returns true if the installed restic restores long runs of zeros as holes, as it does since version 0.15.
    ///
    /// # Errors
    /// restic cannot be started.
    pub async fn restores_holes(&self) -> Result<bool, ResticError> {
        let version = self.run(Invocation::new(Subcommand::Version)).await?;
        let minor = version.strip_prefix("restic 0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
        Ok(minor.is_none_or(|minor| minor >= 15))
    }

    /// Checks that the repository has all the data of all snapshots. The contents of files are not read.
    ///
    /// # Errors
    /// The repository is damaged, in use, or cannot be read.
    pub async fn check(&self) -> Result<(), ResticError> {
        self.run(Invocation::new(Subcommand::Check)).await.map(drop)
    }

    /// Returns the key of the repository's WAL. It derives from the master key, and so outlasts a change of the password.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn wal_key(&self) -> Result<WalKey, ResticError> {
        let line = self.run(Invocation::new(Subcommand::MasterKey)).await?;
        let key = line.split_once(r#""encrypt":"#).and_then(|(_, rest)| rest.split('"').nth(1));
        key.map(WalKey::derive).ok_or_else(|| ResticError::other("parse restic's output", "it has no master key"))
    }

    async fn run(&self, invocation: Invocation) -> Result<String, ResticError> {
        match self.run_once(invocation.clone()).await {
            Err(error) if error.kind == ResticErrorKind::Locked => {
                self.remove_stale_locks().await?;
                self.run_once(invocation).await
            }
            result => result,
        }
    }

    async fn run_once(&self, invocation: Invocation) -> Result<String, ResticError> {
        let subcommand = invocation.subcommand;
        let mut process = self.launcher.start(invocation).await?;
        let result = supervise(&mut process.child, subcommand, &*self.report).await;
        result.map_err(|error| ResticError::new(error.kind, self.launcher.location.redact(error.detail)))
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repository").field("launcher", &self.launcher).finish_non_exhaustive()
    }
}

fn absolute(path: &Path) -> Result<PathBuf, ResticError> {
    std::path::absolute(path).map_err(|error| ResticError::other(&format!("resolve {}", path.display()), error))
}

fn parse<T: DeserializeOwned>(output: &str) -> Result<T, ResticError> {
    serde_json::from_str(output).map_err(|error| ResticError::other("parse restic's output", error))
}

fn rfc3339<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    let time: jiff::Timestamp = String::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
    Ok(Timestamp::from_millis(time.as_millisecond().try_into().unwrap_or_default()))
}
