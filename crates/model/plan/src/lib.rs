//! Node configs: the desired state of each node, compiled from the spec and the placement.
//!
//! A [`NodeConfig`] holds exactly what an agent or compile target needs to bring a node to its desired state. A [`Generation`] adds a
//! content hash and a monotonic number.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod backup;
mod change;
mod compile;
mod diff;
mod endpoints;
mod explanation;
mod generation;
mod generation_number;
mod incarnation;
mod mesh;
mod network;
mod node_config;
mod placement;
mod replica;
mod standby;
mod volume;
mod volume_owner;

pub use backup::{
    BackupAction, BackupTask, BackupTaskId, InvalidBackupId, PlannedBackups, PlannedDump, PlannedRepository,
    RecoveryTarget, RepositoryAccess, RepositoryId, RepositoryLocation, SnapshotId, StandbyId,
};
pub use change::{Change, ChangeKind};
pub use compile::{Fleet, compile, node_config, units_of};
pub use diff::{ConfigDiff, ReplicaChange, diff};
pub use endpoints::{Endpoint, endpoints, endpoints_in};
pub use explanation::{Alternative, Exclusion, Explanation, RuleKind, ScorePart};
pub use generation::Generation;
pub use generation_number::GenerationNumber;
pub use incarnation::Incarnation;
pub use mesh::PlannedMesh;
pub use network::{
    InvalidWireguardKey, NetworkNode, NetworkReplica, NetworkService, NodeLink, NodeNetwork, Peer, PeerPath,
    ReplicaPort, WireguardKey,
};
pub use node_config::{
    NODE_CONFIG_SCHEMA, NodeConfig, PlannedGateway, PlannedReplica, PlannedSystem, PlannedUnit, SecretVersions,
};
pub use placement::{Assignment, Placement};
pub use replica::{InvalidReplica, ReplicaId};
pub use standby::{PlannedStandby, Promotion, StandbyVolume};
pub use volume::{Epoch, InvalidVolumeId, PlannedVolume, Preparation, VolumeFetch, VolumeId, VolumeSend};
pub use volume_owner::{InvalidVolumeOwner, VolumeOwner};
