//! Backups of volumes: the tasks that the leader assigns, consistent copies, and the repositories that this node stores for others.

mod backup;
pub(crate) mod capture;
mod connection;
pub(crate) mod dump;
mod labels;
pub(crate) mod node_target;
mod restore;
mod sanitize;
mod tasks;
mod wal;

pub(crate) use tasks::{BackupContext, BackupTasks};
