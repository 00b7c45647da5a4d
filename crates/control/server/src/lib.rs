//! The control plane server: it replicates the cluster state, runs the leader's reconcile loop, and serves the API.
//!
//! The state machine and the reconciler are in `icefield-cluster`, consensus in `icefield-raft`. This crate connects them to clients,
//! agents and files. It uses no type of the Raft library, and makes no decisions about replicas itself.
//!
//! - [`LeaderState`] does the leader's work: it receives heartbeats, and proposes what must happen next.
//! - `catalog_updater` keeps the list of all endpoints up to date on the leader, for clients that watch them.
//! - `cluster_log` logs elections, membership, the quorum, applies and the events of machines.
//! - `http` is the API, which every server serves.
//! - `relay` stands between a server's agents and the leader: batches, delegated keepalives, long polls for node configs and endpoints.
//! - `monitoring` records and copies the history, and decides alerts, numbers of replicas, sizes and risks.
//! - `acme` orders and renews the certificates of gateways.
//! - `packages` stores and replicates the packages of workloads.
//! - [`members`] is the list of the servers, for everyone who must find them.
//! - `security` gives a server its identity, and writes and sends the audit log.
//! - `secrets` gives a server access to the sealed secrets, and keeps the cluster key with the right servers.
//! - `backups` takes the backups of the control plane, and [`restore`] makes a new cluster from one.
//! - [`Server`] starts and connects all of these.
//!
//! # Terms
//!
//! - **delegated node**: a node whose keepalives a server handles itself, reporting its liveness to the leader in bulk.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod acme;
mod backups;
mod blocking;
mod catalog_updater;
mod clock;
mod cluster_log;
mod compute_limit;
mod context;
mod error;
mod extras;
mod http;
mod leader_state;
pub mod members;
mod monitoring;
mod oidc;
mod packages;
mod relay;
mod restore;
mod runtimes;
mod secrets;
mod security;
mod server;
mod start_mode;

pub use backups::{ClusterBackupError, DownloadedBackup, download_backup};
pub use clock::Clock;
pub use extras::{Evaluator, Extras};
pub use leader_state::LeaderState;
pub use monitoring::{HardwareReports, RiskTracker};
pub use restore::{RestoreSecrets, restore};
pub use security::{AuditSink, Security, SecurityError};
pub use server::{Server, ServerConfig, ServerError, StartError};
pub use start_mode::StartMode;
