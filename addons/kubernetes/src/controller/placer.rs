//! Assigns nodes to gated pods and removes their scheduling gates.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use http::Method;
use icefield_backoff::Backoff;
use serde_json::{Value, json};

use super::{Controller, GATED_LABEL};
use crate::api::{FIELD_MANAGER, MAX_CONCURRENCY, path};
use crate::manifests::{ObjectId, keys};
use crate::model::{CHOSEN_NODE, Decision, PodInfo, REASON, Snapshot};
use crate::{ApiError, Kubernetes};

/// The batching window, so that the pods of one rollout are placed together.
const BATCH_DELAY: Duration = Duration::from_millis(25);
/// The time a pod waits for the target of its pod affinity to appear.
const AFFINITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The grace period during which kube-scheduler may reject the chosen node, since capacity may be about to free up.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(10);
/// After such a rejection, the controller's pods are delegated to kube-scheduler for this long.
const DELEGATION_PERIOD: Duration = Duration::from_secs(300);

/// Timestamps that the leader keeps between scheduling rounds.
#[derive(Default)]
struct Timers {
    /// The time each gated pod started waiting for its affinity target, by UID.
    waiting: HashMap<String, Instant>,
    /// The first time at which kube-scheduler rejected a pod's node, by UID.
    rejected: HashMap<String, Instant>,
    /// The last time a rejected pod was recreated, by controller UID.
    delegated: HashMap<String, Instant>,
}

impl Controller {
    /// Runs the scheduling loop, which only acts while this instance is the leader.
    pub(super) async fn scheduling_loop(&self) {
        let mut timers = Timers::default();
        let mut failures = 0;
        loop {
            let _ = tokio::time::timeout(Duration::from_secs(1), self.cache.gated.notified()).await;
            tokio::time::sleep(Backoff::new(BATCH_DELAY, BATCH_DELAY * 64).exact_delay(failures)).await;
            if let Some(snapshot) = self.cache.snapshot()
                && self.election.is_leader()
            {
                let replaced = self.replace_rejected(&snapshot, &mut timers).await;
                let result = self.round(snapshot, &mut timers).await.and(replaced);
                failures = result.map_or_else(|error| self.report(&error, failures), |()| 0);
            }
        }
    }

    async fn round(&self, snapshot: Snapshot, timers: &mut Timers) -> Result<(), ApiError> {
        let gated: Vec<_> = snapshot.pods.iter().filter(|pod| pod.is_gated).cloned().collect();
        if gated.is_empty() {
            return Ok(());
        }
        let start = Instant::now();
        let mut decisions = tokio::task::spawn_blocking(move || snapshot.decide()).await.unwrap_or_else(|_| {
            let reason = "delegated to kube-scheduler because the placement engine failed";
            gated.into_iter().map(|pod| Decision { pod, node: None, reason: reason.into(), may_wait: false }).collect()
        });
        self.metrics.rounds.observe(start.elapsed().as_secs_f64());
        let since = |pod: &PodInfo| (pod.uid.clone(), timers.waiting.get(&pod.uid).copied().unwrap_or(start));
        timers.waiting =
            decisions.iter().filter(|decision| decision.may_wait).map(|decision| since(&decision.pod)).collect();
        decisions.retain(|decision| {
            timers.waiting.get(&decision.pod.uid).is_none_or(|since| since.elapsed() > AFFINITY_TIMEOUT)
        });
        for decision in &mut decisions {
            if decision.pod.owner.as_ref().is_some_and(|(_, uid)| timers.delegated.contains_key(uid)) {
                decision.node = None;
                decision.reason = "delegated to kube-scheduler because it rejected an earlier assignment".into();
            }
        }
        // A pod that an admission rule keeps from being updated must not hold up the others.
        let results: Vec<_> = stream::iter(decisions)
            .map(|decision| self.execute(decision))
            .buffer_unordered(MAX_CONCURRENCY)
            .collect()
            .await;
        let has_progress = results.iter().any(Result::is_ok);
        results.into_iter().find_map(Result::err).map_or(Ok(()), |error| {
            if !has_progress {
                return Err(error);
            }
            self.report(&error, 0);
            Ok(())
        })
    }

    async fn execute(&self, Decision { pod, node, reason, .. }: Decision) -> Result<(), ApiError> {
        if !self.election.is_leader() {
            return Ok(());
        }
        let target = (&pod.id, pod.uid.as_str());
        let reason = reason.chars().take(500).collect::<String>();
        let node = match node {
            None => delegate_to_kube_scheduler(&self.api, target, &reason).await.map(|()| None)?,
            Some(node) => {
                let annotations = json!({ CHOSEN_NODE: node, REASON: reason });
                match remove_gate(&self.api, target, annotations, Some(affinity_for_node(&pod, &node))).await {
                    Err(error) if is_rejection(&error) => {
                        delegate_to_kube_scheduler(
                            &self.api,
                            target,
                            "delegated to kube-scheduler because the API server rejected the node affinity",
                        )
                        .await?;
                        None
                    }
                    result => result.map(|()| Some(node))?,
                }
            }
        };
        if node.is_some() { &self.metrics.placed } else { &self.metrics.delegated_pods }.inc();
        self.cache.assume(&pod.uid, node);
        Ok(())
    }

    /// Deletes pods that kube-scheduler does not bind to their node. Their affinity can never be widened again.
    async fn replace_rejected(&self, snapshot: &Snapshot, timers: &mut Timers) -> Result<(), ApiError> {
        let now = Instant::now();
        let is_emptying =
            |node: &str| snapshot.pods.iter().any(|pod| pod.is_terminating && pod.node.as_deref() == Some(node));
        let is_refused = |pod: &&Arc<PodInfo>| {
            pod.is_unschedulable && pod.node.is_none() && pod.chosen.is_some() && pod.is_replaceable()
        };
        let rejected: Vec<_> = snapshot.pods.iter().filter(is_refused).collect();
        timers.rejected = rejected
            .iter()
            .map(|pod| (pod.uid.clone(), timers.rejected.get(&pod.uid).copied().unwrap_or(now)))
            .collect();
        timers.delegated.retain(|_, since| since.elapsed() < DELEGATION_PERIOD);
        for pod in rejected {
            let timeout =
                if pod.assigned_node().is_some_and(is_emptying) { 6 * SCHEDULING_TIMEOUT } else { SCHEDULING_TIMEOUT };
            if timers.rejected[&pod.uid].elapsed() > timeout {
                tracing::info!("replacing {}: kube-scheduler rejected its assigned node", pod.id);
                timers.delegated.extend(pod.owner.as_ref().map(|(_, uid)| (uid.clone(), now)));
                self.api.delete(&pod.id, &pod.uid).await?;
                self.metrics.replaced.inc();
            }
        }
        Ok(())
    }
}

/// Returns the node affinity that steers a pod to a node. It is only a preference if no controller would recreate the pod.
fn affinity_for_node(pod: &PodInfo, node: &str) -> Value {
    let own = json!(pod.node_affinity.clone().unwrap_or_default());
    let fields = json!([{ "key": "metadata.name", "operator": "In", "values": [node] }]);
    if !pod.is_replaceable() {
        let mut preferences =
            own["preferredDuringSchedulingIgnoredDuringExecution"].as_array().cloned().unwrap_or_default();
        preferences.push(json!({ "weight": 100, "preference": { "matchFields": fields } }));
        return json!({ "preferredDuringSchedulingIgnoredDuringExecution": preferences });
    }
    let mut term = own["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"][0].clone();
    term["matchFields"] = fields;
    json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } })
}

/// True if an admission policy or a size limit rejected the update.
fn is_rejection(error: &ApiError) -> bool {
    error.is(400) || error.is(403) || error.is(422)
}

/// Removes a pod's gate without choosing a node. Omits the reason if the pod is at its annotation size limit.
async fn delegate_to_kube_scheduler(api: &Kubernetes, pod: (&ObjectId, &str), reason: &str) -> Result<(), ApiError> {
    match remove_gate(api, pod, json!({ CHOSEN_NODE: null, REASON: reason }), None).await {
        Err(error) if is_rejection(&error) => {
            remove_gate(api, pod, json!({ CHOSEN_NODE: null, REASON: null }), None).await
        }
        result => result,
    }
}

async fn remove_gate(
    api: &Kubernetes,
    (id, uid): (&ObjectId, &str),
    annotations: Value,
    affinity: Option<Value>,
) -> Result<(), ApiError> {
    let mut spec = json!({ "schedulingGates": [{ "name": keys::PLACEMENT, "$patch": "delete" }] });
    if let Some(affinity) = affinity {
        spec["affinity"] = json!({ "nodeAffinity": affinity });
    }
    let patch = json!({ "metadata": { "uid": uid, "labels": { GATED_LABEL: null }, "annotations": annotations }, "spec": spec });
    let path = format!("{}?fieldManager={FIELD_MANAGER}-scheduler", path(id)?);
    match api.send(Method::PATCH, &path, Some(("application/strategic-merge-patch+json", &patch))).await {
        Err(error) if !error.is(404) => Err(error),
        _ => Ok(()),
    }
}

/// Removes the gates of all pods that are at least `age` seconds old, without choosing nodes. Returns their number.
pub(crate) async fn ungate_pods(api: &Kubernetes, age: i64) -> Result<usize, ApiError> {
    let mut pods = api.list("Pod", "", GATED_LABEL).await?;
    if !pods.is_empty() && age > 0 {
        let now = api.now().await?;
        pods.retain(|pod| {
            pod.text("/metadata/creationTimestamp").parse().is_ok_and(|at: jiff::Timestamp| now - at.as_second() >= age)
        });
    }
    let lifts = pods.iter().map(async |pod| {
        delegate_to_kube_scheduler(
            api,
            (&pod.id(), pod.text("/metadata/uid")),
            "delegated to kube-scheduler because the Icefield scheduler was unavailable",
        )
        .await
    });
    let results: Vec<_> = stream::iter(lifts.collect::<Vec<_>>()).buffer_unordered(MAX_CONCURRENCY).collect().await;
    results.into_iter().try_fold(0, |count, result| result.map(|()| count + 1))
}
