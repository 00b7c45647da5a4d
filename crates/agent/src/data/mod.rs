//! The agent's data folder: its layout, its records, the users that may access it, and the free space on its disk.

pub(crate) mod access;
mod disk;
pub(crate) mod format;
mod home;
pub(crate) mod record;

pub(crate) use access::Access;
pub(crate) use disk::DiskWatch;
pub(crate) use home::{Home, ReplicaHome, replica_of, volume_lock};
