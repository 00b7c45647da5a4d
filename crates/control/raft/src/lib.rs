//! The Raft group of the servers, which replicates one state to all of them.
//!
//! Code outside of this crate uses a [`Group`], and sees neither the types nor the errors of the Raft library. This
//! crate knows nothing of HTTP, opens no secrets, and decides nothing about services and nodes.
//!
//! Storage:
//!
//! - `log` has the log and the vote in files, and the newest entries also in memory.
//! - `state_machine` has the state in memory. On the disk, the state consists of a `snapshot` and the log entries after it.
//! - `directory` checks that a directory belongs to this server and its group. `backup` fills a directory for a new group.
//! - `disk_space` rejects changes while the disk is nearly full.
//!
//! Replication:
//!
//! - `propose` combines commands into log entries. `read_barrier` checks that this server is still the leader, once for all reads
//!   that wait for it.
//! - `network` sends the messages of Raft to the other servers, and `rpc` handles theirs. Each message names its group and its
//!   receiver, and a server rejects messages for another server or another group.
//! - `leader` tracks the leader. `leader_contact` keeps a server that was stalled itself from starting an election, and `step_down`
//!   makes a leader with a gray failure give way.
//! - `membership` adds and removes servers, and `voters` gives a new server its vote once it has caught up. The number
//!   of a server is never given to another one.
//!
//! Simulations replace [`Disk`] and [`Transport`], through which all access to files and the network goes. [`blocking`]
//! runs long work so that a simulation gives the same result each time.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod backup;
mod blocking;
mod directory;
mod directory_error;
mod disk;
mod disk_space;
#[cfg(test)]
mod election_tests;
mod format;
#[doc(hidden)]
pub mod fuzz;
mod group;
mod leader;
mod leader_contact;
mod log;
mod members;
mod membership;
mod network;
mod peer_client;
mod propose;
mod read_barrier;
mod rpc;
mod runtime;
mod snapshot;
mod start;
mod state_machine;
mod step_down;
#[cfg(test)]
mod suite;
mod timings;
mod transport;
mod types;
#[cfg(test)]
mod upgrade_tests;
mod voters;

pub use backup::{
    DirectoryContents, RestoreError, Restored, encode_backup, new_group, read_directory, recover, restore,
};
pub use blocking::blocking;
pub use directory::{check_format, is_used, mark_removed, was_removed};
pub use directory_error::DirectoryError;
pub use disk::{DirectoryDisk, Disk, DiskFile, DiskLock};
pub use disk_space::DiskFull;
pub use group::{Group, GroupConfig, GroupError};
pub use leader::Leader;
pub use members::{InitialMembers, Member};
pub use membership::{MemberInfo, MembershipError};
pub use propose::ProposeError;
pub use rpc::{GROUP_HEADER, Rpc, RpcError, TO_HEADER};
pub use runtime::seed_elections;
pub use start::Start;
pub use timings::Timings;
pub use transport::{Message, Transport, TransportError};
