use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use futures_util::StreamExt;
use futures_util::stream::iter;
use icefield_api::{NodeUsage, SCHEMA, Usage};
use icefield_spec::Name;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::readable;
use crate::http::watch::query;

/// The maximum number of agents queried concurrently.
const MAX_CONCURRENT: usize = 64;
/// The maximum size of an agent's response, in bytes. It has room for ten thousand replicas.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The timeout for an agent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for all agents. Those of the largest fleets do not all respond in that time.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct UsageQuery {
    service: Option<String>,
}

/// Queries the agents for their replicas' current resource usage.
pub(crate) async fn usage(State(app): State<Arc<App>>, sender: Sender, uri: Uri) -> Result<Json<Usage>, ApiError> {
    let UsageQuery { service } = query(&uri)?;
    let state = app.state().await?;
    let service = service.map(|service| readable(&state, &service, &sender)).transpose()?;
    let placed = state.placed.placement().iter();
    let is_asked = |name: &_| service.as_ref().is_none_or(|service| name == service) && sender.scope(&state).has(name);
    let placed = placed.filter(|(replica, _)| is_asked(&replica.service));
    let nodes: BTreeSet<Name> = placed.map(|(_, assignment)| assignment.node.clone()).collect();
    let end = Instant::now() + TOTAL_TIMEOUT;
    let ask = async |node: Name| {
        let response = match AgentClient::of(&app, &state, &node) {
            Ok(agent) => {
                let response = agent.json::<NodeUsage>("/v1/usage", RESPONSE_TIMEOUT, MAX_RESPONSE_BYTES);
                timeout_at(end, response).await.ok().and_then(Result::ok)
            }
            Err(_) => None,
        };
        (node, response)
    };
    let mut usage = Usage { schema: SCHEMA, nodes: Vec::new(), unreachable: Vec::new() };
    let mut responses = iter(nodes).map(ask).buffer_unordered(MAX_CONCURRENT);
    while let Some((node, response)) = responses.next().await {
        let Some(mut response) = response else {
            usage.unreachable.push(node);
            continue;
        };
        // A node may report only its own replicas, and each only once.
        let is_own = |replica: &_| state.placed.get(replica).is_some_and(|assignment| assignment.node == node);
        response.replicas.retain(|used| is_asked(&used.replica.service) && is_own(&used.replica));
        response.replicas.sort_by(|one, other| one.replica.cmp(&other.replica));
        response.replicas.dedup_by(|one, other| one.replica == other.replica);
        response.node = node;
        usage.nodes.push(response);
    }
    usage.nodes.sort_by(|one, other| one.node.cmp(&other.node));
    usage.unreachable.sort();
    Ok(Json(usage))
}
