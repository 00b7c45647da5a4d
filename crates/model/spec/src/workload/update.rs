use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{CanaryCheck, Millis, Name, Spec, Unit};

/// The settings for the rollout of a new revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Update {
    /// The strategy of the rollout.
    pub kind: Strategy,
    /// The maximum number of replicas that the rollout may take down at once. Ignored for blue/green, which takes none down.
    pub max_unavailable: u32,
    /// The largest number of extra replicas, beyond the declared number, during the rollout. Ignored for blue/green,
    /// which doubles the number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_surge: u32,
    /// True if a stateless service without fixed ports gets one extra replica and takes none down, as long as a node has capacity for it.
    /// Otherwise `max_unavailable` and `max_surge` apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_surge: bool,
    /// The time that a new replica must be healthy before the rollout counts it as good.
    pub healthy_for: Millis,
    /// The time that one replica of a new revision must be healthy before any counts as good, if that is longer.
    #[serde(default, skip_serializing_if = "is_instant")]
    pub first_healthy_for: Millis,
    /// The progress deadline. The rollout fails if a step takes longer.
    pub deadline: Millis,
    /// True if a failed rollout returns to the last good revision.
    pub rollback: bool,
    /// The percentage of the requests that gateways and the mesh send to the canaries; by default that of the replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<u8>,
    /// The checks that canaries must pass while they bake.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub analysis: BTreeMap<Name, CanaryCheck>,
}

/// The strategies for replacing one revision by the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Strategy {
    /// Replaces a few replicas at a time, waiting for each batch to become ready.
    #[default]
    Rolling,
    /// Replaces a few canaries first. If they stay healthy, the rest follow in a rolling update.
    Canary {
        /// The number of replicas to replace first.
        share: Share,
        /// The promotion condition once the canaries are ready.
        wait: Wait,
    },
    /// Starts a full set of new replicas alongside the old ones, and switches service discovery once all are ready.
    BlueGreen {
        /// The promotion condition once the new replicas are ready.
        wait: Wait,
        /// The time that the old replicas keep running after the switch, so that a rollback only has to switch back.
        keep: Millis,
    },
}

/// A count or percentage of a service's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Share {
    /// A number of replicas.
    Count(u32),
    /// A percentage of the replicas, but at least one.
    Percent(u32),
}

/// The condition for promoting a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    /// A bake time.
    Hold(Millis),
    /// Manual promotion by an operator.
    Promotion,
}

impl Update {
    /// True if a rollout stops after its first replicas until a user promotes it.
    pub const fn needs_promotion(&self) -> bool {
        matches!(
            self.kind,
            Strategy::Canary { wait: Wait::Promotion, .. } | Strategy::BlueGreen { wait: Wait::Promotion, .. }
        )
    }

    /// Returns the default progress deadline: one minute, or more if a replica of `unit` may need longer to replace another and become
    /// ready.
    pub fn deadline_for(&self, unit: &Unit) -> Millis {
        /// The margin for everything else, such as downloads and the default `first_healthy_for`.
        const MARGIN: Millis = Millis::new(15_000);
        let boot = unit.run.vm().map(|vm| vm.boot_timeout.unwrap_or(crate::VmSettings::BOOT_TIMEOUT));
        let start = boot.unwrap_or_default() + unit.startup_grace();
        (unit.drain + unit.stop_grace + start + self.healthy_for + MARGIN).max(Self::default().deadline)
    }

    /// Returns the default policy, except that every new replica must be healthy for `healthy_for`, within `deadline`.
    pub fn with_timing(healthy_for: Millis, deadline: Millis) -> Self {
        Self { healthy_for, first_healthy_for: Millis::default(), deadline, ..Self::default() }
    }

    /// True if the rollout may start replicas beyond the declared number.
    pub const fn may_surge(&self) -> bool {
        self.max_surge > 0 || matches!(self.kind, Strategy::BlueGreen { .. })
    }

    /// True if the rollout cannot proceed without replicas beyond the declared number.
    pub const fn requires_surge(&self) -> bool {
        self.max_unavailable == 0 || matches!(self.kind, Strategy::BlueGreen { .. })
    }

    /// Returns the largest number of extra replicas during the rollout of a service with this number of `replicas`.
    pub fn surge(&self, replicas: u32) -> u32 {
        match self.kind {
            Strategy::BlueGreen { .. } => replicas,
            Strategy::Rolling | Strategy::Canary { .. } => self.max_surge.max(self.prefer_surge.into()),
        }
    }

    /// Returns the maximum number of replicas that the rollout may take down at once.
    pub const fn unavailable(&self) -> u32 {
        match self.kind {
            Strategy::BlueGreen { .. } => 0,
            Strategy::Rolling | Strategy::Canary { .. } => self.max_unavailable,
        }
    }
}

impl Spec {
    /// Removes the default waiting times of rollouts, which protect the users of a production cluster and only slow down a developer.
    /// Times that differ from the defaults stay.
    pub fn skip_default_waits(&mut self) {
        let default = Update::default();
        for service in self.services.values_mut() {
            // A file that sets `healthy_for` has no `first_healthy_for`.
            if service.update.healthy_for == default.healthy_for && !is_instant(&service.update.first_healthy_for) {
                service.update.healthy_for = Millis::default();
                service.update.first_healthy_for = Millis::default();
            }
            if service.unit.drain == Unit::default_drain() {
                service.unit.drain = Millis::default();
            }
        }
    }
}

impl Default for Update {
    fn default() -> Self {
        Self {
            kind: Strategy::Rolling,
            max_unavailable: 1,
            max_surge: 0,
            prefer_surge: false,
            healthy_for: Millis::new(1_000),
            first_healthy_for: Millis::new(10_000),
            deadline: Millis::new(60_000),
            rollback: true,
            traffic: None,
            analysis: BTreeMap::new(),
        }
    }
}

impl Share {
    /// Returns the number of replicas for a service that has `replicas`: at least one, and at most all of them.
    pub fn of(self, replicas: u32) -> u32 {
        let count = match self {
            Self::Count(count) => count,
            Self::Percent(percent) => {
                let count = (u64::from(replicas) * u64::from(percent)).div_ceil(100);
                u32::try_from(count).unwrap_or(u32::MAX)
            }
        };
        count.max(1).min(replicas)
    }
}

fn is_instant(time: &Millis) -> bool {
    time.get() == 0
}

fn is_zero(value: &u32) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Health;

    #[test]
    fn a_rolling_update_leaves_its_defaults_out_of_the_json() {
        let text = r#"{"kind":"rolling","max_unavailable":2,"healthy_for":"5s","deadline":"1m","rollback":false}"#;
        let update: Update = serde_json::from_str(text).unwrap();
        assert_eq!((update.kind, update.max_unavailable, update.max_surge), (Strategy::Rolling, 2, 0));
        assert_eq!(serde_json::to_string(&update).unwrap(), text);
    }

    #[test]
    fn a_step_has_the_time_that_its_service_needs() {
        let run = crate::Run::Exec { command: vec!["serve".into()] };
        let mut unit = Unit::new(run, crate::Cpu::from_millis(100), crate::Bytes::new(1 << 20));
        assert_eq!(Update::default().deadline_for(&unit), Update::default().deadline);
        let probe = crate::Probe::Exec { command: vec!["true".into()] };
        unit.health = Some(Health { grace: Millis::new(300_000), ..Health::new(probe) });
        assert_eq!(Update::default().deadline_for(&unit), Millis::new(328_000));
        unit.run = crate::Run::Microvm(Box::default());
        assert_eq!(Update::default().deadline_for(&unit), Millis::new(328_000) + crate::VmSettings::BOOT_TIMEOUT);
    }

    #[test]
    fn a_share_is_at_least_one_and_at_most_all() {
        let of = |share: Share| [1, 5, 10, 1_000].map(|replicas| share.of(replicas));
        assert_eq!(of(Share::Percent(10)), [1, 1, 1, 100]);
        assert_eq!(of(Share::Percent(11)), [1, 1, 2, 110]);
        assert_eq!(of(Share::Count(3)), [1, 3, 3, 3]);
        assert_eq!(of(Share::Count(0)), [1, 1, 1, 1]);
    }
}
