use serde::{Deserialize, Serialize};

use crate::count::count;
use crate::state::ReleaseCause;

/// The start or the end of a rebalance, or of its reservations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RebalanceEvent {
    /// The rebalance started.
    Started {
        /// The number of planned moves.
        moves: u32,
    },
    /// No moves are left.
    Done {
        /// The number of replicas that have moved.
        done: u32,
        /// The number of planned moves.
        moves: u32,
    },
    /// The rebalance was aborted.
    Ended {
        /// The number of replicas that have not moved.
        left: u64,
        /// The number of planned moves.
        moves: u32,
        /// The reason; `None` if another spec was applied.
        reason: Option<String>,
    },
    /// Capacity was reserved for expected replicas.
    Reserved {
        /// The number of replicas whose capacity was free.
        held: u32,
        /// The number of replicas in the plan.
        planned: u32,
    },
    /// Reservations were released.
    Released {
        /// The number of released reservations.
        released: u32,
        /// The reason why the reservations were released.
        cause: ReleaseCause,
    },
}

impl RebalanceEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Started { moves } => format!("started: {}", count((*moves).into(), "move")),
            Self::Done { done, moves } if done == moves => format!("done: {}", count((*moves).into(), "move")),
            Self::Done { done, moves } => format!("done: {done} of {moves} moves; the others were no longer needed"),
            Self::Ended { left, moves, reason } => {
                let reason = reason.as_deref().unwrap_or("a new spec was applied");
                format!("aborted with {left} of {moves} moves remaining: {reason}")
            }
            Self::Reserved { held, planned } if held == planned => {
                format!("reserved capacity for {}", count((*held).into(), "expected replica"))
            }
            Self::Reserved { held, planned } => {
                format!("reserved capacity for {held} of {planned} expected replicas; the rest is already in use")
            }
            Self::Released { released, cause } => {
                let reason = match cause {
                    ReleaseCause::Expired => "the forecast load did not arrive",
                    ReleaseCause::Needed => "a running replica needs the capacity",
                    ReleaseCause::Stopped => "the rebalance was stopped",
                };
                format!("{} released: {reason}", count((*released).into(), "reservation"))
            }
        }
    }
}
