//! Publishes a node's clock error bound as a label.

use std::time::Duration;

use icefield_spec::Nanos;
use serde_json::json;
use tokio::time::Instant;

use crate::manifests::{ObjectId, keys};
use crate::{ApiError, Kubernetes};

/// The interval at which an unchanged label is rewritten, in case it was removed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps a node's label in sync with `next_grade` until `end`, then removes it so that it cannot go stale. Kubelet credentials are
/// sufficient.
///
/// # Errors
/// The first or the last change has failed. Those between are logged, and tried again.
pub async fn maintain_label(
    api: &Kubernetes,
    node: &str,
    mut next_grade: impl AsyncFnMut() -> Option<Nanos>,
    end: impl Future<Output = ()>,
) -> Result<(), ApiError> {
    let id = ObjectId::new("Node", "", node);
    let label = async |grade: Option<Nanos>| {
        let labels = json!({ keys::CLOCK: grade.map(|grade| grade.get().to_string()) });
        api.patch(&id, &json!({ "metadata": { "labels": labels } })).await.map(|_| (grade, Instant::now()))
    };
    let mut written = Some(label(next_grade().await).await?);
    let keeping = async {
        loop {
            let grade = next_grade().await;
            if written.is_none_or(|(known, at)| known != grade || at.elapsed() >= REFRESH_INTERVAL) {
                written = label(grade).await.inspect_err(|error| tracing::warn!("{error}")).ok();
            }
        }
    };
    tokio::select! {
        () = keeping => {}
        () = end => {}
    }
    label(None).await.map(drop)
}
