//! Runs [restic](https://restic.net) 0.14 or later. Start with [`Repository`]. [`rest`] serves repositories to it.
//!
//! # Invariants
//!
//! - restic is killed when its future is dropped, when the calling process exits, and when it makes no progress.
//! - Credentials appear in no command line and no error.
//! - Only [`Repository::init`] creates a repository.
//! - A repository may be hostile, so restic's output is read with limits. Root should also use a [`Sandbox`].

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod error;
mod launch;
mod location;
mod monitor;
mod repository;
pub mod rest;
mod sandbox;
#[cfg(test)]
mod system;
mod wal;

pub use error::{ResticError, ResticErrorKind};
pub use location::{Location, repository_url};
pub use monitor::Progress;
pub use repository::{BackupSummary, Labels, Repository, Snapshot};
pub use sandbox::Sandbox;
pub use wal::{WalArchive, WalChain, WalContent, WalFile, WalKey, delete_wal_before};
