use icefield_plan::{GenerationNumber, NODE_CONFIG_SCHEMA, ReplicaId};
use icefield_spec::Name;

/// The rejection of a generation that a server offered.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("generation {number} rejected: {reason}")]
pub(crate) struct GenerationRejection {
    pub(super) number: GenerationNumber,
    #[source]
    pub(super) reason: RejectionReason,
}

impl GenerationRejection {
    /// True if a newer release has derived the config. Where this one ignores a field that it does not know, the hash differs.
    pub(crate) const fn is_unreadable(&self) -> bool {
        matches!(self.reason, RejectionReason::UnknownSchema(_) | RejectionReason::WrongHash)
    }
}

/// The reason why a generation must not be applied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejectionReason {
    #[error("the node config has schema {0}, but this agent supports {NODE_CONFIG_SCHEMA}")]
    UnknownSchema(u32),
    #[error("the node config is for node {offered}, but this is {own}")]
    OtherNode { offered: Name, own: Name },
    #[error("the generation's hash does not match its node config")]
    WrongHash,
    #[error("the node config has no unit for {0}")]
    NoUnit(ReplicaId),
    #[error(
        "the node config is for cluster {offered}, but this node belongs to {own}; to move the node, give it an empty data directory"
    )]
    OtherCluster { offered: Name, own: Name },
    #[error("this node has already applied generation {0}")]
    Outdated(GenerationNumber),
    #[error("this node has a different generation with that number")]
    SameNumber,
}
