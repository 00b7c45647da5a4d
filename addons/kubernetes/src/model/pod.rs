use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, NodeAffinity, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::constraints::Constraints;
use super::{CHOSEN_NODE, MOVE_TO, REASON};
use crate::manifests::quantity::{parse_cpu, parse_integer};
use crate::manifests::{ObjectId, keys};

/// Quantities by resource name: millicores for `cpu`, otherwise bytes or a count.
pub(super) type Amounts = BTreeMap<String, u64>;

/// The pod fields relevant to scheduling.
#[derive(Debug, Clone, PartialEq)]
pub struct PodInfo {
    /// The kind, the namespace and the name.
    pub id: ObjectId,
    /// The pod's `metadata.uid`.
    pub uid: String,
    /// The kind and the UID of its controller.
    pub(crate) owner: Option<(String, String)>,
    /// The node that it is bound to.
    pub(crate) node: Option<String>,
    /// The node chosen for the pod before binding, if any.
    pub(crate) chosen: Option<String>,
    /// The rebalancing target node for the pod's replacement.
    pub(crate) move_to: Option<String>,
    /// The reason that the Icefield scheduler gave for its node.
    pub reason: Option<String>,
    /// True while the pod has the Icefield scheduler's scheduling gate.
    pub(crate) is_gated: bool,
    pub(crate) is_terminating: bool,
    /// True if kube-scheduler has found no node, and preempts nothing to make room.
    pub(crate) is_unschedulable: bool,
    /// The pod's own node affinity, which must be preserved when the pod is pinned to a node.
    pub(crate) node_affinity: Option<NodeAffinity>,
    /// The name that it shares with the other replicas of its service.
    pub group: String,
    pub(super) revision: String,
    /// The time of its creation in seconds since the Unix epoch.
    pub(crate) created: i64,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) requests: Amounts,
    pub(super) priority: i32,
    pub(super) constraints: Constraints,
}

pub(super) fn amounts(quantities: Option<&BTreeMap<String, Quantity>>) -> Amounts {
    let amount = |(name, Quantity(text)): (&String, &Quantity)| {
        let amount = if name == "cpu" { parse_cpu(text).map(|cpu| cpu.millis()) } else { parse_integer(text) };
        (name.clone(), amount.unwrap_or(icefield_spec::Amount::MAX))
    };
    quantities.into_iter().flatten().map(amount).collect()
}

fn merge(into: &mut Amounts, from: &Amounts, combine: fn(u64, u64) -> u64) {
    for (name, amount) in from {
        let total = into.entry(name.clone()).or_default();
        *total = combine(*total, *amount).min(icefield_spec::Amount::MAX);
    }
}

/// Adds up the requests as kube-scheduler does (KEP-753): sidecars run beside all that starts after them, and other init
/// containers alone.
fn requests(spec: &PodSpec) -> Amounts {
    let of = |container: &Container| amounts(container.resources.as_ref().and_then(|own| own.requests.as_ref()));
    let mut running = Amounts::new();
    let mut peak = Amounts::new();
    for container in spec.init_containers.iter().flatten() {
        let mut meanwhile = running.clone();
        merge(&mut meanwhile, &of(container), u64::saturating_add);
        merge(&mut peak, &meanwhile, u64::max);
        if container.restart_policy.as_deref() == Some("Always") {
            running = meanwhile;
        }
    }
    spec.containers.iter().for_each(|container| merge(&mut running, &of(container), u64::saturating_add));
    merge(&mut running, &peak, u64::max);
    running.extend(amounts(spec.resources.as_ref().and_then(|own| own.requests.as_ref())));
    merge(&mut running, &amounts(spec.overhead.as_ref()), u64::saturating_add);
    running.insert("pods".into(), 1);
    running
}

impl PodInfo {
    /// Reads a pod. Returns `None` if it has terminated.
    pub fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        let spec = pod.spec.as_ref()?;
        let status = pod.status.as_ref();
        if matches!(status.and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed")) {
            return None;
        }
        let name = meta.name.as_deref()?;
        let namespace = meta.namespace.as_deref()?;
        let labels = meta.labels.clone().unwrap_or_default();
        let annotation = |key| meta.annotations.as_ref()?.get(key).cloned();
        let owner = meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let revision = [keys::REVISION, "pod-template-hash"].into_iter().find_map(|key| labels.get(key)).cloned();
        let hash = labels.get("pod-template-hash").map(|hash| format!("-{hash}")).unwrap_or_default();
        let controller = owner.map_or(name, |owner| owner.name.strip_suffix(&hash).unwrap_or(&owner.name));
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        Some(Self {
            id: ObjectId::new("Pod", namespace, name),
            uid: meta.uid.clone()?,
            owner: owner.map(|owner| (owner.kind.clone(), owner.uid.clone())),
            node: spec.node_name.clone(),
            chosen: annotation(CHOSEN_NODE),
            move_to: annotation(MOVE_TO),
            reason: annotation(REASON),
            is_gated: spec.scheduling_gates.iter().flatten().any(|gate| gate.name == keys::PLACEMENT),
            is_terminating: meta.deletion_timestamp.is_some(),
            is_unschedulable: conditions
                .any(|own| own.type_ == "PodScheduled" && own.reason.as_deref() == Some("Unschedulable"))
                && status.is_some_and(|status| status.nominated_node_name.is_none()),
            node_affinity: spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.clone()),
            group: labels.get(keys::SERVICE).map_or(controller, String::as_str).to_owned(),
            revision: revision.unwrap_or_default(),
            created: meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second()),
            requests: requests(spec),
            priority: spec.priority.unwrap_or(0),
            constraints: Constraints::of(spec, namespace, &labels, annotation(keys::PLACEMENT).as_deref()),
            labels,
        })
    }

    /// Returns the node whose capacity it consumes.
    pub(crate) fn assigned_node(&self) -> Option<&str> {
        if self.is_gated { self.node.as_deref() } else { self.node.as_deref().or(self.chosen.as_deref()) }
    }

    /// True if the engine spreads it together with `other`. Pods that are about to be replaced must not decide the spread of
    /// the new ones, unless a limit counts all.
    pub(super) fn is_spread_with(&self, other: &Self) -> bool {
        let has_limit = || self.constraints.rules.spread.iter().any(|spread| spread.max.is_some());
        self.group == other.group
            && self.labels.get(keys::TRACK) == other.labels.get(keys::TRACK)
            && (self.revision == other.revision || has_limit())
    }

    /// True if the pod is safe to delete, because its controller recreates it.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.owner.as_ref().is_some_and(|(kind, _)| kind == "ReplicaSet" || kind == "StatefulSet")
    }
}
