//! Conditions: everything that is wrong with a cluster. The status, the dashboard, metrics and alerts all show this one list.

use std::fmt;

use icefield_spec::{Millis, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Severity;

/// An active problem, identified by its kind and subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Condition {
    /// The condition type.
    pub kind: ConditionKind,
    /// The object that it is about: `cluster`, `server/s1`, `node/n1`, `service/shop/web`, `job/shop/dump`, `volume/shop/db/0`,
    /// `cluster/backups`, `objective/shop/web/checkout` or `base/edge`.
    pub subject: String,
    /// The alert severity of the condition.
    pub severity: Severity,
    /// A sentence that names the subject, what is wrong, and the cause if that is known.
    pub message: String,
    /// The suggested next step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The time the condition began, in Unix milliseconds, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

/// The kind of a [`Condition`]. Causes come before their symptoms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ConditionKind {
    /// The reporting server knows of no leader, so the cluster cannot change or heal.
    QuorumLost,
    /// A server is missing, and one more failure would lose the quorum.
    QuorumAtRisk,
    /// A server does not respond to the leader.
    ServerLost,
    /// The leader cannot decrypt the cluster's secrets.
    SecretsUnavailable,
    /// The cluster was restored, and its nodes differ from the backup.
    Recovering,
    /// The cluster was restored on new machines, and has not been promoted.
    Standby,
    /// Backups are stored outside the cluster, but only the servers have their key.
    RecoveryKeyNotExported,
    /// A node's lease has expired.
    NodeLost,
    /// A node sends heartbeats, but cannot be reached at its address.
    NodeUnreachable,
    /// A machine's disk is nearly full.
    DiskPressure,
    /// A node's disk is mostly full, or grows so fast that it soon will be.
    DiskFilling,
    /// A node's disk takes no writes, as after I/O errors.
    DiskFailing,
    /// A node does not apply its newest config.
    ConfigRejected,
    /// A node cannot close the ports of its replicas on its public address.
    FirewallFailed,
    /// The mesh does not work on a node, or can be bypassed there.
    MeshFailing,
    /// A node cannot enforce the CPU or memory limits of its replicas.
    LimitsUnenforced,
    /// A node's machine or agent is set up in a way that keeps a feature from working.
    NodeMisconfigured,
    /// A node cannot start a kind of container or virtual machine that it has the programs for.
    DriverFailed,
    /// A node has another CPU architecture than it is declared with.
    ArchitectureMismatch,
    /// Nodes run short of CPU more often than `placement(max_overload)` allows.
    CpuOverload,
    /// A node's clock differs from the leader's, in time or in rate.
    ClockSkew,
    /// A gateway has no usable certificate.
    CertificateInvalid,
    /// The certificate of a machine or a gateway should have been renewed.
    CertificateExpiring,
    /// A volume has two conflicting copies.
    VolumeConflict,
    /// A replica or job is blocked on an unavailable volume.
    VolumeUnavailable,
    /// A volume takes more space than its declared size.
    VolumeSizeExceeded,
    /// The WAL of a PostgreSQL is not archived in time, or has a gap since the last backup.
    ArchiveLagging,
    /// The standby copy of a volume is missing, or older than its `max_loss`.
    StandbyLagging,
    /// The last backup has failed.
    BackupFailed,
    /// A scheduled backup has not succeeded in time.
    BackupOverdue,
    /// The newest backup cannot be restored.
    BackupUnavailable,
    /// The last test restore has failed.
    BackupVerifyFailed,
    /// The last restore has failed.
    RestoreFailed,
    /// A service or job names a service that another team has removed, or a port that it has changed.
    DanglingReference,
    /// The shared gateway does not serve a route of a service.
    RouteRejected,
    /// Replicas of a service keep crashing.
    CrashLoop,
    /// A systemd unit of a NixOS container has failed, or keeps restarting.
    UnitFailed,
    /// A service has no healthy replica.
    ServiceDown,
    /// A service has fewer healthy replicas than declared.
    ServiceDegraded,
    /// A PromQL query of a service has no usable result, so its autoscaling or its canary holds.
    QueryFailing,
    /// The last rollout of a service or base has failed.
    RolloutFailed,
    /// The last run of a job has failed.
    JobFailed,
    /// The run of a job cannot start, or is still in progress when the next one is due.
    JobOverdue,
    /// Gateways return 5xx for many requests to a service.
    HighErrorRate,
    /// A service burns the error budget of an SLO too fast.
    ErrorBudgetBurn,
    /// A node cannot deliver its logs to a log sink.
    LogSinkFailing,
    /// A receiver of alerts does not take them.
    AlertDeliveryFailing,
    /// A node cannot set up the cluster network, or cannot reach a peer through it.
    NetworkUnavailable,
    /// A gateway's floating IP has no holder or several, its hook fails, or a node could not take it over.
    FloatingIpFailing,
    /// A service uses another one that does not allow its calls.
    CallDenied,
}

impl Condition {
    /// Creates a condition without a hint or a time.
    pub const fn new(kind: ConditionKind, severity: Severity, subject: String, message: String) -> Self {
        Self { kind, subject, severity, message, hint: None, since: None }
    }

    /// Sets the remediation hint.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Sets the start time.
    #[must_use]
    pub fn since(self, since: Timestamp) -> Self {
        Self { since: Some(since), ..self }
    }

    /// Returns the key that identifies the condition while it is active.
    pub fn key(&self) -> (ConditionKind, String) {
        (self.kind, self.subject.clone())
    }

    /// Returns true if its subject is `parts`, or begins with these parts.
    pub fn is_within(&self, parts: &str) -> bool {
        self.subject.strip_prefix(parts).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Returns true if it is about the object `name` of a type such as `node`.
    pub fn is_about(&self, object: &str, name: &str) -> bool {
        self.subject.split_once('/') == Some((object, name))
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hint {
            Some(hint) => write!(f, "{}; {hint}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The notification sent to an alert receiver when conditions start firing, change, or resolve.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// The version of the message's format.
    pub schema: u32,
    /// The time the alert was sent, in Unix milliseconds.
    pub at: Timestamp,
    /// The name of the cluster that sent the alert.
    pub cluster: Name,
    /// The conditions that have begun, or changed their severity or cause, since this receiver's last notification.
    pub firing: Vec<Condition>,
    /// The conditions that have resolved since then.
    pub resolved: Vec<Condition>,
    /// A human-readable summary, one line per condition.
    pub text: String,
}

/// A time during which no new alerts are sent about some subjects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// A [`Condition::subject`], or its first parts such as `service/shop`; absent for all subjects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The end, in Unix milliseconds.
    pub until: Timestamp,
}

/// Starts, extends or ends the [`Silence`] of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    /// The [`Silence::subject`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The time from now until the end; zero ends it.
    pub duration: Millis,
}

impl Silence {
    /// Returns true if it holds back the alert about `condition`.
    pub fn covers(&self, condition: &Condition) -> bool {
        self.subject.as_ref().is_none_or(|subject| condition.is_within(subject))
    }
}

impl SilenceRequest {
    /// Returns the reason why the request is invalid.
    pub fn problem(&self) -> Option<&'static str> {
        const OBJECTS: [&str; 8] = ["cluster", "server", "node", "service", "job", "volume", "objective", "base"];
        let is_subject = |subject: &String| {
            let is_word =
                subject.len() <= 256 && subject.bytes().all(|byte| byte.is_ascii_graphic()) && !subject.ends_with('/');
            is_word && subject.split('/').next().is_some_and(|object| OBJECTS.contains(&object))
        };
        if self.duration > Millis::new(24 * 3_600_000) {
            return Some("a silence lasts at most 24h");
        }
        (!self.subject.iter().all(is_subject)).then_some("name a subject like service/db, volume/db or node/one")
    }
}
