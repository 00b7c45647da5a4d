//! Error bounds for a machine's clock.
//!
//! Chrony disciplines the clock. This crate never sets it: it asks chrony how good the clock is, and passes that on.
//!
//! | module | purpose |
//! |---|---|
//! | `chrony` | the requests to chrony |
//! | `estimator` | its responses over time → an error bound and a grade; no I/O |
//! | `segment` | the bound in the shared memory of ClockBound |
//! | `nmea` | the output of a satellite receiver → samples; no I/O |
//! | `receiver` | the serial line, and the socket by which chrony gets the samples |
//! | `monitor` | the task that does all this for an agent |
//! | `rate` | the comparison of a clock's rate with a server's; no I/O |
//!
//! # Words
//!
//! - **grade**: the error bound of a node's clock, rounded up to a step of 1, 2 and 5. Placement goes by it.
//!
//! # Invariants
//!
//! - Only chrony sets a running node's clock. Leases depend on the rates of clocks, and never on their offsets.
//! - An error bound is absent or true, never guessed. A worse grade counts immediately, and a better one only after a while.
//! - The state has only grades, and only for nodes with a declared source. Offsets and bounds are observations.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod chrony;
mod estimator;
mod monitor;
mod nmea;
mod rate;
mod receiver;
mod segment;

pub use chrony::CHRONY_ADDRESS;
pub use monitor::{ClockConfig, ClockMeter, ClockMonitor};
pub use rate::RateMonitor;
pub use segment::SEGMENT_PATH;
