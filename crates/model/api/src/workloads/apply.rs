use icefield_spec::{Revision, ServiceName, Spec, StackName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{PlanReport, Stack, Stale, StateVersion};

/// Applies a spec.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    /// The spec to apply.
    pub spec: Spec,
    /// True to apply the spec even if some replicas fit on no node. Otherwise such a spec is rejected.
    #[serde(default)]
    pub allow_unplaced: bool,
    /// The precondition from the plan for this spec. If it no longer holds, the apply is rejected with what has changed. If absent, the
    /// spec is applied unconditionally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<PlanBasis>,
    /// The stack that the spec replaces. Without it, that is the fleet's. All others stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<Stack>,
    /// True to take over services and jobs that another stack has under the same names. Otherwise that is rejected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

impl ApplyRequest {
    /// Creates a request that applies `spec` without a precondition, even if some replicas cannot be placed.
    pub fn unconditional(spec: Spec) -> Self {
        Self { spec, allow_unplaced: true, expect: None, stack: None, take_over: false }
    }

    /// Returns the name of the stack; `None` for the fleet's.
    pub fn stack_name(&self) -> Option<&StackName> {
        self.stack.as_ref().map(|stack| &stack.name)
    }
}

/// The state that a plan was computed from, for optimistic concurrency. An apply that carries it is rejected if it would no longer match
/// the plan.
///
/// The behaviour of replicas (crashes, restarts, health) is not part of it, and so never causes a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanBasis {
    /// The revision of the spec that was applied; none if there was none yet.
    pub spec: Option<Revision>,
    /// The hash of the plan's changes and of the replicas that fit on no node. Without it, the apply is rejected only if another spec was
    /// applied in between, and not for other changes of the plan, such as lost nodes or moved replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Revision>,
    /// The number of the last event at that time. A rejection lists the events since then.
    #[serde(default)]
    pub event: u64,
}

/// The result of an apply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ApplyResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The revision of the applied spec.
    pub revision: Revision,
    /// The resulting state version. If the spec was already applied, this is the version of the earlier apply.
    pub version: StateVersion,
    /// The changes. They are not stored, so the response to a retry shows only what remains to change. The placement lists only the
    /// services whose replicas change.
    pub report: PlanReport,
    /// The ID of the apply's trace, if the cluster exports traces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

/// The specs that were applied, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The schema version of the response.
    pub schema: u32,
    /// The entries; the cluster keeps the last hundred.
    pub entries: Vec<HistoryEntry>,
    /// The versions whose specs are kept and can be applied again, newest first.
    pub kept: Vec<StateVersion>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// One spec that was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// The version of the state that the apply led to.
    pub version: StateVersion,
    /// The spec's revision.
    pub revision: Revision,
    /// The time of the apply, in Unix milliseconds.
    pub at: Timestamp,
    /// The names of the services that it added, changed or removed; at most the first [`Self::MAX_LISTED_SERVICES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<ServiceName>,
    /// The number of added, changed or removed services omitted from the truncated `changed` list.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more_changed: u64,
    /// The number of replicas that `icefield service scale` gave the one service in [`Self::changed`], if this entry is not from an apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled_to: Option<u32>,
    /// The user who requested the change: `user anna`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The stack that the apply changed; absent for the cluster-wide stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<StackName>,
}

impl HistoryEntry {
    /// The maximum number of services that an entry names.
    pub const MAX_LISTED_SERVICES: usize = 20;

    /// Returns true if all specs after the one with `revision` have changed other stacks than `part`. `entries` has the
    /// newest one first. Returns false if that spec is not among them.
    pub fn only_other_stacks_changed_since<'a>(
        entries: impl IntoIterator<Item = &'a Self>,
        revision: Revision,
        part: Option<&StackName>,
    ) -> bool {
        let mut entries = entries.into_iter();
        let first = entries.find(|entry| entry.revision == revision || entry.stack.as_ref() == part);
        first.is_some_and(|entry| entry.revision == revision)
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
