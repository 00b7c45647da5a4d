//! HTTP: a request passes `connection`, `request` (a gateway's rules) or `mesh`, and `upstream` (the exchange with a replica).
//!
//! To prevent request smuggling, heads are never forwarded verbatim. Each request is parsed and serialized again with one unambiguous
//! length, so a client and a replica cannot disagree about where it ends.
//!
//! Requests are boxed, and destructured only in synchronous functions. Otherwise every `async fn` on the path would reserve space for a
//! copy in its future, which is itself copied when the request starts.

mod auth;
mod body;
mod client_stream;
mod compress;
mod connection;
mod deadline;
mod escape;
pub mod fuzz;
mod headers;
mod http1;
mod http2;
mod incoming;
mod linger;
mod mesh;
mod pool;
mod rejection;
mod request;
mod rewind;
mod sticky;
mod target;
mod unsent;
mod upgrade;
mod upload_stall;
mod upstream;

pub(crate) use auth::{Users, UsersBySecret};
pub(crate) use connection::{Role, serve_plain, serve_tls, serve_tunnel};
pub(crate) use pool::Pool;
pub(crate) use sticky::cookie_name;

type BoxError = Box<dyn std::error::Error + Send + Sync>;
