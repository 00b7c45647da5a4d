//! The operations for the dashboard: the live view, one service, the caller, and the evaluation of files.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream::unfold;
use icefield_api::{
    CallerStatus, Condition, ErrorCode, EvaluateRequest, EvaluateResponse, LiveNode, LiveService, LiveUpdate,
    NodeReplicas, NodeStatus, Role, RolloutState, ServerStatus, ServiceDetail,
};
use icefield_cluster::access::{Caller, Scope};
use icefield_cluster::view::{self, Overview, ServiceOverview};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::names::readable;
use crate::monitoring::LatestMeasurements;

/// The interval for polling changes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum idle time of a stream. A browser reconnects if it receives nothing for longer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The cached cluster view that all dashboard clients share. It is computed only while a client is connected.
#[derive(Default)]
pub(crate) struct LiveView(Mutex<Option<CachedView>>);

struct CachedView {
    view: Arc<LiveUpdate>,
    /// The cache key: the status index and the metrics from which the view was computed.
    from: (u64, Arc<LatestMeasurements>),
    /// The earliest time to recompute the view, even after changes.
    until: Instant,
}

impl LiveView {
    async fn newest(&self, app: &App) -> Result<Arc<LiveUpdate>, ApiError> {
        let mut made = self.0.lock().await;
        if let Some(made) = made.as_ref().filter(|made| Instant::now() < made.until) {
            return Ok(Arc::clone(&made.view));
        }
        let start = Instant::now();
        let state = app.group.state().await;
        let latest = app.monitoring.latest();
        let index = app.leader_state.inspect(|seen| view::status_index(&state, seen)).await?;
        let view = match made.take() {
            Some(CachedView { view, from, .. }) if from.0 == index && Arc::ptr_eq(&from.1, &latest) => view,
            _ => {
                let measured = Arc::clone(&latest);
                let servers = app.servers().servers;
                let (overview, conditions) = app.overview_with_conditions().await?;
                blocking(move || Arc::new(full_view(&overview, conditions, servers, &measured))).await?
            }
        };
        // However large the fleet is, viewers take at most a quarter of a core.
        let until = start + (start.elapsed() * 4).max(POLL_INTERVAL / 2);
        Ok(Arc::clone(&made.insert(CachedView { view, from: (index, latest), until }).view))
    }
}

fn percent(used: f32, all: f32) -> u8 {
    (used / all.max(f32::MIN_POSITIVE) * 100.0).round() as u8
}

fn full_view(
    overview: &Overview,
    conditions: Vec<Condition>,
    servers: Vec<ServerStatus>,
    latest: &LatestMeasurements,
) -> LiveUpdate {
    let node = |node: &NodeStatus| {
        let cpu = node.cpu.millis() as f32;
        let memory = node.memory.get() as f32;
        let load = latest.loads.get(&node.name);
        let live = LiveNode {
            zone: node.labels.get("zone").cloned(),
            state: node.state,
            load: load.map(|load| {
                [percent(load.cpu * 1e3, cpu), percent(load.memory, memory), percent(load.disk.unwrap_or(0.0), 1.0)]
            }),
            reserved: [percent(node.cpu_used.millis() as f32, cpu), percent(node.memory_used.get() as f32, memory)],
            replicas: overview.replica_counts(&node.name),
        };
        (node.name.clone(), Some(live))
    };
    let service = |ServiceOverview { status: service, restarts, problem, .. }: &ServiceOverview| {
        let requests = latest.requests.get(&service.name).into_iter().flatten();
        let [requests, errors] = requests.fold([0.0; 2], |sum, step| [sum[0] + step[0], sum[1] + step[1]]);
        let live = LiveService {
            revision: service.revision,
            desired: service.desired,
            healthy: service.healthy,
            updated: service.updated,
            asleep: service.is_asleep(),
            restarts: *restarts,
            rollout: service.rollout.clone().filter(|rollout| rollout.state != RolloutState::Done),
            problem: problem.as_ref().map(|message| message.chars().take(300).collect()),
            errors: (requests > 0.0).then(|| (errors / requests * 1e3).round() as u16),
            alert: latest.alerts.get(&service.name).copied(),
        };
        (service.name.clone(), Some(live))
    };
    let state = overview.state();
    LiveUpdate {
        cluster: state.spec.as_ref().map(|spec| spec.cluster.clone()),
        servers,
        conditions,
        last_event: state.last_event,
        nodes: overview.nodes().iter().map(node).collect(),
        services: overview.services().map(service).collect(),
    }
}

fn changed<K: Ord + Clone, V: PartialEq + Clone>(
    before: &BTreeMap<K, Option<V>>,
    after: &BTreeMap<K, Option<V>>,
) -> BTreeMap<K, Option<V>> {
    let gone = before.keys().filter(|key| !after.contains_key(*key)).map(|key| (key.clone(), None));
    let new = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(*value))
        .map(|(key, value)| (key.clone(), value.clone()));
    gone.chain(new).collect()
}

/// Returns the server-sent event with the delta between two views.
fn event(scope: Scope<'_>, before: Option<&LiveUpdate>, after: &LiveUpdate) -> String {
    const MAX_CONDITIONS: usize = 100;
    let mut services =
        before.map_or_else(|| after.services.clone(), |before| changed(&before.services, &after.services));
    services.retain(|name, _| scope.has(name));
    let update = LiveUpdate {
        nodes: before.map_or_else(|| after.nodes.clone(), |before| changed(&before.nodes, &after.nodes)),
        services,
        cluster: after.cluster.clone(),
        servers: after.servers.clone(),
        conditions: after
            .conditions
            .iter()
            .filter(|one| scope.has_condition(one))
            .take(MAX_CONDITIONS)
            .cloned()
            .collect(),
        last_event: after.last_event.min(scope.last_event()),
    };
    format!("data: {}\n\n", serde_json::to_string(&update).unwrap_or_default())
}

/// Streams cluster changes until this server loses leadership. Nothing is queued: a slow viewer gets coalesced updates.
pub(crate) async fn follow(State(app): State<Arc<App>>, sender: Sender) -> Result<Response, ApiError> {
    app.state().await?;
    let events = unfold(None, move |sent: Option<Arc<LiveUpdate>>| {
        let app = Arc::clone(&app);
        let sender = sender.clone();
        async move {
            let start = Instant::now();
            while !*app.shutdown_signal.borrow() {
                let newest = app.live.newest(&app).await.ok()?;
                if !sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, &newest)) {
                    let state = app.group.state().await;
                    return blocking(move || {
                        (Ok::<_, Infallible>(event(sender.scope(&state), sent.as_deref(), &newest)), Some(newest))
                    })
                    .await
                    .ok();
                }
                if start.elapsed() > KEEPALIVE_INTERVAL {
                    // A partitioned leader would keep showing stale data.
                    tokio::time::timeout(KEEPALIVE_INTERVAL, app.state()).await.ok()?.ok()?;
                    return Some((Ok(":\n\n".into()), sent));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            None
        }
    });
    Ok(([(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")], Body::from_stream(events)).into_response())
}

/// Returns the status of one service, with the unit of each revision.
pub(crate) async fn service(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
) -> Result<Json<ServiceDetail>, ApiError> {
    let state = app.state().await?;
    let name = readable(&state, &service, &sender)?;
    let record = state.services.get(&name).ok_or_else(|| ApiError::not_found(format!("service {name} not found")))?;
    let units = record.units.iter().map(|(revision, planned)| (*revision, Arc::clone(&planned.unit))).collect();
    let update = state.spec.as_ref().and_then(|spec| spec.services.get(&name)).map(|service| service.update.clone());
    let status = app.inspect(state, move |state, seen| view::services(state, seen?, [&name]).pop()).await?;
    Ok(Json(ServiceDetail { status: status.ok_or_else(ApiError::not_leader)?, units, update }))
}

/// Lists the replicas on a node.
pub(crate) async fn node_replicas(
    State(app): State<Arc<App>>,
    sender: Sender,
    Path(node): Path<String>,
) -> Result<Json<NodeReplicas>, ApiError> {
    let node = crate::http::app::name(&node)?;
    let state = app.state().await?;
    let replicas =
        app.inspect(Arc::clone(&state), move |state, seen| Some(view::replicas_on(state, seen?, &node))).await?;
    let mut replicas = replicas.ok_or_else(ApiError::not_leader)?;
    replicas.retain(|(service, _)| sender.scope(&state).has(service));
    Ok(Json(NodeReplicas { replicas }))
}

/// Returns the caller's name and permissions.
pub(crate) async fn caller(State(app): State<Arc<App>>, sender: Sender) -> Result<Json<CallerStatus>, ApiError> {
    let cluster = app.state().await?.spec.as_ref().map(|spec| spec.cluster.clone());
    let (name, role) = match sender.caller {
        Caller::User { name, role, .. } => (Some(name), role),
        _ => (None, Role::Admin),
    };
    Ok(Json(CallerStatus { name, role, namespaces: sender.author.namespaces, cluster }))
}

/// Evaluates Starlark files.
pub(crate) async fn evaluate(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<EvaluateRequest>,
) -> Result<Json<EvaluateResponse>, ApiError> {
    let evaluator = app
        .extras
        .evaluator
        .ok_or_else(|| ApiError::new(ErrorCode::Unsupported, "this server does not support evaluating files"))?;
    let request = body.parse().await?;
    let state = app.state().await?;
    // Each evaluation may take much memory. The lock goes with the thread, which a client that leaves does not end.
    let turn = Arc::clone(&app.evaluation_lock)
        .try_lock_owned()
        .map_err(|_| ApiError::overloaded("another file is being evaluated"))?;
    let evaluate = move || {
        let _guard = turn;
        evaluator(request, state.spec.as_ref().map(|spec| sender.scope(&state).spec(spec)))
    };
    blocking(evaluate).await.map(Json)
}
