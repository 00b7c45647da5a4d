//! The pods and nodes of a cluster as input of the placement engine.
//!
//! The pods of one service or controller map to one engine service. Pods that must not move are pinned to their nodes, where they consume
//! capacity and count for affinity rules.

mod constraints;
mod node;
mod pod;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_placement::{
    Assignment, ChangeKind, Demand, Effort, Engine, Explanation, Host, Improvement, Objective, Placement, ReplicaId,
    Schedulability, Solution, Solver,
};
use icefield_spec::{Affinity, Amount, Bytes, Cpu, Name, Prefer, ReplicaIndex, Revision, Rules, ServiceName};
use k8s_openapi::api::core::v1::{Node, Pod, Taint};

use self::constraints::{PodTerm, selects, tolerates};
pub use self::node::{NodeInfo, RISK_ANNOTATION};
pub(crate) use self::node::{PREDICTED_RISK_ANNOTATION, risk_level};
use self::pod::Amounts;
pub use self::pod::PodInfo;
use crate::manifests::{ObjectId, keys};
use crate::{ApiError, Kubernetes};

/// The annotation of a pod with the node that the Icefield scheduler has chosen.
pub(crate) const CHOSEN_NODE: &str = "icefield.dev/node";
/// The annotation of a pod with the reason for that choice, or for leaving it to Kubernetes.
pub(crate) const REASON: &str = "icefield.dev/reason";
/// The annotation of a pod that is evicted, with the node for its replacement.
pub(crate) const MOVE_TO: &str = "icefield.dev/move-to";
/// The engine's label of nodes that are to be avoided.
const AT_RISK_LABEL: &str = "at-risk";

/// The optimizer's step budget: per new pod, and in total.
const STEPS_PER_POD: u64 = 1_000;
const MAX_STEPS: u64 = 1_000_000;

/// The nodes and pods of a cluster at one moment.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The Kubernetes nodes in this snapshot.
    pub nodes: Vec<Arc<NodeInfo>>,
    /// The pods that have not terminated.
    pub pods: Vec<Arc<PodInfo>>,
    /// The measured CPU usage by pod. If there is any, busy nodes have a cost, and other pods count with their requests.
    pub usage: BTreeMap<ObjectId, Cpu>,
}

/// The decision about a gated pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Decision {
    pub(crate) pod: Arc<PodInfo>,
    /// The node; `None` leaves the pod to kube-scheduler.
    pub(crate) node: Option<String>,
    pub(crate) reason: String,
    /// True if the target of its pod affinity may still appear.
    pub(crate) may_wait: bool,
}

/// The move of a pod to a better node.
#[derive(Debug, Clone)]
pub struct Move {
    /// The pod to evict.
    pub pod: Arc<PodInfo>,
    /// The target node.
    pub to: String,
    /// The human-readable reason for the move.
    pub reason: String,
}

/// A placement engine loaded with a snapshot.
struct LoadedEngine {
    engine: Engine,
    pods: BTreeMap<ReplicaId, Arc<PodInfo>>,
    /// Maps engine node names to Kubernetes node names.
    nodes: BTreeMap<Name, String>,
}

/// Derives a valid, collision-free name from `text`.
pub(crate) fn engine_name(text: &str) -> Name {
    Name::new(text).unwrap_or_else(|_| {
        let plain =
            text.chars().take(50).map(|own| if own.is_ascii_lowercase() || own.is_ascii_digit() { own } else { '-' });
        let name = format!("{}-{}", plain.collect::<String>(), Revision::of(text).short());
        Name::new(name.trim_start_matches('-')).expect("the generated name has only letters, digits and inner hyphens")
    })
}

fn service_of(pod: &PodInfo) -> ServiceName {
    // A terminating pod still consumes capacity, but no longer counts as a replica.
    let group = if pod.is_terminating { "terminating pods" } else { &pod.group };
    ServiceName::new(Some(&engine_name(&pod.id.namespace)), &engine_name(group))
}

fn taint_name(taint: &Taint) -> String {
    format!("{}={}:{}", taint.key, taint.value.as_deref().unwrap_or_default(), taint.effect)
}

/// Splits amounts into CPU, memory and the rest.
fn resources(amounts: &Amounts) -> (Cpu, Bytes, BTreeMap<String, Amount>) {
    let mut rest: BTreeMap<_, _> =
        amounts.iter().map(|(name, amount)| (name.clone(), Amount::Count(*amount))).collect();
    let [cpu, memory] = ["cpu", "memory"].map(|name| rest.remove(name).map_or(0, Amount::get));
    (Cpu::from_millis(cpu).min(Cpu::MAX), Bytes::new(memory), rest)
}

fn host(node: &NodeInfo, may_empty: bool) -> Host {
    let name = engine_name(&node.name);
    let (cpu, memory, resources) = resources(&node.allocatable);
    let labels = node.labels.iter().map(|(key, value)| (constraints::label(key), value.clone()));
    let own = [("node".to_owned(), name.to_string()), (AT_RISK_LABEL.to_owned(), node.is_avoided.to_string())];
    let schedulability = match node {
        NodeInfo { is_failing: true, .. } if may_empty => Schedulability::Evicting,
        NodeInfo { is_failing: false, is_schedulable: true, .. } => Schedulability::Ready,
        _ => Schedulability::Cordoned,
    };
    let labels = labels.chain(own).collect();
    let taints = node.taints.iter().map(taint_name).collect();
    Host { resources, labels, taints, schedulability, ..Host::new(name, cpu, memory) }
}

/// The cluster-wide context needed to compute each pod's demand.
struct SnapshotContext<'a> {
    taints: BTreeMap<String, &'a Taint>,
    has_avoided_nodes: bool,
    by_namespace: BTreeMap<&'a str, Vec<&'a PodInfo>>,
}

impl SnapshotContext<'_> {
    fn services(&self, term: &PodTerm) -> BTreeSet<ServiceName> {
        let pods = term.namespaces.iter().filter_map(|namespace| self.by_namespace.get(namespace.as_str())).flatten();
        pods.filter(|pod| selects(term.selector.as_ref(), &pod.labels)).map(|pod| service_of(pod)).collect()
    }

    fn rules(&self, pod: &PodInfo, is_free: bool) -> Rules {
        let constraints = &pod.constraints;
        let own = service_of(pod);
        let mut rules = match is_free {
            true => constraints.rules.clone(),
            false => Rules { layout: constraints.rules.layout, ..Rules::default() },
        };
        let is_tolerated = |taint: &Taint| !is_free || constraints.tolerations.iter().any(|own| tolerates(own, taint));
        rules.tolerate =
            self.taints.iter().filter(|(_, taint)| is_tolerated(taint)).map(|(name, _)| name.clone()).collect();
        if !pod.is_terminating {
            for term in constraints.pod_anti_affinity.iter() {
                let others = self.services(term).into_iter().filter(|service| *service != own);
                rules.anti_affinity.extend(others.map(|service| Affinity { service, label: term.label.clone() }));
            }
        }
        if is_free {
            // Being near any one of the selected pods is enough.
            rules.affinity.extend(constraints.pod_affinity.iter().map(|term| Affinity {
                service: self.services(term).pop_first().unwrap_or_else(|| engine_name("no such pod").into()),
                label: term.label.clone(),
            }));
            rules.prefer.extend(self.has_avoided_nodes.then(|| Prefer {
                label: AT_RISK_LABEL.into(),
                value: "true".into(),
                weight: -100,
            }));
        }
        rules
    }

    /// Returns the demands of the pods of one service, which are sorted by age.
    fn demands(&self, pods: &[&Arc<PodInfo>], is_free: &dyn Fn(&PodInfo) -> bool) -> Vec<Demand> {
        let Some(newest) = pods.last() else { return Vec::new() };
        let is_beside = |pod: &PodInfo| !newest.is_spread_with(pod);
        let mut classes: Vec<(&PodInfo, Demand)> = Vec::new();
        for (index, pod) in ReplicaIndex::all().zip(pods) {
            let is_alike = |other: &PodInfo| {
                (is_free(other), is_beside(other), other.priority) == (is_free(pod), is_beside(pod), pod.priority)
                    && (&other.requests, &other.constraints) == (&pod.requests, &pod.constraints)
            };
            let position = classes.iter().rposition(|(other, _)| is_alike(other)).unwrap_or_else(|| {
                let (cpu, memory, resources) = resources(&pod.requests);
                let demand = Demand {
                    revision: revision(),
                    indexes: Vec::new(),
                    cpu,
                    memory,
                    resources,
                    ports: BTreeMap::new(),
                    rules: self.rules(pod, is_free(pod)),
                    one_per_node: false,
                    driver: None,
                    systems: None,
                    privileges: Vec::new(),
                    priority: pod.priority,
                    namespace: None,
                    pins: BTreeMap::new(),
                    survives_loss: false,
                    beside: is_beside(pod),
                    optional: false,
                    had_reservation: false,
                };
                classes.push((pod, demand));
                classes.len() - 1
            });
            let demand = &mut classes[position].1;
            demand.indexes.push(index);
            if let Some(node) = pod.assigned_node()
                && !is_free(pod)
            {
                demand.pins.insert(index, engine_name(node));
            }
        }
        classes.into_iter().map(|(_, demand)| demand).collect()
    }
}

/// Returns the revision of all replicas. Kubernetes replaces pods itself, so the engine need not tell them apart.
fn revision() -> Revision {
    static REVISION: std::sync::LazyLock<Revision> = std::sync::LazyLock::new(|| Revision::of("pod"));
    *REVISION
}

impl Snapshot {
    /// Reads all nodes and pods.
    pub async fn read(api: &Kubernetes) -> Result<Self, ApiError> {
        let nodes = api.list("Node", "", "").await?;
        let pods = api.list("Pod", "", "").await?;
        let nodes = nodes.into_iter().filter_map(|node| NodeInfo::of(&typed::<Node>(&node.0)?));
        let pods = pods.into_iter().filter_map(|pod| PodInfo::of(&typed::<Pod>(&pod.0)?));
        Ok(Self { nodes: nodes.map(Arc::new).collect(), pods: pods.map(Arc::new).collect(), usage: BTreeMap::new() })
    }

    /// Loads an engine with the pods to place and the pods that already consume capacity.
    fn load_engine(&self, is_free: &dyn Fn(&PodInfo) -> bool, may_empty: bool) -> LoadedEngine {
        let nodes = self.nodes.iter().map(|node| (engine_name(&node.name), node.name.clone())).collect();
        let mut fed = LoadedEngine { engine: Engine::new(), pods: BTreeMap::new(), nodes };
        let mut hosts: Vec<Host> = self.nodes.iter().map(|node| host(node, may_empty)).collect();
        if !self.usage.is_empty() {
            hosts.iter_mut().for_each(Host::track_cpu_usage);
            let mut objective = Objective::default();
            objective.price_cpu_usage();
            fed.engine.set_objective(objective);
        }
        hosts.into_iter().for_each(|host| fed.engine.set_host(host));
        let mut replica_context = SnapshotContext {
            taints: self.nodes.iter().flat_map(|node| &node.taints).map(|taint| (taint_name(taint), taint)).collect(),
            has_avoided_nodes: self.nodes.iter().any(|node| node.is_avoided),
            by_namespace: BTreeMap::new(),
        };
        let mut services: BTreeMap<ServiceName, Vec<&Arc<PodInfo>>> = BTreeMap::new();
        for pod in self.pods.iter().filter(|pod| is_free(pod) || pod.assigned_node().is_some()) {
            services.entry(service_of(pod)).or_default().push(pod);
            replica_context
                .by_namespace
                .entry(&pod.id.namespace)
                .or_default()
                .extend((!pod.is_terminating).then_some(&**pod));
        }
        let mut placement = Placement::default();
        for (service, mut pods) in services {
            pods.sort_by_key(|pod| (pod.created, pod.is_gated, &pod.id));
            let mut demands = replica_context.demands(&pods, is_free);
            self.add_usage(&pods, &mut demands);
            fed.engine.set_service(service.clone(), demands);
            for (index, pod) in ReplicaIndex::all().zip(pods) {
                let replica = ReplicaId::new(service.clone(), index);
                // The replacement of an evicted pod is tried where the rebalancing wants it, and moved if it does not fit.
                if let Some(node) = pod.assigned_node().or(pod.move_to.as_deref()).map(engine_name) {
                    placement
                        .insert(replica.clone(), Assignment { node, revision: revision(), ports: Default::default() });
                }
                fed.pods.insert(replica, Arc::clone(pod));
            }
        }
        fed.engine.set_placement(&placement);
        fed
    }

    /// Gives the demands of one service the mean usage of its `pods`. An evicted pod's replacement will not use what that pod did.
    fn add_usage(&self, pods: &[&Arc<PodInfo>], demands: &mut [Demand]) {
        if self.usage.is_empty() {
            return;
        }
        let measured: Vec<u64> = pods.iter().filter_map(|pod| Some(self.usage.get(&pod.id)?.millis())).collect();
        let mean = measured.iter().fold(0, |sum, used| used.saturating_add(sum)).checked_div(measured.len() as u64);
        for demand in demands {
            demand.set_cpu_usage(mean.map_or(demand.cpu, Cpu::from_millis));
        }
    }

    /// Returns the reason why the engine must not choose a pod's node.
    ///
    /// kube-scheduler cannot catch a `maxSkew` violation here: it only compares domains that match the pod's node affinity, which we narrow
    /// to one. So the engine must count exactly the pods that kube-scheduler would.
    fn unsupported_reason(&self, pod: &PodInfo) -> Option<&'static str> {
        let differs = |selector| {
            let mut others =
                self.pods.iter().filter(|other| other.id.namespace == pod.id.namespace && !other.is_terminating);
            others.any(|other| selects(Some(selector), &other.labels) != pod.is_spread_with(other))
        };
        let is_mixed = || {
            pod.constraints
                .spread_selectors
                .iter()
                .any(differs)
                .then_some("its topology spread counts pods of other workloads")
        };
        pod.constraints.unsupported.or_else(is_mixed)
    }

    /// Places the gated pods together. The decisions are in the order in which kube-scheduler should see the pods.
    pub(crate) fn decide(&self) -> Vec<Decision> {
        let is_waiting = |pod: &PodInfo| pod.is_gated && !pod.is_terminating;
        let waiting = self.pods.iter().filter(|pod| is_waiting(pod));
        let obstacles: BTreeMap<&str, &str> =
            waiting.filter_map(|pod| Some((pod.uid.as_str(), self.unsupported_reason(pod)?))).collect();
        let is_free = |pod: &PodInfo| is_waiting(pod) && !obstacles.contains_key(pod.uid.as_str());
        let LoadedEngine { mut engine, pods, nodes } = self.load_engine(&is_free, false);
        // The search must not undo a rebalancing, which has looked at more than these pods.
        let free = self.pods.iter().filter(|pod| is_free(pod));
        let count = if free.clone().any(|pod| pod.move_to.is_some()) { 0 } else { free.count() as u64 };
        let solution = if count > 1 {
            let steps = Some((count * STEPS_PER_POD).min(MAX_STEPS));
            let effort = Effort { seed: 1, threads: 1, steps, moves: None, stop: &|| false, spent: None };
            let Improvement { changes, unplaced, .. } = engine.improve(&effort, &mut |_| {});
            Solution { changes, unplaced }
        } else {
            engine.solve()
        };
        let mut decisions: BTreeMap<String, Decision> = BTreeMap::new();
        let mut decide = |pod: &Arc<PodInfo>, node: Option<String>, reason: String| {
            let may_wait = node.is_none() && is_free(pod) && !pod.constraints.pod_affinity.is_empty();
            decisions.extend(
                is_waiting(pod).then(|| (pod.uid.clone(), Decision { pod: Arc::clone(pod), node, reason, may_wait })),
            );
        };
        for pod in self.pods.iter().filter(|pod| is_waiting(pod)) {
            match obstacles.get(pod.uid.as_str()) {
                Some(reason) => decide(pod, None, format!("delegated to kube-scheduler because {reason}")),
                None => decide(pod, pod.move_to.clone(), "moved by a rebalancing".into()),
            }
        }
        for change in solution.changes {
            if let ChangeKind::Place { to } | ChangeKind::Move { to, .. } = change.kind {
                decide(&pods[&change.replica], nodes.get(&to.node).cloned(), change.reason);
            }
        }
        for unplaced in solution.unplaced {
            let rules: Vec<&str> = unplaced.reasons.iter().map(|reason| reason.rule.as_str()).collect();
            decide(
                &pods[&unplaced.replica],
                None,
                format!("delegated to kube-scheduler because no node fits: {}", rules.join(", ")),
            );
        }
        let mut decisions: Vec<Decision> = decisions.into_values().collect();
        decisions.sort_by_key(|Decision { pod, node, .. }| {
            (node.is_none(), !pod.constraints.pod_affinity.is_empty(), std::cmp::Reverse(pod.priority), pod.created)
        });
        decisions
    }

    /// Explains the pods of a service or controller, from the oldest to the newest.
    pub fn explain(&self, namespace: &str, group: &str) -> Vec<(Arc<PodInfo>, Explanation)> {
        let is_free = |pod: &PodInfo| pod.id.namespace == namespace && pod.group == group && !pod.is_terminating;
        let LoadedEngine { mut engine, pods, .. } = self.load_engine(&is_free, false);
        let explanations =
            engine.explain_service(&ServiceName::new(Some(&engine_name(namespace)), &engine_name(group)));
        let explained = explanations.into_iter().map(|mut explanation| {
            let pod = Arc::clone(&pods[&explanation.replica]);
            // The engine explains where it would have the pod, which may not be where it is.
            let node = pod.assigned_node().map(engine_name);
            if node.is_some() && explanation.assignment.as_ref().map(|own| &own.node) != node.as_ref() {
                explanation.assignment =
                    node.map(|node| Assignment { node, revision: revision(), ports: Default::default() });
                explanation.score.clear();
            }
            (pod, explanation)
        });
        explained.collect()
    }

    /// Searches for a better layout of the pods that the Icefield scheduler has placed or could have.
    pub fn improve(
        &self,
        is_in_scope: &dyn Fn(&PodInfo) -> bool,
        solvers: &[&dyn Solver],
        effort: &Effort<'_>,
    ) -> (Improvement, Vec<Move>) {
        let unsupported: BTreeSet<&str> =
            self.pods.iter().filter(|pod| self.unsupported_reason(pod).is_some()).map(|pod| pod.uid.as_str()).collect();
        let is_free = |pod: &PodInfo| {
            let is_managed = pod.reason.is_some() || pod.labels.contains_key(keys::PLACEMENT);
            let is_movable = pod.is_replaceable() && !pod.is_terminating && !unsupported.contains(pod.uid.as_str());
            is_managed && is_movable && pod.node.is_some() && is_in_scope(pod)
        };
        let LoadedEngine { mut engine, pods, nodes } = self.load_engine(&is_free, true);
        let mut improvement = engine.improve_with(solvers, effort);
        let moves = improvement.changes.drain(..).filter_map(|change| {
            let (ChangeKind::Move { to, .. }, pod) = (change.kind, &pods[&change.replica]) else { return None };
            let failing = self.nodes.iter().find(|node| node.is_failing && pod.node.as_ref() == Some(&node.name));
            let reason = failing.map_or(change.reason, |node| format!("{} is likely to fail", node.name));
            if !is_free(pod) {
                return None;
            }
            Some(Move { pod: Arc::clone(pod), to: nodes.get(&to.node)?.clone(), reason })
        });
        let moves = moves.collect();
        (improvement, moves)
    }

    /// Returns the namespaces that have pods of a service or controller.
    pub fn namespaces_with(&self, group: &str) -> BTreeSet<&str> {
        self.pods.iter().filter(|pod| pod.group == group).map(|pod| pod.id.namespace.as_str()).collect()
    }
}

/// Deserializes through a JSON string, as the watchers do. Any other deserializer would instantiate these huge types again.
fn typed<T: serde::de::DeserializeOwned>(object: &serde_json::Value) -> Option<T> {
    serde_json::from_str(&object.to_string()).ok()
}
