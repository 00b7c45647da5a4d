use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use icefield_api::{AgentUrl, DialBack, NetworkUpdate, NetworkWatch};
use icefield_client::send_untrusted;
use tokio::time::timeout;

use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;

/// The timeout for the connection back to an agent. It allows for one lost SYN.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for a change of a node's view of the cluster network.
pub(crate) async fn watch(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    body: JsonBody<NetworkWatch>,
) -> Result<Json<NetworkUpdate>, ApiError> {
    app.relay.network.watch(&app.relay, &name(&node)?, body.parse().await?).await.map(Json)
}

/// Finds out if a node is behind NAT.
pub(crate) async fn detect_nat(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
) -> Result<Json<DialBack>, ApiError> {
    let node = name(&node)?;
    let url = app.group.state().await.nodes.get(&node).and_then(|record| record.api.parse::<AgentUrl>().ok());
    let url = url.ok_or_else(|| ApiError::not_found(format!("node {node} has not registered the URL of its agent")))?;
    if sender.author.from.parse().is_ok_and(|from: std::net::IpAddr| url.host().ip() == Some(from.to_canonical())) {
        return Ok(Json(DialBack::SameAddress));
    }
    // A TCP handshake would not do: another machine may have the same private address in the server's LAN.
    let response = timeout(DIAL_BACK_TIMEOUT, send_untrusted(app.agent(&node).get(format!("{url}/healthz")))).await;
    Ok(Json(if matches!(response, Ok(Ok(_))) { DialBack::Reachable } else { DialBack::BehindNat }))
}
