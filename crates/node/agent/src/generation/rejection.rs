use icefield_plan::{GenerationNumber, NODE_CONFIG_SCHEMA, ReplicaId};
use icefield_spec::Name;

/// The refusal of a generation that a server offered.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("generation {number} is refused: {reason}")]
pub(crate) struct GenerationRejection {
    pub(super) number: GenerationNumber,
    #[source]
    pub(super) reason: RejectionReason,
}

/// The reason for which a generation must not be applied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejectionReason {
    #[error("its schema is {0}, and this agent knows {NODE_CONFIG_SCHEMA}")]
    UnknownSchema(u32),
    #[error("it is for the node {offered}, and this is {own}")]
    OtherNode { offered: Name, own: Name },
    #[error("its hash is not that of its plan")]
    WrongHash,
    #[error("it does not say what {0} is to run")]
    NoUnit(ReplicaId),
    #[error("it is of the cluster {offered}, and this node is of {own}; to move it, give it an empty data directory")]
    OtherCluster { offered: Name, own: Name },
    #[error("this node has already taken up generation {0}")]
    Outdated(GenerationNumber),
    #[error("this node has another one of that number")]
    SameNumber,
}
