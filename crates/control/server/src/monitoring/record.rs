//! The leader's recording loop: it closes each step, stores its rows, and evaluates the SLOs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use icefield_cluster::observe::FindingSource;
use icefield_metrics::history::{Interval, Points};
use icefield_metrics::recorder::{ClusterSnapshot, Frame, Subject, step_seconds};
use icefield_raft::blocking;
use icefield_spec::{ServiceName, Spec, Telemetry};

use super::objectives::Objectives;
use super::symptoms::ErrorRates;
use super::{LatestMeasurements, autoscale, now, sizes};
use crate::context::set_findings;
use crate::monitoring::Monitoring;

/// The seconds that a new leader waits before evaluating anything. Until the nodes have reported, all services appear down.
const WARMUP_SECONDS: u32 = 3;
/// The window of the live view's error ratio, in seconds.
const RECENT: u32 = 120;

/// Records metrics for one leader term.
#[tracing::instrument(name = "metrics_recording", skip_all)]
pub(super) async fn run(monitoring: &Arc<Monitoring>) {
    let mut objectives = Objectives::default();
    let mut error_rates = ErrorRates::default();
    let mut values = 0;
    let started = now(&monitoring.context);
    let mut start = started;
    loop {
        let state = monitoring.context.group.state().await;
        let every = state.spec.as_ref().map_or_else(|| Telemetry::default().interval, |spec| spec.telemetry().interval);
        // Each node has five values, also in the first step.
        let step = step_seconds(every, values.max(5 * state.nodes.len()));
        monitoring.step.store(step, Ordering::Relaxed);
        drop(state);
        // Each second is looked at, so that a shorter step begins at once.
        tokio::time::sleep(Duration::from_millis(1_001 - monitoring.context.clock.now().millis() % 1_000)).await;
        let end = now(&monitoring.context) / step * step;
        if end <= start || end < started + WARMUP_SECONDS {
            continue;
        }
        // Nothing is known about a time in which this server did not run.
        let from = start.max(end.saturating_sub(2 * step));
        start = end;
        if let Some(recorded) = record(monitoring, (from, end - from), &mut objectives, &mut error_rates).await {
            values = recorded;
        }
    }
}

/// Closes a sampling interval and stores its metrics. Returns the number of data points.
async fn record(
    monitoring: &Arc<Monitoring>,
    time: Interval,
    objectives: &mut Objectives,
    error_rates: &mut ErrorRates,
) -> Option<usize> {
    let recorder = std::mem::take(&mut *monitoring.recorder());
    let hardware = std::mem::take(&mut *monitoring.hardware());
    // A partitioned leader gets no heartbeats, and must not record that as an outage.
    monitoring.context.state().await.ok()?;
    let overview = monitoring.context.overview().await.ok()?;
    let state = Arc::clone(overview.state());
    let spec = Arc::clone(state.spec.as_ref()?);
    let autoscaled = autoscale::statuses(monitoring, &state, &spec).await?;
    monitoring.clock_skews.lock().retain(|node, _| state.nodes.get(node).is_some_and(|record| !record.lost));
    let late =
        monitoring.context.leader_state.inspect(|seen| seen.late_nodes(monitoring.context.clock.now())).await.ok()?;
    let declared = Arc::clone(&spec);
    let before = monitoring.latest();
    let own = Arc::clone(monitoring);
    let (mut frame, requests, decided) = blocking(move || {
        let services = overview.services().map(|service| &service.status).collect();
        let placement = state.placed.placement();
        let mut frame =
            recorder.close(time, &ClusterSnapshot { spec: &declared, placement, services, nodes: overview.nodes() });
        own.query_results.lock().add_to(&mut frame, time.1);
        let requests = recent_requests(&declared, &frame.rows, &before, time.1);
        let mut decided = autoscale::decide(&own, time, (&declared, &autoscaled), &frame);
        decided.sizes = sizes::near_limits(&state, &frame);
        decided.risks = own.risks.lock().step(&state, overview.nodes(), &hardware, &late, time.0);
        decided.traffic = own.traffic.lock().step(&state, std::mem::take(&mut frame.traffic));
        (frame, requests, decided)
    })
    .await
    .ok()?;
    decided.propose(monitoring).await;
    objectives.store_severities(&mut frame.rows);
    let values = frame.values();
    let Frame { rows, loads, problems, routed, .. } = frame;
    if monitoring.context.group.full().is_none() {
        monitoring.history.with(move |history| history.record(time, rows)).await;
    }
    let mut conditions = objectives.evaluate(monitoring, spec).await;
    conditions.extend(error_rates.step(&routed, time.1));
    conditions.extend(monitoring.clock_skews.lock().values().cloned());
    set_findings(&monitoring.context, FindingSource::Metrics, conditions).await;
    let alerts = objectives.by_service();
    *monitoring.latest.lock() = Arc::new(LatestMeasurements { loads, problems, requests, alerts });
    Some(values)
}

/// Returns the requests and the errors of each service in each recent step, the newest first.
fn recent_requests(
    spec: &Spec,
    rows: &BTreeMap<String, Points>,
    before: &LatestMeasurements,
    seconds: u32,
) -> BTreeMap<ServiceName, Vec<[f32; 2]>> {
    let with_metrics = spec.services.iter().filter(|(_, service)| service.metrics.is_some());
    let counts = with_metrics.map(|(name, _)| {
        let row = rows.get(&Subject::Service(name).key());
        let new = ["requests_total", "errors_total"]
            .map(|column| row.and_then(|row| row.over_last(column, 1)).unwrap_or(0.0) as f32);
        let old = before.requests.get(name).into_iter().flatten().copied();
        (name.clone(), [new].into_iter().chain(old).take(RECENT.div_ceil(seconds.max(1)) as usize).collect())
    });
    counts.collect()
}
