//! The mesh: a replica calls an address of its own node (`outbound`), whose proxy opens a `tunnel` to the proxy on the node of the called
//! replica (`inbound`).
//!
//! The first proxy identifies the calling service (`caller`), and presents its certificate. The second one enforces the policy. They parse
//! HTTP only when needed: for per-request load balancing, or to check methods and paths.

mod caller;
mod inbound;
mod outbound;
mod report;
mod sockets;
mod table;
mod traffic;
mod tunnel;

pub(crate) use inbound::{InboundCall, serve_inbound};
pub(crate) use outbound::{original_destination, serve_outbound};
pub(crate) use report::{Denials, watch_table, write as write_report};
pub(crate) use table::{Identities, Identity, MeshTable};
pub(crate) use traffic::report_traffic;
pub(crate) use tunnel::{NotConnected, open_tunnel};

/// The timeout for a config update that the agent is expected to write shortly.
pub(crate) const CONFIG_LAG_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
