//! Service discovery by DNS: every node answers queries for the names of a cluster's services.
//!
//! A [`Zone`] contains what the node knows of the services. The module `answer` computes the answer to a query from the
//! zone and the query alone. [`DnsServer`] handles the network, and forwards queries for names outside the cluster.
//!
//! The agent runs one such server for plain programs. Each container and virtual machine has its own ([`serve_replica`]),
//! whose zone has only the services that it may call, and also their short names and aliases.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod answer;
mod client;
mod forward;
#[doc(hidden)]
pub mod fuzz;
mod lookup;
mod names;
mod replica;
mod resolv_conf;
mod resolver;
mod server;
mod service;
mod table;
mod tcp;
mod zone;

pub use forward::Forward;
pub use replica::{ReplicaResolver, serve_replica};
pub use resolver::QueryCounts;
pub use server::{DnsError, DnsServer};
pub use table::{NameTable, ServiceRecords};
pub use zone::{TTL, Zone};
