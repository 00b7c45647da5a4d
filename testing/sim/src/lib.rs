//! A simulation of the whole control plane, with simulated time, network and disks.
//!
//! A seed determines a run. The run has servers with the real code of `icefield-raft` (Raft and its storage) and
//! `icefield-server` (the leader's loop), agents that decide with the real code of `icefield-agent-core`, and clients. All of them share one thread and a clock that
//! stands still while anything is to be done. For some seconds there are faults: servers crash and lose unsynced data,
//! messages are lost, delayed, duplicated and reordered, the network splits, clocks jump, and servers are replaced,
//! added, removed and moved to other addresses. Then all faults end, and the cluster must become as declared.
//!
//! - [`run`] runs one seed and returns its [`Outcome`]. [`Tally`] adds up many.
//! - [`warnings`] is a run of its own, in which machines fail with and without signs before.
//! - [`restores`] is another, in which a database meets restores of old backups and errors in the file.
//! - `world` puts the parts together: `server`, `agent` on its `machine` with a `system`, and `client`,
//!   on the `network` and on `disk`s. `transport` carries Raft messages.
//! - `faults` causes the faults, and the `operator` changes the servers meanwhile.
//! - `volumes` are the data on the machines, and their copies; `repositories` have their backups.
//! - `requester` sends requests to the servers; `known_servers` are the servers that an agent knows.
//! - `observer` checks the `invariants` every few milliseconds. Each of them has a file.
//! - `rng` provides all random numbers, and `trace` a hash that tells runs apart.
//!
//! HTTP, certificates and real processes are not simulated. The tests also run setups with a deliberate
//! fault, for example disks that sync nothing, to show that the invariants can fail.

mod agent;
mod client;
mod declare;
mod disk;
mod faults;
mod history;
mod hub;
mod invariants;
mod known_servers;
mod machine;
mod network;
mod observer;
mod operator;
mod outcome;
mod repositories;
mod requester;
pub mod restores;
mod rng;
mod run;
mod server;
mod system;
mod tally;
mod trace;
mod transport;
mod volumes;
pub mod warnings;
mod world;

pub use outcome::{Failure, Outcome};
pub use run::{Setup, run};
pub use tally::Tally;
