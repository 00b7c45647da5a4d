//! Node configs: everything one node must have, as data. They connect placement decisions with the files and processes that carry them out.
//!
//! A [`NodeConfig`] holds all that an agent or a target needs to bring a node to its desired state, and nothing else. A
//! [`Generation`] is a config with its hash and a number that only rises.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod compile;
mod diff;
mod endpoints;
mod generation;
mod generation_number;
mod mesh;
mod node_config;
mod volume;

pub use compile::{Fleet, compile, node_config, units_of};
pub use diff::{ConfigDiff, ReplicaChange, diff};
pub use endpoints::{Endpoint, endpoints, endpoints_in};
pub use generation::Generation;
pub use generation_number::GenerationNumber;
pub use icefield_placement::ReplicaId;
pub use mesh::PlannedMesh;
pub use node_config::{NodeConfig, NODE_CONFIG_SCHEMA, PlannedGateway, PlannedReplica, PlannedSystem, PlannedUnit};
pub use volume::{Epoch, InvalidVolumeId, PlannedVolume, Preparation, VolumeFetch, VolumeId, VolumeSend};
