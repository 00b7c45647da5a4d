//! The reverse proxy behind gateways (ingress) and the service mesh.
//!
//! It is two processes. The supervisor ([`supervise`]) holds the listening sockets and does nothing else, so they stay open while the
//! worker ([`work`]) is replaced after a crash or an upgrade. The worker serves the traffic.
//!
//! The proxy knows neither the agent nor the servers. It watches files: an [`icefield_spec::ProxyConfig`], and the endpoints of each
//! service. `config_watcher` builds an immutable routing `Table` from them, and each request uses the table that was current when it
//! arrived.
//!
//! # Invariants
//!
//! - Routes and their secrets are in the node config, and not in the unit. So changing them restarts nothing.
//! - The agent gives a proxy new routes only once it has their secrets and endpoints. A proxy talks to no server.
//! - A replica of the mesh starts only once the firewall has its user and ports, and the proxy has reported its certificate.
//! - A node gets certificates only for the services that are placed on it. Rules are applied on the node of the called replica.
//!
//! # Terminology
//!
//! - **gateway**: the ingress, a daemon that forwards external traffic to services according to its *routes*. It runs the *proxy*.
//! - **mesh**: the per-node proxies that carry connections between services in mTLS *tunnels*.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]
#![cfg_attr(not(test), warn(clippy::unused_result_ok))]

mod access_log;
mod affinity;
mod balancer;
mod certificates;
mod config_watcher;
mod directory;
mod half_close;
mod handover;
mod http;
mod limits;
mod listener;
mod mesh;
mod on_demand;
mod overload;
mod read_to_end;
mod replica;
mod request_counts;
mod stats;
mod stream;
mod supervisor;
mod table;
mod worker;
mod worker_crashes;

use std::path::PathBuf;

#[doc(hidden)]
pub use http::fuzz;
pub use listener::{InvalidPort, ListeningPort};
pub use supervisor::supervise;
pub use worker::work;

/// The files that a proxy watches.
#[derive(Debug, Clone)]
pub struct ProxyFiles {
    /// The file with the [`icefield_spec::ProxyConfig`].
    pub config: PathBuf,
    /// The directory with a list of endpoints for each service.
    pub endpoints: PathBuf,
}
