//! Reserves capacity for the replicas that HorizontalPodAutoscalers are forecast to ask for.

use std::collections::BTreeMap;

use icefield::CommandError;
use icefield_autoscale::{LearnedPolicy, Profile, Trace, seconds};
use icefield_spec::{Autoscale, Millis, Service};
use serde_json::json;

use crate::Kubernetes;
use crate::manifests::{Object, ObjectId, PAUSE_IMAGE, keys};
use crate::prometheus::{Prometheus, Series, Times};
use crate::rollouts::{self, Rollout, Scope};

/// The history of kube-state-metrics. An autoscaler has the name of its Deployment.
const DESIRED_REPLICAS: &str =
    "max by (namespace, horizontalpodautoscaler) (kube_horizontalpodautoscaler_status_desired_replicas)";
/// The resolution of that history, in seconds.
const STEP: u32 = 300;
/// The name of the PriorityClass of placeholders, and the label of their pods.
const RESERVATION_NAME: &str = "icefield-reservation";
/// The placeholder priority: the lowest that still triggers a cluster autoscaler scale-up.
const PRIORITY: i32 = -10;

/// Sets the placeholders of each Deployment to the further replicas that it is expected to need within `ahead`.
pub(super) async fn reserve(
    api: &Kubernetes,
    prometheus: &Prometheus,
    now: u32,
    ahead: Millis,
    report: &mut dyn FnMut(String),
) -> Result<(), CommandError> {
    let times = Times { end: now, step: STEP, count: LearnedPolicy::DAYS * seconds(Autoscale::DAY) / STEP };
    let deployment = |series: Series| {
        (ObjectId::new("Deployment", series.label("namespace"), series.label("horizontalpodautoscaler")), series)
    };
    let histories: BTreeMap<_, _> =
        prometheus.query(DESIRED_REPLICAS, times).await?.into_iter().map(deployment).collect();
    let rollouts = rollouts::read(api, &Scope::default()).await?;
    for rollout in rollouts.iter().filter(|own| own.live.text("/kind") == "Deployment") {
        let expected = histories.get(&rollout.live.id()).and_then(|history| expected_replicas(history, now, ahead));
        let ObjectId { namespace, name, .. } = rollout.live.id();
        // The maximum may have been lowered since the history's peak, or the autoscaler removed.
        let autoscaler = api.get(&ObjectId::new("HorizontalPodAutoscaler", &namespace, &name)).await?;
        let max = autoscaler.map_or(0, |autoscaler| autoscaler.count("/spec/maxReplicas"));
        let count = expected.map_or(0, |expected| expected.min(max).saturating_sub(rollout.counts().desired));
        let desired = placeholders(rollout, count);
        let live = api.get(&desired.id()).await?;
        let is_own = |live: &Object| live.text("/metadata/ownerReferences/0/uid") == rollout.live.text("/metadata/uid");
        if live.as_ref().map_or(count == 0, |live| !is_own(live) || live.count("/spec/replicas") == count) {
            continue;
        }
        let class = json!({ "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": { "name": RESERVATION_NAME }, "value": PRIORITY, "preemptionPolicy": "Never" });
        api.apply(&Object(class)).await?;
        api.apply(&desired).await?;
        report(format!("{namespace}/{name}: reserved capacity for {count} more replicas"));
    }
    Ok(())
}

/// Returns the highest replica count forecast within `ahead`; `None` if the history has no daily pattern, or has ended.
fn expected_replicas(history: &Series, now: u32, ahead: Millis) -> Option<u32> {
    let rows: Vec<_> = history.samples().map(|(time, replicas)| ((time, STEP), replicas)).collect();
    let (_, present) = rows.last().filter(|((time, _), _)| *time == now)?;
    let profile = Profile::fit(&Trace::of(&rows, STEP), &Autoscale::new(1, Service::MAX_REPLICAS))?;
    let offsets = profile.lookahead_offsets(seconds(ahead));
    let peak = offsets.map(|offset| profile.expected((now, *present), offset)).fold(0.0, f32::max);
    // A forecast can overshoot, and capacity costs money.
    Some(peak.min(rows.iter().map(|(_, replicas)| *replicas).fold(0.0, f32::max)).round() as u32)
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
