//! Verification of an agent's report that another node is unreachable.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use futures_util::future::join_all;
use icefield_api::{Reach, Unreachable, percent_encode};
use icefield_client::reach;
use icefield_cluster::Rate;
use icefield_spec::{Millis, Name};

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::body::JsonBody;

/// The per-node rate limit for unreachability reports.
pub(crate) const UNREACHABLE_REPORTS: Rate = Rate { burst: 10, refill: Millis::new(1_000) };
/// The number of peer nodes that probe the suspect.
const WITNESSES: usize = 2;
/// The minimum and maximum handshake timeout.
const WAIT_TIMEOUT: (Millis, Millis) = (Millis::new(150), Millis::new(1_000));
/// The extra time that a witness gets to respond.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Probes the reported node from this server and from some other nodes. It is unreachable only if all probes fail, so a single compromised
/// or partitioned node cannot get another one evacuated.
pub(crate) async fn report(
    State(app): State<Arc<App>>,
    Path(watcher): Path<String>,
    body: JsonBody<Unreachable>,
) -> Result<Json<Reach>, ApiError> {
    let watcher = name(&watcher)?;
    let Unreachable { node, waited } = body.parse().await?;
    let since = app.clock.now();
    let witnesses = app
        .leader_state
        .inspect(|seen| seen.may_report(&watcher, &node).then(|| seen.witnesses(&node, &watcher, WITNESSES)));
    let witnesses = witnesses.await?;
    let state = app.group.state().await;
    let address = state.nodes.get(&node).and_then(|record| Some(record.api.split_once("://")?.1));
    let Some((witnesses, address)) = witnesses.zip(address) else { return Ok(Json(Reach::Unknown)) };
    if !app.unreachable_limits.lock().take(&watcher, since) {
        return Err(ApiError::overloaded(format!("{watcher} exceeded the rate limit for reporting unreachable nodes")));
    }
    let time_limit = waited.clamp(WAIT_TIMEOUT.0, WAIT_TIMEOUT.1);
    let path = format!("/v1/reach?address={}&wait={}", percent_encode(&address), time_limit.get());
    let ask = async |witness: &Name| {
        let agent = AgentClient::of(&app, &state, witness).ok()?;
        let within = time_limit.duration() + RESPONSE_MARGIN;
        tokio::time::timeout(within, agent.json::<Reach>(&path, within, 64)).await.ok()?.ok()
    };
    let (own, others) = tokio::join!(reach(address, time_limit.duration()), join_all(witnesses.iter().map(ask)));
    let results: Vec<Reach> = others.into_iter().flatten().chain([own]).collect();
    let verdict = [Reach::Reachable, Reach::Unreachable].into_iter().find(|result| results.contains(result));
    if verdict == Some(Reach::Unreachable) {
        app.leader_state.observe(|seen, now| seen.set_unreachable(&node, since, now)).await?;
    }
    Ok(Json(verdict.unwrap_or(Reach::Unknown)))
}
