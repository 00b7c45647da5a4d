//! The problems that an agent finds on its own machine.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ConditionKind, Line, Severity};

/// A problem that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeProblem {
    /// The kind, which decides the condition.
    pub kind: NodeProblemKind,
    /// A description of the problem, with its cause if that is known.
    pub detail: Line,
}

/// The kind of a [`NodeProblem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeProblemKind {
    /// The agent does not apply its newest node config.
    ConfigRejected,
    /// The cgroups for CPU or memory limits are unavailable.
    LimitsUnenforced,
    /// The users of replicas cannot reach the agent's directory.
    DirectoryInaccessible,
    /// The node has a NixOS system, but its agent may not activate any.
    ActivationDisabled,
    /// The mesh does not work on the node, or can be bypassed.
    MeshFailing,
    /// The ports of replicas cannot be closed on the node's public address.
    FirewallFailed,
    /// Host processes cannot resolve the names of services.
    ResolverUnconfigured,
    /// The node's side of the cluster network cannot be set up, or packets do not reach a peer.
    NetworkUnavailable,
    /// The servers ignore a URL of the agent, because it is not at the node's address.
    ForeignUrl,
    /// The disk is mostly full, or will be full soon at its current growth.
    DiskFilling,
    /// The disk takes no writes.
    DiskFailing,
}

impl NodeProblem {
    /// Creates a problem. A long `detail` is truncated.
    pub fn new(kind: NodeProblemKind, detail: impl fmt::Display) -> Self {
        Self { kind, detail: detail.to_string().into() }
    }
}

impl NodeProblemKind {
    /// Returns the kind and the severity of the condition that this problem raises.
    pub const fn condition(self) -> (ConditionKind, Severity) {
        match self {
            Self::ConfigRejected => (ConditionKind::ConfigRejected, Severity::Page),
            Self::LimitsUnenforced => (ConditionKind::LimitsUnenforced, Severity::Ticket),
            Self::DirectoryInaccessible | Self::ActivationDisabled | Self::ForeignUrl | Self::ResolverUnconfigured => {
                (ConditionKind::NodeMisconfigured, Severity::Ticket)
            }
            Self::DiskFailing => (ConditionKind::DiskFailing, Severity::Page),
            Self::MeshFailing => (ConditionKind::MeshFailing, Severity::Page),
            Self::FirewallFailed => (ConditionKind::FirewallFailed, Severity::Page),
            Self::NetworkUnavailable => (ConditionKind::NetworkUnavailable, Severity::Page),
            Self::DiskFilling => (ConditionKind::DiskFilling, Severity::Ticket),
        }
    }
}
