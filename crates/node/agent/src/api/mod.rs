//! The agent's own API, which only servers use: logs, past generations, and the removal of volumes.

mod deferred_accept;
mod known_servers;
mod log_lines;
mod log_route;
mod logs;
mod routes;
mod serve;

pub(crate) use deferred_accept::defer_accept;
pub(crate) use routes::{error_response, router};
pub(crate) use serve::serve;
