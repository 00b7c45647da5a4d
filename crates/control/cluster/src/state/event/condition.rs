use icefield_api::{FullDisk, Line, NodeCondition, NodeConditionKind, describe_clock_drift};
use icefield_pki::Identity;
use icefield_spec::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use crate::count::count;
use crate::state::specs::precondition::format_duration;

/// A machine's condition was raised or cleared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeConditionEvent {
    /// The machine does not respond.
    Unreachable,
    /// The machine is reachable again.
    Reachable {
        /// The duration of the outage.
        #[serde(with = "icefield_spec::plain_millis")]
        after: Millis,
    },
    /// The machine's disk is nearly full.
    FullDisk(FullDisk),
    /// The disk has space again.
    FreeDisk,
    /// The machine's certificate expires soon.
    CertificateExpiring {
        /// The remaining validity.
        #[serde(with = "icefield_spec::plain_millis")]
        left: Millis,
    },
    /// The certificate was renewed after all.
    Renewed,
    /// The machine's clock is drifting relative to its server's.
    RunawayClock {
        /// The drift in ppm; positive if the clock runs fast.
        ppm: i32,
    },
    /// The clock drift is back to normal.
    SteadyClock,
    /// The agent cannot read its config, for this reason.
    UnreadableConfig(Line),
    /// The agent can read its config again.
    ReadableConfig,
}

impl NodeConditionEvent {
    /// Describes a condition that is recorded at `at`.
    pub(in crate::state) fn begun(node_condition: &NodeCondition, at: Timestamp) -> Self {
        match &node_condition.kind {
            NodeConditionKind::Unreachable => Self::Unreachable,
            NodeConditionKind::FullDisk(disk) => Self::FullDisk(disk.clone()),
            NodeConditionKind::CertificateExpiring { expires: ends } => Self::CertificateExpiring { left: *ends - at },
            NodeConditionKind::RunawayClock { ppm } => Self::RunawayClock { ppm: *ppm },
            NodeConditionKind::UnreadableConfig { reason } => Self::UnreadableConfig(reason.clone()),
        }
    }

    /// Describes a condition that cleared at `at`.
    pub(in crate::state) fn ended(node_condition: &NodeCondition, at: Timestamp) -> Self {
        match node_condition.kind {
            NodeConditionKind::Unreachable => Self::Reachable { after: at - node_condition.since },
            NodeConditionKind::FullDisk(_) => Self::FreeDisk,
            NodeConditionKind::CertificateExpiring { .. } => Self::Renewed,
            NodeConditionKind::RunawayClock { .. } => Self::SteadyClock,
            NodeConditionKind::UnreadableConfig { .. } => Self::ReadableConfig,
        }
    }

    pub(super) fn message(&self, machine: &Identity) -> String {
        match self {
            Self::Unreachable => "not responding".into(),
            Self::Reachable { after } => format!("responding again after {}", format_duration(*after)),
            Self::FullDisk(disk) => {
                let until = match machine {
                    Identity::Server(_) => "rejects writes",
                    Identity::Node(_) => "gets no new replicas",
                };
                format!("disk is nearly full ({disk}): {until} until space is freed")
            }
            Self::FreeDisk => "disk has free space again".into(),
            Self::CertificateExpiring { left } => match left.get() / (24 * 3_600_000) {
                0 => "certificate was not renewed and expires within a day".into(),
                days => format!("certificate was not renewed and expires in {}", count(days, "day")),
            },
            Self::Renewed => "certificate renewed".into(),
            Self::RunawayClock { ppm } => format!("clock {}; leases tolerate 2% drift", describe_clock_drift(*ppm)),
            Self::SteadyClock => "clock drift is back within tolerance".into(),
            Self::UnreadableConfig(reason) => format!("cannot read its config, and gets no new replicas: {reason}"),
            Self::ReadableConfig => "can read its config again".into(),
        }
    }
}
