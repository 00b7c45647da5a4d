//! Moves pods through the Eviction API, which respects PodDisruptionBudgets.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use crate::api::path;
use crate::manifests::Object;
use crate::model::{MOVE_TO, Move};
use crate::{ApiError, Kubernetes};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Evicts a pod, and waits until its controller has as many ready pods as before. Waits forever if a budget never allows it.
pub async fn execute(api: &Kubernetes, Move { pod, to, .. }: &Move) -> Result<(), ApiError> {
    let owner = pod.owner.as_ref().map_or("", |(_, uid)| uid);
    let ready = async || {
        let pods = api.list("Pod", &pod.id.namespace, "").await?;
        let is_ready = |own: &&Object| {
            own.items("/metadata/ownerReferences").iter().any(|reference| reference["uid"] == owner)
                && own.is_ready_pod()
        };
        Ok::<_, ApiError>(pods.iter().filter(is_ready).count())
    };
    let before = ready().await?;
    let annotation = json!({ "metadata": { "uid": pod.uid, "annotations": { MOVE_TO: to } } });
    let mut result = api.patch(&pod.id, &annotation).await.map(drop);
    if result.is_ok() {
        let metadata = json!({ "name": pod.id.name, "namespace": pod.id.namespace });
        let options = json!({ "preconditions": { "uid": pod.uid } });
        result = evict(
            api,
            &path(&pod.id)?,
            &json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata, "deleteOptions": options }),
        )
        .await;
    }
    match result {
        // The pod disappeared after the plan was computed.
        Err(error) if error.is(404) || error.is(409) => return Ok(()),
        result => result?,
    }
    while ready().await? < before {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn evict(api: &Kubernetes, pod: &str, eviction: &Value) -> Result<(), ApiError> {
    loop {
        match api.send(Method::POST, &format!("{pod}/eviction"), Some(("application/json", eviction))).await {
            // The client retries evictions that a PodDisruptionBudget blocks, so this can also surface as a timeout.
            Err(ApiError::Rejected { status: 429, .. } | ApiError::Unreachable(_)) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result.map(drop),
        }
    }
}
