//! Syncs an Icefield cluster's predictions to Kubernetes: at-risk nodes and forecast load.

use std::collections::BTreeMap;

use icefield_spec::ServiceName;
use serde_json::json;

use crate::manifests::{Object, ObjectId, PAUSE_IMAGE, keys};
use crate::model::RISK_ANNOTATION;
use crate::rollouts::{self, Rollout, Scope};
use crate::{ApiError, Kubernetes};

/// The name of the PriorityClass of placeholders, and the label of their pods.
const RESERVATION_NAME: &str = "icefield-reservation";
/// The placeholder priority: the lowest that still triggers a cluster autoscaler scale-up.
const PRIORITY: i32 = -10;

/// Node risks and load forecasts from an Icefield cluster.
#[derive(Debug, Clone, Default)]
pub struct Predictions {
    /// The risk level (`raised` or `high`) by node name; `None` if the node is not at risk.
    pub risks: BTreeMap<String, Option<&'static str>>,
    /// The maximum number of replicas that each service is expected to need soon.
    pub replicas: BTreeMap<ServiceName, u32>,
}

/// Marks the nodes of the same names, and reserves capacity for the expected replicas. Returns a line for each change.
pub async fn sync(api: &Kubernetes, scope: &Scope, advice: &Predictions) -> Result<Vec<String>, ApiError> {
    let mut changes = Vec::new();
    for node in api.list("Node", "", "").await? {
        let id = node.id();
        if let Some(risk) = advice.risks.get(&id.name).filter(|risk| **risk != node.annotation(RISK_ANNOTATION)) {
            api.patch(&id, &json!({ "metadata": { "annotations": { RISK_ANNOTATION: risk } } })).await?;
            changes.push(format!("{}: failure risk is {}", id.name, risk.unwrap_or("gone")));
        }
    }
    for rollout in rollouts::read(api, scope).await?.iter().filter(|own| own.live.text("/kind") == "Deployment") {
        let service = &rollout.record.policy.service;
        let count =
            advice.replicas.get(service).map_or(0, |expected| expected.saturating_sub(rollout.counts().desired));
        let desired = placeholders(rollout, count);
        let live = api.get(&desired.id()).await?;
        let is_own = |live: &Object| live.text("/metadata/ownerReferences/0/uid") == rollout.live.text("/metadata/uid");
        if live.as_ref().map_or(count == 0, |live| !is_own(live) || live.count("/spec/replicas") == count) {
            continue;
        }
        let class = json!({ "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": { "name": RESERVATION_NAME }, "value": PRIORITY, "preemptionPolicy": "Never" });
        api.apply(&Object(class)).await?;
        api.apply(&desired).await?;
        changes.push(format!("{service}: reserved capacity for {count} more replicas"));
    }
    Ok(changes)
}

/// Returns a Deployment of low-priority pause pods that hold capacity until the service's replicas preempt them.
fn placeholders(rollout: &Rollout, count: u32) -> Object {
    let ObjectId { namespace, name, .. } = rollout.live.id();
    let pod = &rollout.record.target.0["spec"]["template"]["spec"];
    let labels = json!({ RESERVATION_NAME: name, keys::PLACEMENT: keys::PLACEMENT_LABEL_VALUE });
    let security = json!({
        "runAsUser": 65535,
        "runAsNonRoot": true,
        "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    let resources = &pod["containers"][0]["resources"];
    let spec = json!({
        "priorityClassName": RESERVATION_NAME,
        "terminationGracePeriodSeconds": 0,
        "automountServiceAccountToken": false,
        "affinity": { "nodeAffinity": pod["affinity"]["nodeAffinity"] },
        "tolerations": pod["tolerations"],
        "containers": [{ "name": "reservation", "image": PAUSE_IMAGE, "resources": resources, "securityContext": security }],
    });
    let owner = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": name, "uid": rollout.live.text("/metadata/uid") });
    Object(json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "namespace": namespace, "name": format!("{name}-reserved"), "ownerReferences": [owner] },
        "spec": { "replicas": count, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": spec } },
    }))
}
