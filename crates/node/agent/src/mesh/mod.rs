//! The node side of the service mesh. The proxy runs as an ordinary replica, which this module configures.
//!
//! - `addresses` allocates the virtual addresses that service discovery returns instead of the replicas' own.
//! - `cert_manager` renews certificates, writes the proxy's configuration, and reads its report.
//! - `firewall` redirects connections to the proxy, and blocks those that would bypass it.

mod addresses;
mod cert_manager;
mod firewall;

pub(crate) use addresses::{AddressBook, MeshTargets, virtual_endpoints};
pub(crate) use cert_manager::{MeshCertManager, MeshInput, MeshState, read_from_proxy};
pub(crate) use firewall::Firewall;
