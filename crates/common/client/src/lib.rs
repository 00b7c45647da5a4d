//! The client of a cluster, for commands, agents and servers: requests, connections, and the certificates behind them.
//!
//! - `client` sends requests to any server that responds. [`Client`] has a method for each operation of the API.
//! - `http` is an HTTP client whose certificates can be replaced while it is in use.
//! - `keyring` holds a process's certificate and the CAs that it trusts, in memory and on disk.
//! - `untrusted` keeps servers that may be hostile from blocking the process that asks them.
//!
//! The types of requests and responses are in `icefield-api`. This crate knows nothing of the state of a cluster, and nothing of what
//! servers and agents do with the responses.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod body;
mod client;
mod heartbeat_backoff;
mod http;
mod keyring;
pub mod prometheus;
mod reach;
mod untrusted;

pub use body::read_body;
pub use client::{
    Client, ClientError, HeartbeatStream, LogLine, LogLines, LogRequest, LogStream, MetricsOf, Session, SessionError,
    TracedGeneration,
};
pub use heartbeat_backoff::HeartbeatBackoff;
pub use http::{Http, HttpOptions};
pub use keyring::{
    CertRenewer, DiscoveryResult, IdentityDirectory, IdentityError, JoinError, JoiningMachine, Keyring, KeyringContent,
    ServerDiscovery, ServerList, SharedIdentity, join,
};
pub use reach::reach;
pub use untrusted::send_untrusted;
