use icefield_spec::{Nanos, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Stale, StateVersion};

/// An event in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The sequence number.
    pub number: u64,
    /// The time of the event, in Unix milliseconds.
    pub at: Timestamp,
    /// The error bound of that time; absent if the leader's clock had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Nanos>,
    /// The kind of the event.
    pub kind: EventKind,
    /// The object that the event is about: `web/3`, `node metal-1`, `service web`, `spec`.
    pub subject: String,
    /// A human-readable description.
    pub message: String,
    /// True if a rollout, a rebalance or a move of volumes has ended without success.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// The user or machine whose request caused the event, as the audit log names it: `user anna`. Absent if the
    /// cluster itself caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A spec was applied.
    Apply,
    /// A replica was placed, moved or removed.
    Placement,
    /// A replica failed, became unhealthy or recovered.
    Replica,
    /// A node joined, was lost, returned, or was cordoned or drained.
    Node,
    /// A rollout started, ended or failed.
    Rollout,
    /// A run of a job began, failed or ended.
    Job,
    /// The leader changed, or a server became unreachable, has a full disk, or recovered.
    Leader,
    /// A certificate or a token was issued or revoked, or the certificate authority changes.
    Trust,
    /// A secret was set or removed, or the key that seals secrets was replaced.
    Secret,
    /// An operator's note.
    Note,
    /// An SLO is at risk, or has recovered.
    Objective,
    /// An alert was not delivered.
    Alert,
    /// A service has made a call that no rule of the mesh allows.
    Mesh,
    /// The autoscaler changed or recommended a replica count, or is blocked.
    Scale,
}

impl EventKind {
    /// All kinds.
    pub const ALL: [Self; 14] = [
        Self::Apply,
        Self::Placement,
        Self::Replica,
        Self::Node,
        Self::Rollout,
        Self::Job,
        Self::Leader,
        Self::Trust,
        Self::Secret,
        Self::Note,
        Self::Objective,
        Self::Alert,
        Self::Mesh,
        Self::Scale,
    ];

    /// Returns the kind's name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Placement => "placement",
            Self::Replica => "replica",
            Self::Node => "node",
            Self::Rollout => "rollout",
            Self::Job => "job",
            Self::Leader => "leader",
            Self::Trust => "trust",
            Self::Secret => "secret",
            Self::Note => "note",
            Self::Objective => "objective",
            Self::Alert => "alert",
            Self::Mesh => "mesh",
            Self::Scale => "scale",
        }
    }
}

/// Adds an operator's annotation to the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoteRequest {
    /// The note: one line of at least one byte and at most [`Self::MAX_BYTES`].
    pub text: String,
}

impl NoteRequest {
    /// The maximum note length, in bytes.
    pub const MAX_BYTES: usize = 1_024;
}

/// The response to a note.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The first version of the state that contains the note.
    pub version: StateVersion,
}

/// Events in the order they happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Events {
    /// The schema version of the response.
    pub schema: u32,
    /// The events. The cluster keeps the last thousand, and also the last three hundred about successful scheduled runs.
    pub events: Vec<Event>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}
