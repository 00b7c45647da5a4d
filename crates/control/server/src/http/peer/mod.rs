//! Traffic between servers: Raft messages, and requests that are forwarded to the leader.

pub(crate) mod dispatch;
pub(crate) mod duplex;
pub(crate) mod forward;
pub(crate) mod reachability_log;
pub(crate) mod rpc;
pub(crate) mod transport;
