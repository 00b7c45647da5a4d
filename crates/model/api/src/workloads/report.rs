use std::collections::BTreeMap;
use std::fmt;

use icefield_spec::{Name, ReplicaIndex, Revision, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{PlanBasis, PlannedScale};

/// The changes that an apply would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanReport {
    /// The schema version of the response.
    pub schema: u32,
    /// The changes: first to declared objects, then to replicas.
    pub changes: Vec<PlannedChange>,
    /// The node that each replica would be on, by service and index.
    pub placement: BTreeMap<ServiceName, BTreeMap<ReplicaIndex, Name>>,
    /// The replicas that would fit on no node.
    pub unplaced: Vec<UnplacedReplica>,
    /// The services that `icefield service scale` has scaled, with the number in the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scaled: Vec<PlannedScale>,
    /// The sizes that the cluster chooses, and the declared ones that are far from the measured usage.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sizes: BTreeMap<ServiceName, crate::Sizing>,
    /// The promises of the changed services that the cluster may not keep.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<ServiceName, Vec<String>>,
    /// The basis of the plan, to send with the apply; absent without a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<PlanBasis>,
}

impl PlanReport {
    /// Returns the hash of the visible part of the plan: its changes, and the replicas that fit on no node.
    pub fn hash(&self) -> Revision {
        Revision::of(&(&self.changes, &self.unplaced))
    }
}

/// One change that an apply would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedChange {
    /// The kind of the changed object.
    pub kind: ChangedObject,
    /// The object's name; `web/3` for a replica.
    pub name: String,
    /// The action.
    pub action: ChangeAction,
    /// The reason, or a summary of the change, in one line.
    pub reason: String,
    /// The fields that an `update` changes; at most the first hundred.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
}

/// The kind of object that a plan changes. `owner` is the stack of a service or job, and `slos` are those that the fleet sets for one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names say it all")]
pub enum ChangedObject {
    Cluster,
    Base,
    Node,
    Pool,
    Namespace,
    Policy,
    Network,
    Telemetry,
    Mesh,
    Push,
    Owner,
    Service,
    Job,
    LogSink,
    Slos,
    Route,
    Replica,
    Volume,
}

/// The effect of a plan on an object. `place` to `remove` are for replicas, and those after them for volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names say it all")]
pub enum ChangeAction {
    Create,
    Update,
    Delete,
    Place,
    Move,
    Replace,
    Remove,
    Orphan,
    Attach,
    TakeOver,
    Name,
}

impl fmt::Display for ChangedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Owner => f.write_str("owner of"),
            Self::LogSink => f.write_str("log sink"),
            Self::Slos => f.write_str("SLOs of"),
            _ => self.serialize(f),
        }
    }
}

impl fmt::Display for ChangeAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One field that changes. In a list, each added or removed entry is a change of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldChange {
    /// The name of the field: `cpu`, `env.LOG_LEVEL`.
    pub field: String,
    /// The old value; absent if the field is new. Long values are truncated, and multi-line strings are shown as a line count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<String>,
    /// The new value; absent if the field is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<String>,
    /// The changed lines of a string: old ones begin with `-`, new ones with `+`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<String>,
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = &self.field;
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => write!(f, "{field} {old} → {new}"),
            (None, Some(new)) => write!(f, "+ {field} {new}"),
            (Some(old), None) => write!(f, "- {field} {old}"),
            (None, None) => write!(f, "{field}"),
        }
    }
}

/// A replica that would fit on no node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnplacedReplica {
    /// The replica's service.
    pub service: ServiceName,
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The rules that exclude nodes.
    pub reasons: Vec<UnplacedReason>,
}

/// A rule that keeps a replica off some nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnplacedReason {
    /// The scheduling constraint that excludes nodes.
    pub rule: String,
    /// The number of nodes that the constraint excludes.
    pub nodes: u64,
    /// The smallest change that would help.
    pub fix: String,
}
