//! The node's part of the mesh. The proxy is a replica like others; this module gives it what it needs.
//!
//! - `addresses` chooses the addresses that discovery names instead of those of replicas.
//! - `cert_manager` is the task that gets certificates, writes the proxy's configuration, and reads its report.
//! - `firewall` leads connections to the proxy, and closes all other ways.

mod addresses;
mod cert_manager;
mod firewall;

pub(crate) use addresses::{AddressBook, MeshTargets, through_mesh};
pub(crate) use cert_manager::{MeshCertManager, MeshInput, MeshState, read_from_proxy};
pub(crate) use firewall::Firewall;
