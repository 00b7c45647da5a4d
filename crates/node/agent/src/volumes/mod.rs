//! Local and network volumes: metadata, mounts, ownership, migration and removal.

pub(crate) mod btrfs;
mod claim;
mod copies;
mod directories;
mod fetch;
mod holds;
mod mounts;
mod owner;
mod rbd;
pub(crate) mod removal;
pub(crate) mod routes;
mod send;
mod sharing;
mod space;
pub(crate) mod standby;
mod storage_tools;
mod store;

pub(crate) use claim::{LeaseTerm, VolumeClaim};
pub(crate) use copies::Copies;
pub(crate) use directories::VolumeDirectories;
pub(crate) use holds::{HoldError, NodeVolumes, OutgoingVolume, ReplicaVolumes, VolumeHolds};
pub(crate) use mounts::{Mounter, has_mounts};
pub(crate) use owner::{chown_directories, unify_owners};
pub(crate) use space::{SpaceLimitedReader, available_space};
pub(crate) use store::{DesiredVolume, Scan, VolumeStore};

/// The timeout for summing file sizes. On a timeout, the result is an underestimate.
pub(crate) const MEASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
