//! The agent's data folder: its layout, its records, the users that may access it, and the free space on its disk.

pub(crate) mod access;
mod disk;
pub(crate) mod format;
mod home;
pub(crate) mod record;
pub(crate) mod trash;

pub(crate) use access::Access;
pub(crate) use disk::{DiskWatch, free_under_pressure, is_under_pressure};
pub(crate) use home::{Home, ReplicaHome, VolumeHome, replica_of};
