//! The pure part of the servers: their replicated state, and the decisions that they make from it.
//!
//! Nothing here reads a clock, a file or the network, or knows how the servers agree; time and observations are
//! arguments.
//!
//! - [`state`] is the replicated state. Only [`Command`]s change it, and it is the same on every server.
//! - [`observe`] holds what the leader has observed of the nodes.
//! - [`reconcile`] decides from both what must happen next.
//! - [`view`] turns state and observations into the API's responses.
//! - [`access`] decides which requests a client may make.
//! - [`network`] derives each node's view of the cluster network from the state.
//! - `catalog` lists the endpoints of all services, with the changes since an earlier list.
//! - `rate_limit` limits the rate of events.
//!
//! # Terminology
//!
//! - **basis**: the last state version that changed a decision's inputs. Commands decided before it are rejected (optimistic locking).
//! - **holder**: the node that may still run a singleton. It must release it, or be fenced, before the singleton starts elsewhere.
//! - **evacuation**: rescheduling the ordinary replicas of an *unreachable* node before its lease expires. It can be reverted.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

pub mod access;
mod catalog;
mod changed_keys;
mod count;
mod endpoint_table;
pub mod network;
pub mod observe;
mod rate_limit;
pub mod reconcile;
pub mod state;
pub mod view;

pub use catalog::EndpointCatalog;
pub use changed_keys::changed_keys;
pub use endpoint_table::{EncodedEndpointUpdate, EndpointTable};
pub use rate_limit::{Rate, RateLimits};
pub use state::{Applied, Command, State};
