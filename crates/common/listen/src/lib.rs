//! Accepts HTTP connections for servers, agents and caches, with or without TLS, and limits the resources that clients can use.
//!
//! Every connection has a slot. Once its client has authenticated, by a certificate or by a request, the [`Host`] calls
//! [`ConnectionSlot::authenticate`]. Unauthenticated connections have few slots and little time. When all their slots are taken, the
//! address with the maximum number of connections loses its oldest one. So idle connections cannot keep anyone from connecting, and they
//! cannot take the slots of authenticated clients.
//!
//! Listeners with their own protocol, such as the gateway and the git endpoint's SSH server, use a [`Pool`] directly.
//!
//! | file | purpose |
//! |---|---|
//! | `accept.rs` | accepts connections, and closes them when the server ends |
//! | `handshake.rs`, `handshake_limiter.rs` | TLS handshakes, and their rate |
//! | `exchange.rs` | HTTP/1.1 and HTTP/2 on a connection |
//! | `pool.rs`, `connection_groups.rs`, `activity.rs` | allocation of slots, and the choice of the connection that loses its slot |
//! | `reserved.rs` | binds a daemon's port, and keeps it during restarts |
//! | `write_timeout.rs` | closes connections whose client stops reading |

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod accept;
mod activity;
mod connection_groups;
mod exchange;
mod handshake;
mod handshake_limiter;
mod host;
mod limits;
mod pool;
mod reserved;
mod write_timeout;

pub use accept::{accept, raise_backlog, serve};
pub use handshake::Security;
pub use host::{Host, HttpService, NewClient};
pub use limits::{Http2, Limits};
pub use pool::{Busy, ConnectionSlot, Full, Pool, network};
pub use reserved::bind_reserved;
