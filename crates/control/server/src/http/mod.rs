//! The HTTP API that every server serves, and the messages between the servers, on one port.
//!
//! A request passes `serve`, `auth` and `fairness`, and `router` gives it to one of the `handlers`. Followers forward requests under
//! `/v1` to the leader (`peer`), unless the client accepts a stale read (`reading`); agents are served by the server that they are
//! connected to (`crate::relay`). A write has an idempotency key and takes effect once (`write`). Handlers long-poll with `watch`,
//! and call a node's agent with `agents`.

mod app;
mod auth;
mod body;
mod fairness;
mod handler;
pub(crate) mod handlers;
mod headers;
mod limits;
mod names;
mod peer;
mod reading;
mod request_clock;
mod response;
mod router;
mod serve;
mod watch;
mod write;

pub(crate) use app::App;
pub(crate) use fairness::admission::Admission;
pub(crate) use fairness::parse_memory::ParseMemory;
pub(crate) use handlers::mesh::DenialLimits;
pub(crate) use handlers::reachability::UNREACHABLE_REPORTS;
pub(crate) use peer::transport::HttpTransport;
pub(crate) use router::router;
pub(crate) use serve::serve;
