//! The agent's communication with the cluster's servers: heartbeats, new generations, and the list of the servers themselves.

mod clock;
mod connection;
mod generations;
mod heartbeat;
mod security;
mod server_list;
mod watcher;

pub(crate) use connection::{Servers, retry_delay};
pub(crate) use generations::{GenerationWatcher, Offered};
pub(crate) use heartbeat::{AckedHeartbeat, Heartbeats, Report};
pub use security::Security;
pub(crate) use server_list::refresh_server_list;
pub(crate) use watcher::NodeWatcher;
