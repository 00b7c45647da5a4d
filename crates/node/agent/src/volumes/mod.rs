//! Local and network volumes: metadata, mounts, ownership, migration and removal.

mod copies;
mod directories;
mod fetch;
mod holds;
mod limits;
mod mounts;
mod owner;
pub(crate) mod removal;
pub(crate) mod routes;
mod sharing;
mod space;
mod store;

pub(crate) use copies::Copies;
pub(crate) use directories::VolumeDirectories;
pub(crate) use holds::{HoldError, NodeVolumes, OutgoingVolume, ReplicaVolumes, VolumeHolds};
pub(crate) use limits::{Oversized, VolumeLimit, watch_limits};
pub(crate) use mounts::Mounter;
pub(crate) use owner::chown_directories;
pub(crate) use space::SpaceLimitedReader;
pub(crate) use store::{DesiredVolume, Scan, VolumeStore};

/// The timeout for summing file sizes. On a timeout, the result is an underestimate.
pub(crate) const MEASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
