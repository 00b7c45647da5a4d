//! The commands of the Raft log, and how they are authorized, deduplicated, executed and audited.

pub(super) mod audit;
pub(super) mod author;
pub(super) mod cluster_version;
pub(super) mod command;
pub(super) mod execute;
pub(super) mod fingerprint;
pub(super) mod idempotency;
pub(super) mod request;
