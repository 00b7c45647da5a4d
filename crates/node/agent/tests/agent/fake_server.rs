//! A fake server, which serves one node's generation and receives its heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use icefield_api::{Alive, Endpoints, ErrorBody, ErrorCode, Heartbeat, HeartbeatReply};
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Millis, Revision, ServiceName};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

#[derive(Clone)]
pub(crate) struct FakeServer {
    pub(crate) url: String,
    generation: watch::Sender<Option<Generation>>,
    heartbeat: watch::Sender<Option<Heartbeat>>,
    endpoints: Arc<Mutex<BTreeMap<ServiceName, Endpoints>>>,
    fence: watch::Sender<Option<Millis>>,
    interval: watch::Sender<Millis>,
    /// Set when the agent has asked for a stream of heartbeats, which it is refused.
    asked_for_stream: watch::Sender<bool>,
    serving: Arc<JoinHandle<()>>,
}

#[derive(Deserialize)]
struct Wait {
    after: Option<GenerationNumber>,
    wait: Option<u64>,
}

impl FakeServer {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let generation = watch::Sender::new(None);
        let heartbeat = watch::Sender::new(None);
        let endpoints = Arc::default();
        let fence = watch::Sender::new(None);
        let interval = watch::Sender::new(Millis::new(100));
        let asked_for_stream = watch::Sender::new(false);
        let state = (generation.clone(), heartbeat.clone(), Arc::clone(&endpoints), fence.clone(), interval.clone());
        let asked = asked_for_stream.clone();
        let refuse_stream = async move || {
            asked.send_replace(true);
            StatusCode::NOT_FOUND
        };
        let router = axum::Router::new()
            .route("/v1/nodes/n1/config", get(node_config))
            .route("/v1/nodes/n1/heartbeat", post(beat))
            .route("/v1/nodes/n1/alive", post(alive))
            .route("/v1/nodes/n1/alive/stream", post(refuse_stream))
            .with_state(state);
        let serving = Arc::new(tokio::spawn(async move { axum::serve(listener, router).await.unwrap() }));
        Self { url, generation, heartbeat, endpoints, fence, interval, asked_for_stream, serving }
    }

    /// Stops answering all requests.
    pub(crate) fn stop(&self) {
        self.serving.abort();
    }

    pub(crate) fn offer(&self, generation: Generation) {
        self.generation.send_replace(Some(generation));
    }

    /// Sets the time for which singletons may run after each heartbeat.
    pub(crate) fn grant_lease(&self, fence: Option<Millis>) {
        self.fence.send_replace(fence);
    }

    /// Sets the time between heartbeats.
    pub(crate) fn set_interval(&self, interval: Millis) {
        self.interval.send_replace(interval);
    }

    pub(crate) fn was_asked_for_stream(&self) -> bool {
        *self.asked_for_stream.borrow()
    }

    pub(crate) fn set_endpoints(&self, service: &ServiceName, endpoints: Endpoints) {
        self.endpoints.lock().insert(service.clone(), endpoints);
    }

    /// Returns the next heartbeat that `is` accepts. The last one received counts as well.
    pub(crate) async fn heartbeat(&self, is: impl Fn(&Heartbeat) -> bool) -> Heartbeat {
        let mut beats = self.heartbeat.subscribe();
        let found =
            tokio::time::timeout(Duration::from_secs(20), beats.wait_for(|beat| beat.as_ref().is_some_and(&is)));
        match found.await {
            Ok(found) => found.unwrap().clone().unwrap(),
            Err(_) => panic!("no such heartbeat came; the last one is {:#?}", self.heartbeat.borrow()),
        }
    }

    /// Forgets all previous heartbeats.
    pub(crate) fn forget(&self) {
        self.heartbeat.send_replace(None);
    }
}

type Shared = (
    watch::Sender<Option<Generation>>,
    watch::Sender<Option<Heartbeat>>,
    Arc<Mutex<BTreeMap<ServiceName, Endpoints>>>,
    watch::Sender<Option<Millis>>,
    watch::Sender<Millis>,
);

async fn node_config(State((generation, ..)): State<Shared>, Query(Wait { after, wait }): Query<Wait>) -> Response {
    let mut watch = generation.subscribe();
    let newer = watch.wait_for(|now| now.as_ref().is_some_and(|now| after.is_none_or(|after| now.number != after)));
    let _ = tokio::time::timeout(Duration::from_millis(wait.unwrap_or(0)), newer).await;
    match generation.borrow().clone() {
        Some(generation) => Json(generation).into_response(),
        None => (StatusCode::NOT_FOUND, Json(ErrorBody::new(ErrorCode::NotFound, "no plan"))).into_response(),
    }
}

async fn beat(State(shared): State<Shared>, Json(beat): Json<Heartbeat>) -> Json<HeartbeatReply> {
    let known = beat.endpoints.clone();
    shared.1.send_replace(Some(beat));
    Json(reply(&shared, &known, false))
}

async fn alive(State(shared): State<Shared>, Json(alive): Json<Alive>) -> Json<HeartbeatReply> {
    let reported = shared.1.borrow().clone();
    let reported = reported.filter(|reported| (reported.started, reported.number) == (alive.started, alive.number));
    let unknown = reported.is_none();
    Json(reply(&shared, &reported.map(|reported| reported.endpoints).unwrap_or_default(), unknown))
}

fn reply(
    (generation, _, endpoints, fence, interval): &Shared,
    known: &EndpointRevisions,
    unknown: bool,
) -> HeartbeatReply {
    let all = endpoints.lock().clone().into_iter();
    let updates =
        all.filter(|(service, endpoints)| known.get(service).is_some_and(|has| *has != Some(endpoints.revision)));
    let generation = generation.borrow().as_ref().map_or(GenerationNumber::NONE, |generation| generation.number);
    let interval = *interval.borrow();
    let lease = interval * 10;
    HeartbeatReply {
        watch: None,
        time: None,
        leader: None,
        generation,
        interval,
        lease,
        fence: *fence.borrow(),
        unknown,
        no_quorum: false,
        endpoints: updates.collect(),
        trust: None,
        servers: None,
    }
}

/// The revision of the endpoints that an agent knows for each service.
type EndpointRevisions = BTreeMap<ServiceName, Option<Revision>>;
