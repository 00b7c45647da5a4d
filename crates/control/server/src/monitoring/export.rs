//! Sends all metrics to an OpenTelemetry collector: the leader's, the nodes', and the services' own.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::iter;
use futures_util::{StreamExt as _, TryStreamExt as _};
use icefield_api::EventKind;
use icefield_cluster::State;
use icefield_metrics::otlp::MetricBatch;
use icefield_openmetrics::namespace_of;
use icefield_openmetrics::text::{Reading, TextReader};
use icefield_placement::ReplicaId;
use icefield_raft::blocking;
use icefield_spec::{HttpEndpoint, Name, Spec};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{ServerMetrics, node_metrics, replica_metrics};
use crate::context::{ExternalError, add_event, collector_url};
use crate::monitoring::Monitoring;

/// The maximum number of concurrent node and replica scrapes.
const MAX_CONCURRENT: usize = 8;

/// Exports during one term, whenever a collector is declared. A round that fails is not repeated: the next one has newer values.
#[tracing::instrument(name = "otlp_export", skip_all)]
pub(super) async fn run(monitoring: &Monitoring) {
    let mut has_failed = false;
    loop {
        let start = Instant::now();
        let state = monitoring.context.group.state().await;
        let mut delay = Duration::from_secs(1);
        if let Some((spec, collector)) =
            state.spec_unless_standby().and_then(|spec| Some((spec, spec.telemetry.as_ref()?.export.as_ref()?)))
        {
            let exported = Export { monitoring, state: &state, spec, collector }.all().await;
            if std::mem::replace(&mut has_failed, exported.is_err()) != has_failed {
                let message = exported.map_or_else(
                    |error| format!("cannot export metrics to the collector: {error}"),
                    |()| "metrics export to the collector has recovered".into(),
                );
                add_event(&monitoring.context, EventKind::Leader, "telemetry".into(), message).await;
            }
            delay = Duration::from_secs(monitoring.step.load(Ordering::Relaxed).into());
        }
        drop(state);
        tokio::time::sleep_until(start + delay).await;
    }
}

struct Export<'a> {
    monitoring: &'a Monitoring,
    state: &'a State,
    spec: &'a Spec,
    collector: &'a HttpEndpoint,
}

impl Export<'_> {
    async fn all(&self) -> Result<(), ExternalError> {
        let own = ServerMetrics::read(self.monitoring).await;
        let resource =
            [("service.name", "icefield-server"), ("service.instance.id", self.monitoring.context.group.name())];
        self.send(&resource, usize::MAX, move |out| own.write(out)).await?;
        let is_there = |node: &Name| self.state.nodes.get(node).is_some_and(|record| !record.lost && !record.removed);
        let mut sources: Vec<(Name, Option<ReplicaId>)> =
            self.state.nodes.keys().map(|node| (node.clone(), None)).collect();
        for (name, _) in self.spec.services.iter().filter(|(_, service)| service.metrics.is_some()) {
            let placed = self.state.placed.placement().service(name.as_str());
            sources.extend(
                placed.map(|(index, assignment)| (assignment.node.clone(), Some(ReplicaId::new(name.clone(), index)))),
            );
        }
        sources.retain(|(node, _)| is_there(node));
        iter(sources).map(Ok).try_for_each_concurrent(MAX_CONCURRENT, |(node, replica)| self.one(node, replica)).await
    }

    /// Exports the metrics of a node, or those of one of its replicas. One that does not respond is omitted.
    async fn one(&self, node: Name, replica: Option<ReplicaId>) -> Result<(), ExternalError> {
        let id = replica.as_ref().map_or_else(|| node.to_string(), ToString::to_string);
        let mut resource = vec![("service.instance.id", id.as_str()), ("host.name", node.as_str())];
        let (text, most) = match &replica {
            None => {
                resource.push(("service.name", "icefield-agent"));
                (node_metrics(&self.monitoring.context, self.state, &node).await, usize::MAX)
            }
            Some(replica) => {
                resource.extend([
                    ("service.name", replica.service.name()),
                    ("service.namespace", namespace_of(&replica.service)),
                ]);
                (replica_metrics(&self.monitoring.context, self.state, replica).await, TextReader::MAX_REPLICA_SERIES)
            }
        };
        let Ok(text) = text else { return Ok(()) };
        match self.send(&resource, most, move |out| fmt::Write::write_str(out, &String::from_utf8_lossy(&text))).await {
            // Metrics that the collector rejects must not keep it from getting those of other services.
            Err(ExternalError::Status(status)) if replica.is_some() && status.is_client_error() => Ok(()),
            sent => sent,
        }
    }

    /// Sends the text that `write` gives on another thread, in batches.
    async fn send<F>(&self, resource: &[(&str, &str)], max_series: usize, write: F) -> Result<(), ExternalError>
    where
        F: FnOnce(&mut Batches) -> fmt::Result + Send + 'static,
    {
        let resource = [resource, &[("icefield.cluster", self.spec.cluster.as_str())]].concat();
        let (bodies, mut ready) = mpsc::channel(1);
        let mut batches = Batches {
            text: TextReader::new(max_series),
            batch: MetricBatch::new(&resource, self.monitoring.context.clock.now()),
            bodies,
        };
        let writing = blocking(move || {
            write(&mut batches).and_then(|()| fmt::Write::write_char(&mut batches, '\n'))?;
            batches.batch.take().map_or(Ok(()), |body| batches.bodies.blocking_send(body).map_err(|_| fmt::Error))
        });
        let sending = async move {
            while let Some(body) = ready.recv().await {
                self.monitoring
                    .context
                    .outside
                    .post(&self.monitoring.context, self.collector, &collector_url(self.collector, "metrics"), body)
                    .await?;
            }
            Ok(())
        };
        tokio::join!(writing, sending).1
    }
}

/// Converts OpenMetrics text into OTLP request bodies.
struct Batches {
    text: TextReader,
    batch: MetricBatch,
    bodies: mpsc::Sender<Vec<u8>>,
}

impl fmt::Write for Batches {
    fn write_str(&mut self, chunk: &str) -> fmt::Result {
        let Self { text, batch, bodies } = self;
        let mut add = |reading: &Reading<'_>| {
            if let Some(body) = batch.is_full_before(reading).then(|| batch.take()).flatten() {
                // A sender that has given up is noticed below.
                let _ = bodies.blocking_send(body);
            }
            batch.add(reading);
        };
        text.feed(chunk.as_bytes(), &mut add).ok().filter(|()| !bodies.is_closed()).ok_or(fmt::Error)
    }
}
