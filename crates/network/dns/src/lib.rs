//! Service discovery by DNS: every node answers queries for the names of a cluster's services.
//!
//! A [`Zone`] contains what the node knows of the services. The module `answer` computes the answer to a query from the
//! zone and the query alone. [`DnsServer`] handles the network, and forwards queries for names outside the cluster.

mod answer;
mod client;
mod forward;
#[doc(hidden)]
pub mod fuzz;
mod lookup;
mod resolv_conf;
mod resolver;
mod server;
mod tcp;
mod zone;

pub use forward::Forward;
pub use resolver::QueryCounts;
pub use server::{DnsError, DnsServer};
pub use zone::{TTL, Zone};
