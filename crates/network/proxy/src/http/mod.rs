//! HTTP: a request passes `connection`, `request` (a gateway's rules) or `mesh`, and `upstream` (the exchange with a replica).
//!
//! No byte of a head is passed on as it came. Each request is parsed and written again, with one unambiguous length, so a client and a
//! replica cannot disagree about where it ends.
//!
//! Requests are passed on in boxes, and taken apart only in plain functions. Each `async fn` on their way would otherwise keep room for
//! copies of them, and the future of a request is itself copied at its start.

mod auth;
mod body;
mod compress;
mod connection;
mod deadline;
pub mod fuzz;
mod headers;
mod http1;
mod incoming;
mod linger;
mod mesh;
mod pool;
mod rejection;
mod request;
mod target;
mod upstream;

pub(crate) use auth::Users;
pub(crate) use connection::{Role, serve_plain, serve_tls, serve_tunnel};
pub(crate) use pool::Pool;

type BoxError = Box<dyn std::error::Error + Send + Sync>;
