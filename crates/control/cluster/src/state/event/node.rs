use serde::{Deserialize, Serialize};

use super::because;
use crate::state::ClockGrade;

/// A change of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeEvent {
    /// The node's agent registered for the first time.
    Joined,
    /// A node that was removed joined again.
    Rejoined,
    /// The node has another address.
    Moved {
        /// The new address.
        address: String,
    },
    /// The agent registered with another capacity, other drivers or another URL.
    Changed,
    /// The node's risk of failing has changed.
    AtRisk {
        /// The new risk; `None` if it has none any more.
        risk: Option<icefield_api::Risk>,
    },
    /// The node's clock has got or lost its bound, or has crossed a grade that a service requires.
    ClockGraded {
        /// The new grade.
        grade: ClockGrade,
    },
    /// The agent was restarted.
    AgentRestarted,
    /// The node's lease expired, or its agent ended for good.
    Lost {
        /// The reason; may be empty.
        reason: String,
    },
    /// The node's machine does not answer others, so its ordinary replicas start elsewhere.
    Unreachable,
    /// An unreachable node was heard of within its lease.
    Reachable,
    /// A lost node is back.
    Returned {
        /// The reason; may be empty.
        reason: String,
    },
    /// An operator keeps new replicas off the node.
    Cordoned,
    /// An operator has all replicas leave the node.
    Draining,
    /// An operator lets the node take replicas again.
    Uncordoned,
    /// An operator removed the node.
    Removed,
    /// An operator removed a node whose agent had never registered.
    RemovedUnseen,
}

impl NodeEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Joined => "joined".into(),
            Self::Rejoined => "joined again".into(),
            Self::Moved { address } => format!("has the address {address} now"),
            Self::Changed => "registered again, with other facts than before".into(),
            Self::AtRisk { risk: Some(risk) } => risk.to_string(),
            Self::AtRisk { risk: None } => "no longer counts as being at risk".into(),
            Self::ClockGraded { grade: ClockGrade::Within(error) } => format!("its clock is within {error}"),
            Self::ClockGraded { grade: ClockGrade::Unbounded } => "its clock has no error bound any more".into(),
            Self::AgentRestarted => "its agent was restarted".into(),
            Self::Lost { reason } => format!("lost{}", because(reason)),
            Self::Unreachable => "unreachable: its machine does not answer, so its replicas start elsewhere".into(),
            Self::Reachable => "reachable again within its lease: it keeps its replicas".into(),
            Self::Returned { reason } => format!("returned{}", because(reason)),
            Self::Cordoned => "cordoned: it takes no new replicas".into(),
            Self::Draining => "draining: its replicas leave".into(),
            Self::Uncordoned => "uncordoned: it takes replicas again".into(),
            Self::Removed => "removed".into(),
            Self::RemovedUnseen => "removed before it was ever heard of".into(),
        }
    }
}
