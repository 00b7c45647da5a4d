use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{ClosurePeers, SCHEMA};
use icefield_cluster::view::ClosureDistribution;
use icefield_spec::Millis;
use serde::Deserialize;

use super::distribution_orders::DistributionOrder;
use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::watch;

/// The TTL of a cached distribution order: many nodes request the same closure at the same time.
const CACHE_TTL: Millis = Millis::new(1_000);
/// The length of the hash at the beginning of a store path's name.
const HASH_LEN: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeersQuery {
    hash: String,
}

/// Returns the nodes from which a node may get a closure.
pub(crate) async fn peers(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    uri: Uri,
) -> Result<Json<ClosurePeers>, ApiError> {
    let node = name(&node)?;
    let PeersQuery { hash } = watch::query(&uri)?;
    if hash.len() != HASH_LEN || !hash.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
        let message =
            format!("invalid store path hash {hash:?}: use the first {HASH_LEN} characters of the path's name");
        return Err(ApiError::invalid(message));
    }
    let now = app.clock.now();
    let state = app.group.state().await;
    let recent = {
        let mut distribution_orders = app.distribution_orders.lock();
        distribution_orders.retain(|_, order| now - order.computed_at < CACHE_TTL);
        // A node that got its replica since then has no place in it, and would fetch from the origin.
        let is_usable =
            |order: &&DistributionOrder| order.version == state.version || order.distribution.path_for(&node).is_some();
        distribution_orders.get(&hash).filter(is_usable).map(|order| Arc::clone(&order.distribution))
    };
    let order = match recent {
        Some(order) => order,
        None => {
            let order = Arc::new(app.leader_state.inspect(|seen| ClosureDistribution::new(&state, seen, &hash)).await?);
            let kept = DistributionOrder { computed_at: now, version: state.version, distribution: Arc::clone(&order) };
            app.distribution_orders.lock().insert(hash, kept);
            order
        }
    };
    let path = order.path_for(&node).cloned();
    let manifest = match &path {
        Some(root) => super::closure_cache::find(&app, &state, root).await?,
        None => None,
    };
    Ok(Json(ClosurePeers { schema: SCHEMA, path, manifest, peers: order.peers_for(&node) }))
}
