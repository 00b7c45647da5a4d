//! The agent's data directory: its layout, its records, the users that may access it, and the free space on its disk.

pub mod access;
mod disk;
mod disk_trend;
mod layout;
pub mod private;
pub mod record;
pub mod trash;

pub use access::Access;
pub use disk::{DiskMonitor, DiskState, is_under_pressure, reserved_bytes};
pub use layout::{DataDir, ReplicaDir, VolumeDir, replica_of};
