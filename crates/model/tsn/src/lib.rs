//! Gate schedules for time-sensitive networks (IEEE 802.1Qbv). This crate is pure.
//!
//! A [`Network`] has switches, links and periodic flows. [`Network::schedule`] gives each flow a route, a VLAN, a priority, and a
//! window on every link of its route that no other frame may use. A [`Schedule`] can be written as commands for Linux, and in the
//! YANG form for switches.
//!
//! The schedules are *no-wait* schedules (Dürr and Nayak, RTNS 2016): each gate is open when its frame arrives. So no frame
//! waits in a switch, and none can take the window of another.
//!
//! # Terminology
//!
//! - **flow**: one datagram in each period, with a deadline. On each link it has a *window*, in which *gates* hold all other frames back.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod linux;
mod network;
mod rejection;
mod schedule;
mod search;
mod topology;
mod yang;

pub use linux::NodeSetup;
pub use network::{Link, Network, NetworkSettings, PeriodicFlow, PortName, Shaper, Switch};
pub use rejection::{Part, Reason, Rejection};
pub use schedule::{GateEntry, Hop, PortSchedule, Schedule, ScheduledFlow};
