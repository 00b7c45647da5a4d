//! The conventions that all operations share: errors, versions, paths and size limits.

pub(crate) mod bounded;
pub(crate) mod checked_text;
pub(crate) mod cluster_version;
pub(crate) mod error;
pub(crate) mod idempotency;
pub(crate) mod line;
pub(crate) mod log_index;
pub(crate) mod operation;
pub(crate) mod path;
pub(crate) mod request_kind;
pub(crate) mod stale;
pub(crate) mod state_version;
pub(crate) mod trace_parent;
