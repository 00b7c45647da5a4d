use serde::{Deserialize, Serialize};

use super::reason_suffix;
use crate::state::ClockGrade;

/// An event in a node's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeEvent {
    /// The node's agent registered for the first time.
    Joined,
    /// A node that was removed joined again.
    Rejoined,
    /// The node's address changed.
    Moved {
        /// The new address.
        address: String,
    },
    /// The node's capacity, drivers or agent URL changed.
    Changed,
    /// The node's risk of failing has changed.
    AtRisk {
        /// The new risk; `None` if it has none any more.
        risk: Option<icefield_api::Risk>,
    },
    /// The node's clock error became bounded or unbounded, or crossed a threshold that a service requires.
    ClockGraded {
        /// The new grade.
        grade: ClockGrade,
    },
    /// The agent was restarted.
    AgentRestarted,
    /// The node's lease expired, or its agent shut down.
    Lost {
        /// The reason; may be empty.
        reason: String,
    },
    /// Peers cannot reach the node, so its ordinary replicas are rescheduled.
    Unreachable,
    /// An unreachable node reconnected within its lease.
    Reachable,
    /// A lost node is back.
    Returned {
        /// The reason; may be empty.
        reason: String,
    },
    /// An operator cordoned the node.
    Cordoned,
    /// An operator started draining the node.
    Draining,
    /// An operator uncordoned the node.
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
            Self::Rejoined => "rejoined".into(),
            Self::Moved { address } => format!("address changed to {address}"),
            Self::Changed => "re-registered with changed attributes".into(),
            Self::AtRisk { risk: Some(risk) } => risk.to_string(),
            Self::AtRisk { risk: None } => "no longer at risk of failure".into(),
            Self::ClockGraded { grade: ClockGrade::Within(error) } => format!("clock error is within {error}"),
            Self::ClockGraded { grade: ClockGrade::Unbounded } => "clock error is no longer bounded".into(),
            Self::AgentRestarted => "agent restarted".into(),
            Self::Lost { reason } => format!("lost{}", reason_suffix(reason)),
            Self::Unreachable => "unreachable: the machine does not respond; rescheduling its replicas".into(),
            Self::Reachable => "reachable again before its lease expired; keeping its replicas".into(),
            Self::Returned { reason } => format!("returned{}", reason_suffix(reason)),
            Self::Cordoned => "cordoned: marked unschedulable".into(),
            Self::Draining => "draining: evicting replicas".into(),
            Self::Uncordoned => "uncordoned: schedulable again".into(),
            Self::Removed => "removed".into(),
            Self::RemovedUnseen => "removed before its first heartbeat".into(),
        }
    }
}
