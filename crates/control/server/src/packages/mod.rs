//! The package store on the servers' disks. The replicated state has only the packages' names.
//!
//! A package counts as stored once a quorum of servers has it, as for every change. So it survives whatever the state survives. A server
//! that lacks a package which the state names gets it from the others.

mod replicator;
mod uploads;

pub(crate) use replicator::PackageReplicator;
