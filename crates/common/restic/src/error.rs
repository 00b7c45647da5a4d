//! Typed errors from restic's messages. Before version 0.17, nearly all failures have the same exit code.

use icefield_api::{BackupCause, BackupFailure};

/// A failed operation on a repository.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {detail}{}", kind.cause(), kind.cause().hint().map(|hint| format!("; {hint}")).unwrap_or_default())]
pub struct ResticError {
    /// The class of the failure.
    pub kind: ResticErrorKind,
    /// The specific error, usually in restic's words.
    pub detail: String,
}

impl ResticError {
    pub(crate) fn new(kind: ResticErrorKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }

    pub(crate) fn other(action: &str, error: impl std::fmt::Display) -> Self {
        Self::new(ResticErrorKind::Other, format!("cannot {action}: {error}"))
    }
}

impl From<ResticError> for BackupFailure {
    fn from(error: ResticError) -> Self {
        Self::new(error.kind.cause(), error.detail)
    }
}

/// The class of a [`ResticError`]. If restic prints several errors, the one that is listed first here is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResticErrorKind {
    /// The search path has no restic.
    NotInstalled,
    /// A file to back up cannot be read.
    Source,
    /// This machine has no space for restored or temporary files.
    DiskFull,
    /// The target has no space left.
    Full,
    /// The password opens none of the repository's keys.
    WrongKey,
    /// Another restic holds a lock.
    Locked,
    /// The repository has missing or corrupt files.
    Damaged,
    /// The repository lacks the snapshot.
    NoSnapshot,
    /// The target rejects the credentials, or has an unexpected identity.
    Denied,
    /// The target has no repository.
    Missing,
    /// The target does not respond, or responds with server errors.
    Unreachable,
    /// restic has transferred nothing for too long.
    Stalled,
    /// A signal has stopped restic.
    Interrupted,
    /// Any other failure.
    Other,
}

const FULL: &[&str] = &[
    "no space left",
    "quota exceeded",
    "insufficient storage",
    "minimum free drive threshold",
    "storage cap exceeded",
];
const DAMAGED: &[&str] = &[
    "ciphertext verification failed",
    "invalid data returned",
    "wrong data returned",
    "does not match id",
    "repository contains errors",
    "not found in repository",
    "not found in the repository",
    "repository could be damaged",
    "not found in index",
    "not found in the index",
    "unexpected file size",
    "file is too short",
    "packs from index missing",
    "config file has zero size",
    "config cannot be loaded",
    "invalid child node name",
];
const DENIED: &[&str] = &[
    "access denied",
    "permission denied",
    "read-only file system",
    "access key id",
    "signature we calculated",
    "401 unauthorized",
    "403 forbidden",
    "host key verification failed",
    "host identification has changed",
    "x509:",
];
const UNREACHABLE: &[&str] = &[
    "dial tcp",
    "connection refused",
    "connection reset",
    "connection closed",
    "connection lost",
    "broken pipe",
    "timeout",
    "timed out",
    "no route to host",
    "network is unreachable",
    "could not resolve",
    "unable to start the sftp session",
    "ssh command exited",
    "bad gateway",
    "service unavailable",
];
const ABSENT: &[&str] = &["does not exist", "no such file", "404 not found"];

impl ResticErrorKind {
    /// Classifies one line of restic's stderr.
    pub(crate) fn of(line: &str) -> Self {
        let line = line.to_ascii_lowercase();
        let has = |patterns: &[&str]| patterns.iter().any(|pattern| line.contains(pattern));
        if has(FULL) {
            if has(&["restic-temp-pack"]) { Self::DiskFull } else { Self::Full }
        } else if has(&["wrong password"]) {
            Self::WrongKey
        } else if has(&["is already locked"]) {
            Self::Locked
        } else if has(DAMAGED) {
            Self::Damaged
        } else if has(DENIED) {
            Self::Denied
        } else if has(UNREACHABLE) {
            Self::Unreachable
        } else if has(&["no matching id found", "failed to find snapshot"]) || has(ABSENT) && has(&["<snapshot/"]) {
            Self::NoSnapshot
        } else if has(ABSENT) && has(&["config file", "<config/", "bucket"]) {
            Self::Missing
        } else if has(ABSENT) && has(&["load(<data/", "load(<index/", "readfull(", "pack "]) {
            Self::Damaged
        } else {
            Self::Other
        }
    }

    const fn cause(self) -> BackupCause {
        match self {
            Self::NotInstalled => BackupCause::ResticMissing,
            Self::Source => BackupCause::Capture,
            Self::DiskFull => BackupCause::DiskFull,
            Self::Full => BackupCause::TargetFull,
            Self::WrongKey => BackupCause::WrongKey,
            Self::Locked => BackupCause::Locked,
            Self::Damaged => BackupCause::Damaged,
            Self::NoSnapshot => BackupCause::SnapshotMissing,
            Self::Denied => BackupCause::AccessDenied,
            Self::Missing => BackupCause::RepositoryMissing,
            Self::Unreachable => BackupCause::Unreachable,
            Self::Stalled => BackupCause::Stalled,
            Self::Interrupted => BackupCause::Interrupted,
            Self::Other => BackupCause::Other,
        }
    }
}
