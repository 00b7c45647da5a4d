//! The connections between the replicas of a run: one TLS connection for each pair.

mod arrivals;
mod key;
mod links;
mod network;
mod peers;

use std::path::PathBuf;

pub use self::key::{InvalidKey, RunKey};
pub(crate) use self::links::Links;
pub(crate) use self::network::Network;

/// A replica's membership in a multi-replica run.
#[derive(Debug, Clone)]
pub struct Gang {
    /// The index of the replica.
    pub rank: usize,
    /// The number of replicas, which is a power of two.
    pub size: usize,
    /// The name of the replica's node. Copies of checkpoints go to other nodes.
    pub node: String,
    /// The address and port to listen on.
    pub listen: (String, u16),
    /// The file in which service discovery lists the replicas, each with a port called [`Self::PORT`].
    pub endpoints: PathBuf,
    /// The key that all replicas of the run have.
    pub key: RunKey,
}

impl Gang {
    /// The name of the port on which replicas reach each other.
    pub const PORT: &str = "shards";

    /// The environment that the replicas need. The library would otherwise exchange whole shards at once, which doubles their
    /// memory, and plan its exchanges by each CPU's caches, so that unlike nodes would disagree.
    pub const ENVIRONMENT: [(&str, &str); 3] =
        [("PRISM_DIST_EXCHANGE_CHUNK", "262144"), ("PRISM_TILE_KB", "256"), ("PRISM_MIN_TILES_PER_CPU", "0")];
}
