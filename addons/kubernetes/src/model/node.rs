use std::collections::BTreeMap;

use icefield_api::RiskLevel;
use k8s_openapi::api::core::v1::{Node, Taint};

use super::pod::{Amounts, amounts};

/// The annotation with which other tools mark a node that is likely to fail. With `raised`, new pods prefer other nodes. With `high`, it
/// gets none, and a rebalancing empties it.
pub const RISK_ANNOTATION: &str = "icefield.dev/risk";
/// The same mark as `icefield kubernetes sync` sets it. With one writer for each annotation, none overwrites the other's mark.
pub(crate) const PREDICTED_RISK_ANNOTATION: &str = "icefield.dev/predicted-risk";

/// Returns the higher of a node's two marks. `annotation` looks up an annotation's value; unknown values are ignored.
pub(crate) fn risk_level<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Option<RiskLevel> {
    let level = |key| match annotation(key)? {
        "raised" => Some(RiskLevel::Raised),
        "high" => Some(RiskLevel::High),
        _ => None,
    };
    level(RISK_ANNOTATION).max(level(PREDICTED_RISK_ANNOTATION))
}

/// The node fields relevant to scheduling.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeInfo {
    pub(crate) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) allocatable: Amounts,
    /// The taints that keep pods away.
    pub(super) taints: Vec<Taint>,
    pub(super) is_schedulable: bool,
    /// True if other nodes are to be preferred.
    pub(super) is_avoided: bool,
    /// True if its pods should be evicted.
    pub(super) is_failing: bool,
}

impl NodeInfo {
    /// Extracts the scheduling-relevant fields of a Kubernetes Node.
    pub fn of(node: &Node) -> Option<Self> {
        let spec = node.spec.clone().unwrap_or_default();
        let status = node.status.as_ref()?;
        let risk = risk_level(|key| node.metadata.annotations.as_ref()?.get(key).map(String::as_str));
        let holding = status.conditions.iter().flatten().filter(|condition| condition.status == "True");
        let has = |is_this: &dyn Fn(&str) -> bool| holding.clone().any(|condition| is_this(&condition.type_));
        let (preferences, taints): (Vec<_>, _) =
            spec.taints.into_iter().flatten().partition(|taint| taint.effect == "PreferNoSchedule");
        Some(Self {
            name: node.metadata.name.clone()?,
            labels: node.metadata.labels.clone().unwrap_or_default(),
            allocatable: amounts(status.allocatable.as_ref()),
            taints,
            is_schedulable: has(&|kind| kind == "Ready") && spec.unschedulable != Some(true),
            // The conditions are those of Kubernetes' node problem detector.
            is_avoided: risk.is_some() || !preferences.is_empty() || has(&|kind| kind.starts_with("Frequent")),
            is_failing: risk == Some(RiskLevel::High)
                || has(&|kind| ["KernelDeadlock", "ReadonlyFilesystem"].contains(&kind)),
        })
    }
}
