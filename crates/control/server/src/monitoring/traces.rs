//! The traces of applies: a span for the apply, one for the rollout of each service, and one for the start of each replica, whose
//! process gets it as `TRACEPARENT`. They are only in the leader's memory, so an election ends them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Weak};
use std::time::Duration;

use icefield_api::{ChangedObject, PlanReport, ReplicaState, RolloutState, ServiceStatus, TraceParent};
use icefield_cluster::{State, view};
use icefield_metrics::otlp::{FinishedSpan, encode_spans};
use icefield_placement::ReplicaId;
use icefield_spec::{HttpEndpoint, Millis, Name, Revision, ServiceName, Spec, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::collector_url;
use crate::monitoring::Monitoring;

/// The maximum number of concurrent traces, and of replica spans sent with one node config.
const MAX_TRACES: usize = 32;
const MAX_SPANS_PER_NODE: usize = 64;
/// The maximum time that a rollout is followed.
const MAX_TRACE_DURATION: Millis = Millis::new(30 * 60_000);

/// The traces in progress.
#[derive(Default)]
pub(crate) struct Traces(Mutex<Vec<Weak<Trace>>>);

/// The trace of one apply. It ends when this value is dropped.
pub(crate) struct Trace {
    root: TraceParent,
    parent: Option<u64>,
    started_at: Timestamp,
    collector: HttpEndpoint,
    /// The services that the apply changes.
    services: BTreeSet<ServiceName>,
    /// The revision of each affected replica before the apply.
    before: BTreeMap<ReplicaId, Revision>,
}

impl Traces {
    /// Starts the trace of an apply of `spec`, if that declares a collector. Nodes get their configs as soon as the apply is committed, so
    /// this must come first.
    pub(crate) fn begin(
        &self,
        (state, spec): (&State, &Spec),
        plan: &PlanReport,
        parent: Option<TraceParent>,
        started_at: Timestamp,
    ) -> Option<Arc<Trace>> {
        let collector = spec.telemetry.as_ref()?.export.clone()?;
        let changed = plan
            .changes
            .iter()
            .filter(|change| change.kind == ChangedObject::Service)
            .filter_map(|change| change.name.parse().ok());
        let services: BTreeSet<ServiceName> = changed.filter(|name| spec.services.contains_key(name)).collect();
        let before = services.iter().flat_map(|name| {
            state
                .placed
                .placement()
                .service(name.as_str())
                .map(|(index, placed)| (ReplicaId::new(name.clone(), index), placed.revision))
        });
        let before = before.collect();
        let (trace, span): (u128, u64) = rand::random();
        let root = TraceParent { trace: parent.map_or(trace | 1, |parent| parent.trace), span: span | 1 };
        let trace =
            Arc::new(Trace { root, parent: parent.map(|parent| parent.span), started_at, collector, services, before });
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        (all.len() < MAX_TRACES).then(|| all.push(Arc::downgrade(&trace)))?;
        Some(trace)
    }

    /// Returns the value of the header [`TraceParent::REPLICAS_HEADER`] for a node's config, if it has replicas that are traced.
    pub(crate) fn of_node(&self, state: &State, node: &Name) -> Option<String> {
        let traces: Vec<Arc<Trace>> = self.0.lock().iter().rev().filter_map(Weak::upgrade).collect();
        traces.first()?;
        let spans = state.placed.on_node(node.as_str()).filter_map(|(replica, placed)| {
            let trace = traces.iter().find(|trace| trace.services.contains(&replica.service))?;
            let is_new = trace.before.get(replica) != Some(&placed.revision)
                && state.services.get(&replica.service)?.target == placed.revision;
            is_new.then(|| format!("{replica}={}", trace.span_of(replica)))
        });
        Some(spans.take(MAX_SPANS_PER_NODE).collect::<Vec<_>>().join(",")).filter(|header| !header.is_empty())
    }
}

/// The progress of one service's rollout.
struct TracedService {
    revision: Revision,
    /// The time when each new replica was placed; `None` once its span has ended.
    replicas: BTreeMap<ReplicaId, Option<Timestamp>>,
}

impl Trace {
    /// Continues the trace after the apply is committed. Returns the trace ID.
    pub(crate) fn start(
        self: Arc<Self>,
        monitoring: &Arc<Monitoring>,
        revision: Revision,
        by: Option<String>,
    ) -> String {
        let attributes =
            [("icefield.revision", revision.short().to_string())].into_iter().chain(by.map(|by| ("enduser.id", by)));
        let id = format!("{:032x}", self.root.trace);
        tokio::spawn(self.follow(Arc::clone(monitoring), attributes.collect()));
        id
    }

    fn span_of(&self, subject: &impl Hash) -> TraceParent {
        TraceParent {
            span: BuildHasherDefault::<DefaultHasher>::default().hash_one((self.root.span, subject)) | 1,
            ..self.root
        }
    }

    /// Tracks the rollouts of a committed apply, and exports the spans. `attributes` are those of the root span.
    async fn follow(self: Arc<Self>, monitoring: Arc<Monitoring>, attributes: Vec<(&'static str, String)>) {
        let mut open: BTreeMap<ServiceName, Option<TracedService>> =
            self.services.iter().map(|name| (name.clone(), None)).collect();
        let mut spans = Vec::new();
        let mut error = None;
        let mut sent = Instant::now();
        while !open.is_empty() && !*monitoring.context.shutdown_signal.borrow() {
            let start = Instant::now();
            let names = open.keys().cloned().collect::<Vec<_>>();
            let looked = monitoring.context.inspect(monitoring.context.group.state().await, move |state, seen| {
                Some(view::services(state, seen?, &names))
            });
            let Ok(Some(services)) = looked.await else {
                error = Some("the leader changed; the rollout continues without this trace".into());
                break;
            };
            let now = monitoring.context.clock.now();
            let mut before = std::mem::take(&mut open);
            for service in services {
                let followed = before.remove(&service.name).flatten();
                let mut followed =
                    followed.unwrap_or(TracedService { revision: service.revision, replicas: BTreeMap::new() });
                match self.advance(&service, &mut followed, now, &mut spans) {
                    Some(outcome) => error = error.or(outcome.err()),
                    None => drop(open.insert(service.name, Some(followed))),
                }
            }
            let pause = (start.elapsed() * 20).max(Duration::from_millis(50));
            if sent.elapsed() > Duration::from_secs(2) {
                self.send(&monitoring, std::mem::take(&mut spans)).await;
                sent = Instant::now();
            }
            tokio::time::sleep(if open.is_empty() { Duration::ZERO } else { pause }).await;
        }
        let time = (self.started_at, monitoring.context.clock.now());
        spans.push(FinishedSpan { id: self.root, parent: self.parent, name: "apply".into(), time, attributes, error });
        self.send(&monitoring, spans).await;
    }

    /// Adds the spans that have ended. Returns the outcome of the rollout, if it has one.
    fn advance(
        &self,
        service: &ServiceStatus,
        followed: &mut TracedService,
        now: Timestamp,
        spans: &mut Vec<FinishedSpan>,
    ) -> Option<Result<(), String>> {
        let outcome = match service.rollout.as_ref().map(|rollout| (rollout.state, &rollout.message)) {
            Some((RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack, message)) => {
                Some(Err(message.clone()))
            }
            _ if service.revision != followed.revision => Some(Err("superseded by another revision".into())),
            _ if now > self.started_at + MAX_TRACE_DURATION => {
                Some(Err(format!("not finished after {MAX_TRACE_DURATION}")))
            }
            Some((RolloutState::Progressing, _)) => None,
            _ => (service.healthy >= service.desired).then_some(Ok(())),
        };
        let own = self.span_of(&service.name);
        for replica in &service.replicas {
            let id = ReplicaId::new(service.name.clone(), replica.index);
            let is_new =
                replica.revision == Some(followed.revision) && self.before.get(&id) != Some(&followed.revision);
            if is_new && replica.node.is_some() {
                followed.replicas.entry(id.clone()).or_insert(Some(now));
            }
            let is_healthy = is_new && replica.state == ReplicaState::Healthy;
            if (is_healthy || outcome.is_some())
                && let Some(start) = followed.replicas.get_mut(&id).and_then(Option::take)
            {
                let attributes =
                    vec![("host.name", replica.node.as_ref().map(ToString::to_string).unwrap_or_default())];
                let error = (!is_healthy)
                    .then(|| replica.message.clone().unwrap_or_else(|| "the replica did not become healthy".into()));
                let span = self.span_of(&id);
                let name = format!("start {id}");
                spans.push(FinishedSpan {
                    id: span,
                    parent: Some(own.span),
                    name,
                    time: (start, now),
                    attributes,
                    error,
                });
            }
        }
        let error = outcome.clone()?.err();
        let name = format!("rollout {}", service.name);
        let attributes = vec![("icefield.revision", followed.revision.short().to_string())];
        spans.push(FinishedSpan {
            id: own,
            parent: Some(self.root.span),
            name,
            time: (self.started_at, now),
            attributes,
            error,
        });
        outcome
    }

    async fn send(&self, monitoring: &Monitoring, spans: Vec<FinishedSpan>) {
        let resource = [("service.name", "icefield-server"), ("service.instance.id", monitoring.context.group.name())];
        for spans in spans.chunks(500) {
            let url = collector_url(&self.collector, "traces");
            if let Err(error) = monitoring
                .context
                .outside
                .post(&monitoring.context, &self.collector, &url, encode_spans(&resource, spans))
                .await
            {
                return tracing::warn!(%error, "cannot export spans to the collector");
            }
        }
    }
}
