//! A node as the target of backups.
//!
//! ```text
//! restic ──loopback, password──▶ tunnel (its agent) ──mTLS──▶ server (the target's agent) ──▶ backups/repo-…/
//! ```
//!
//! The server speaks version 2 of [restic's REST protocol](https://restic.readthedocs.io/en/stable/REST_backend.html), and stores
//! repositories in restic's own layout. The node that runs restic opens all connections, so it may be behind NAT. The tunnel keeps the
//! node's key from restic, and limits it to one repository.

mod repository;
mod server;
#[cfg(test)]
mod system;
mod tunnel;

pub(crate) use server::NodeTargetServer;
pub(crate) use tunnel::{Tunnel, TunnelFault};
