//! Conditions detected outside the reconciler: from metrics, secrets and network probes.

use icefield_api::Condition;
use icefield_spec::{Millis, Name, Timestamp};

use super::Observations;

/// The leader subsystem that detected a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingSource {
    /// Service and node metrics.
    Metrics,
    /// The cluster key, and the certificates in secrets.
    Secrets,
    /// ACME certificate orders.
    Acme,
    /// The handshakes with nodes.
    Network,
    /// Right-sizing.
    Sizing,
    /// The PromQL queries of services.
    Queries,
    /// The delivery of alerts.
    Alerts,
}

impl Observations {
    /// Replaces the conditions that `source` has found.
    pub fn set_findings(&mut self, source: FindingSource, conditions: Vec<Condition>, now: Timestamp) {
        if self.findings.get(&source).map_or(&[][..], Vec::as_slice) != conditions {
            self.bump_index(now);
        }
        self.findings.insert(source, conditions);
    }

    /// Returns true if `source` has reported since the election.
    pub fn has_findings(&self, source: FindingSource) -> bool {
        self.findings.contains_key(&source)
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = &Condition> {
        self.findings.values().flatten()
    }

    /// Returns true if a node has reported to this leader, or has had ample time to.
    pub(crate) fn knows_health_of(&self, node: &Name) -> bool {
        const GRACE_PERIOD: Millis = Millis::new(5_000);
        self.nodes.contains_key(node) || self.last_tick - self.since >= GRACE_PERIOD
    }
}
