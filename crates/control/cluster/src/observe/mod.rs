//! The leader's observations of the nodes. They are held in memory only: a new leader starts with none. In a large fleet, the
//! other servers then hand over the reports that they have relayed.

mod advertised_address;
#[cfg(test)]
mod any_heartbeat;
mod budget;
mod endpoint_changes;
mod expected_loads;
mod foreign_ports;
mod health;
mod log_sinks;
mod node_observation;
mod observations;
mod predecessors;
mod reachability;
mod recent_gap;
mod reconnect_rate;
mod registration;
mod released_ports;
#[cfg(test)]
pub(crate) mod sample;
mod servers;
mod spread_rounds;
mod traffic;
mod transition;

pub use advertised_address::{AddressRejection, check_advertised_address};
pub use expected_loads::ExpectedLoads;
pub(crate) use foreign_ports::ForeignPorts;
pub(crate) use health::Health;
pub(crate) use node_observation::{NodeObservation, shows_alike};
pub(crate) use observations::is_healthy;
pub use observations::{CheckOutcome, FindingSource, Observations};
pub(crate) use reconnect_rate::ReconnectRate;
pub use registration::{is_removed, registration};
pub use traffic::TrafficAverages;
