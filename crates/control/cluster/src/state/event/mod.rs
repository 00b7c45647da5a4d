//! The replicated event log.
//!
//! They are stored as structured data, so that two releases that word an event differently still hold the same state.
//! [`EventRecord::message`] formats an event when it is read.

mod backup;
mod condition;
mod job;
mod log;
mod node;
mod note;
pub(super) mod notified;
mod placement;
mod rebalance;
mod rollout;
mod secret;
mod silences;
mod spec;
mod system;
mod trust;
mod volume;

use icefield_api::{Event, EventKind};
use icefield_pki::Identity;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Nanos, ServiceName, StackName, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::backup::BackupEvent;
pub use self::condition::NodeConditionEvent;
pub use self::job::JobEvent;
pub(crate) use self::log::EventBatch;
pub use self::node::NodeEvent;
pub use self::placement::PlacementEvent;
pub use self::rebalance::RebalanceEvent;
pub use self::rollout::RolloutEvent;
pub use self::secret::SecretEvent;
pub use self::spec::SpecEvent;
pub use self::system::SystemEvent;
pub use self::trust::TrustEvent;
pub use self::volume::VolumeEvent;
use super::RolloutSubject;
use crate::access::namespace_in;

/// A stored event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord {
    /// The event's sequence number.
    pub number: u64,
    /// The time of the event.
    pub at: Timestamp,
    /// The maximum clock error of the event's timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Nanos>,
    /// The event itself.
    #[serde(flatten)]
    pub details: EventDetails,
    /// The user or machine whose request caused the event, as the audit log names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The team that it is about, or that has caused it. Other tenants do not see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
}

/// An event without its number, time and author.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventDetails {
    /// A spec was applied, or a service was scaled.
    Spec(SpecEvent),
    /// A rollout or a restart started, continued or ended.
    Rollout {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
        /// The event details.
        event: RolloutEvent,
    },
    /// A node switches to another system.
    System {
        /// The node that the event is about.
        node: Name,
        /// The event details.
        event: SystemEvent,
    },
    /// A node joined, was lost, returned, was removed, or was cordoned or uncordoned.
    Node {
        /// The node that the event is about.
        node: Name,
        /// The event details.
        event: NodeEvent,
    },
    /// A replica was placed, moved, restarted or removed.
    Placement {
        /// The replica that the event is about.
        replica: ReplicaId,
        /// The event details.
        event: PlacementEvent,
    },
    /// Volumes have changed.
    Volume(VolumeEvent),
    /// A backup or restore of volumes.
    Backup {
        /// The owner of the volumes.
        owner: icefield_api::VolumeOwner,
        /// The event.
        event: BackupEvent,
    },
    /// A rebalance started or ended.
    Rebalance(RebalanceEvent),
    /// A run of a job began, failed or ended.
    Job {
        /// The job that the event is about.
        job: ServiceName,
        /// The event details.
        event: JobEvent,
    },
    /// A certificate, a token or the CA changed.
    Trust(TrustEvent),
    /// A secret or the cluster key changed.
    Secret(SecretEvent),
    /// A machine's condition was raised or cleared.
    Condition {
        /// The server or node that has the condition.
        machine: Identity,
        /// The event details.
        event: NodeConditionEvent,
    },
    /// A summary of the events that exceeded the per-command limit.
    More {
        /// The kind of the last omitted event.
        kind: EventKind,
        /// The number of omitted events.
        count: u64,
    },
    /// A free-form event; see [`crate::Command::Note`].
    Note {
        /// The category of the event.
        kind: EventKind,
        /// The object that the event is about.
        subject: String,
        /// The event's message.
        message: String,
    },
}

impl EventRecord {
    /// Returns the kind of the event.
    pub fn kind(&self) -> EventKind {
        self.details.kind()
    }

    /// Returns the object that the event is about: `web/3`, `node metal-1`, `service web`.
    pub fn subject(&self) -> String {
        self.details.subject()
    }

    /// Returns the event's message.
    pub fn message(&self) -> String {
        self.details.message()
    }
}

impl From<&EventRecord> for Event {
    fn from(record: &EventRecord) -> Self {
        Self {
            number: record.number,
            at: record.at,
            error: record.error,
            kind: record.kind(),
            subject: record.subject(),
            message: record.message(),
            failed: record.details.is_failure(),
            by: record.by.clone(),
        }
    }
}

impl EventDetails {
    /// Returns the namespace of its subject. Notes have theirs only as text, so all are found that way.
    fn namespace(&self) -> Option<Name> {
        let subject = self.subject();
        if let Ok(owner) = subject.parse::<icefield_api::VolumeOwner>()
            && owner.shared
        {
            return owner.service.namespace()?.parse().ok();
        }
        match subject.split_once(' ') {
            Some(("gitops", name)) => Some(name.parse::<StackName>().ok()?.team().clone()),
            Some(("service" | "job" | "secret", name)) => name.split_once('/')?.0.parse().ok(),
            Some(_) => None,
            None => namespace_in(&subject)?.parse().ok(),
        }
    }

    fn kind(&self) -> EventKind {
        match self {
            Self::Spec(SpecEvent::Autoscaled(_) | SpecEvent::Resized(_)) => EventKind::Scale,
            Self::Spec(_) => EventKind::Apply,
            Self::Rollout { .. } => EventKind::Rollout,
            Self::System { event, .. } => event.kind(),
            Self::Node { .. } => EventKind::Node,
            Self::Placement { .. } | Self::Volume(_) | Self::Backup { .. } | Self::Rebalance(_) => EventKind::Placement,
            Self::Job { .. } => EventKind::Job,
            Self::Trust(_) => EventKind::Trust,
            Self::Secret(_) => EventKind::Secret,
            Self::Condition { machine: Identity::Server(_), .. } => EventKind::Leader,
            Self::Condition { machine: Identity::Node(_), .. } => EventKind::Node,
            Self::More { kind, .. } | Self::Note { kind, .. } => *kind,
        }
    }

    const fn is_failure(&self) -> bool {
        matches!(
            self,
            Self::Rollout { event: RolloutEvent::Failed { .. } | RolloutEvent::RestartFailed { .. }, .. }
                | Self::Rebalance(RebalanceEvent::Ended { .. })
                | Self::Volume(VolumeEvent::MoveAborted { .. } | VolumeEvent::FailedOver { .. })
        )
    }

    fn subject(&self) -> String {
        match self {
            Self::Spec(event) => event.subject(),
            Self::Rollout { subject: RolloutSubject::Service(service), .. } => format!("service {service}"),
            Self::Rollout { subject: RolloutSubject::Base(base), .. } => format!("base {base}"),
            Self::System { node, .. } | Self::Node { node, .. } => format!("node {node}"),
            Self::Placement { replica, .. } => replica.to_string(),
            Self::Backup { owner, .. } => owner.to_string(),
            Self::Volume(event) => event.subject(),
            Self::Rebalance(RebalanceEvent::Reserved { .. } | RebalanceEvent::Released { .. }) => "reservations".into(),
            Self::Rebalance(_) => "rebalance".into(),
            Self::Job { job, .. } => format!("job {job}"),
            Self::Trust(event) => event.subject(),
            Self::Secret(event) => event.subject(),
            Self::Condition { machine, .. } => named(machine),
            Self::More { .. } => "cluster".into(),
            Self::Note { subject, .. } => subject.clone(),
        }
    }

    fn message(&self) -> String {
        match self {
            Self::Spec(event) => event.message(),
            Self::Rollout { event, .. } => event.message(),
            Self::System { event, .. } => event.message(),
            Self::Node { event, .. } => event.message(),
            Self::Placement { event, .. } => event.message(),
            Self::Backup { event, .. } => event.message(),
            Self::Volume(event) => event.message(),
            Self::Rebalance(event) => event.message(),
            Self::Job { event, .. } => event.message(),
            Self::Trust(event) => event.message(),
            Self::Secret(event) => event.message(),
            Self::Condition { machine, event } => event.message(machine),
            Self::More { count, .. } => format!("… and {count} more"),
            Self::Note { message, .. } => message.clone(),
        }
    }
}

/// Names a machine as events do: `node n1`, `server s1`.
fn named(machine: &Identity) -> String {
    match machine {
        Identity::Server(server) => format!("server {server}"),
        Identity::Node(node) => format!("node {node}"),
    }
}

/// Formats `reason` as a `: reason` suffix; empty if there is none.
fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}
