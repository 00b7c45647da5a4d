//! The acceptance suite: a real application on installed machines, under faults.
//!
//! Three [`Machine`]s, each with its own systemd, sshd, network namespace and disk, are set up by `icefield install` as
//! servers and nodes. They run a minimal Debian 13, to which nothing else adds a package.
//! A fourth is a node behind a NAT router. An application with PostgreSQL and a container (`app/`) is deployed by
//! `git push`, and a client uses it through the gateway. A [`Scenario`]
//! then performs [`Operation`]s, and checks after each:
//!
//! 1. No acknowledged write is missing.
//! 2. If the client failed for more than 30 s, `icefield status` and an alert said so.
//! 3. No request failed that the operation gives no reason for, and an event reports the operation.
//! 4. The cluster is as declared again, and its cron job has missed no run.
//!
//! The suite links no code of the product, and uses only documented commands. It needs root, and the `icefield` that Cargo
//! has built beside it, or a release's binary in `ICEFIELD_TEST_PROGRAM`. Like any test, it reports failures by panicking.

#![allow(clippy::print_stderr, reason = "a failed test tells what it did")]

mod app;
mod client;
mod fleet;
mod gateways;
mod hosting;
mod machine;
mod operation;
mod recovery;
mod scenario;
mod status;
mod wait;
mod watchdog;

pub use gateways::GatewayFleet;
pub use hosting::Hosting;
pub use machine::{Machine, Network, Shell, System, faketime, tools};
pub use operation::{BackupFault, Operation, Target, build_next_release};
pub use scenario::Scenario;
pub use wait::wait_for;
