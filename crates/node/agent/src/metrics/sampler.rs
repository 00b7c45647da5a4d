//! Samples the node's metrics at the interval that the leader sets, and sends them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::operations::SendSample;
use icefield_api::{NodeSample, SampleResponse, ServiceSample};
use icefield_fs::DiskSpace;
use icefield_openmetrics::summary::{Totals, add_sample};
use icefield_plan::ReplicaId;
use icefield_runtime::launch::LaunchSpec;
use icefield_runtime::time::unix_time;
use icefield_spec::{Flow, GatewayReport, Mesh, MetricsEndpoint};
use tokio::task::JoinSet;

use super::scrape::{ScrapeError, scrape};
use super::{MetricsCollector, round_trips};
use crate::servers::Servers;
use crate::usage::ReplicaMeasurement;

/// The delay before the first sample, and before a retry if no server has responded.
const INITIAL_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The longest time that a sample waits for scrapes. Slower ones go into the next sample, so no replica holds up the others.
const SCRAPE_WAIT: Duration = Duration::from_millis(400);
/// The backoff for a replica whose metrics are too large, or contain no series that the history stores.
const SCRAPE_BACKOFF: Duration = Duration::from_secs(60);

/// The last measurement of one run of a replica.
#[derive(Debug)]
struct Baseline {
    run: u64,
    /// The CPU time in microseconds, and when it was sampled.
    cpu_time: Option<(u64, Instant)>,
    /// The state of its scrapes; `None` while one is in progress.
    scraper: Option<Scraper>,
    /// The last scrape error.
    problem: Option<String>,
    /// A gateway's last request counters, from which deltas are computed. `None` until they are first read, if the agent may have reported
    /// them before it restarted.
    routed: Option<GatewayReport>,
}

/// The per-replica state that is kept between scrapes.
#[derive(Debug)]
struct Scraper {
    /// The replica's application metrics, and the time of the scrape.
    totals: Option<(Totals, Instant)>,
    /// The end of the scrape backoff.
    skip_until: Instant,
}

/// The result of a scrape.
struct Scraped {
    id: ReplicaId,
    run: u64,
    scraper: Scraper,
    result: Result<ServiceSample, ScrapeError>,
}

/// Sends samples until cancelled.
pub(crate) async fn send_samples(collector: Arc<MetricsCollector>, servers: Servers) {
    let began = unix_time().millis();
    let mut spec = SampleResponse::default();
    let mut sample = NodeSample::default();
    let mut delay = INITIAL_DELAY;
    let mut baselines = BTreeMap::new();
    let mut scrapes = JoinSet::new();
    servers.connected().await;
    delay += icefield_client::HeartbeatBackoff::sample_delay(servers.interval());
    loop {
        tokio::time::sleep(delay).await;
        let own = Arc::clone(&collector);
        let peer = spec.peer.take();
        // Reuse a measurement that a scrape has taken since the last sample, unless the two are too close to compute a rate.
        let max_age = delay.min(RETRY_DELAY).saturating_sub(Duration::from_secs(2));
        let measuring = tokio::task::spawn_blocking(move || {
            let disk =
                DiskSpace::of(own.dirs.root()).ok().map(|disk| disk.used as f32 / (disk.used + disk.free) as f32);
            let disk = disk.filter(|share| share.is_finite());
            let path = peer.as_deref().and_then(round_trips::measure);
            let running = own.runs.measure(&own.dirs, max_age);
            let hardware = super::hardware::read(Path::new("/sys"));
            (path, disk, hardware, running)
        });
        let Ok((path, disk, hardware, running)) = measuring.await else { return };
        sample.disk = disk;
        sample.hardware = Some(hardware);
        sample.path = path.or(sample.path);
        sync_baselines(&mut baselines, &running, began);
        sample.replicas = baselines
            .iter_mut()
            .zip(running.values())
            .map(|((id, baseline), now)| (id.clone(), baseline.cores(now), now.memory))
            .collect();
        // The counts of an undelivered sample carry over to the next one.
        sample.services.retain(|service, _| spec.scrape.contains_key(service));
        sample.services.values_mut().for_each(|own| (own.values, own.problem) = Default::default());
        for (id, own) in scrape_all(&mut scrapes, &mut baselines, &running, &spec).await {
            add_sample(sample.services.entry(id.service).or_default(), own);
        }
        for (id, baseline) in baselines.iter_mut().filter(|(id, _)| spec.gateways.contains(&id.service)) {
            baseline.record_gateway_requests(&collector.dirs.replica(id).work().join(GatewayReport::FILE), &mut sample);
        }
        sample.starts = collector.state().starts.clone().into_iter().collect();
        let proxy = running.keys().find(|id| spec.traffic && id.service == *Mesh::NAME);
        sample.traffic = proxy.and_then(|proxy| read_traffic(&collector, proxy)).unwrap_or_default();
        match servers.connected().await.call(SendSample, [&collector.node], &sample).await {
            Ok(next) => {
                collector.state().starts.retain(|id, took| !sample.starts.contains(&(id.clone(), *took)));
                spec = next;
                sample = NodeSample { path: sample.path, ..NodeSample::default() };
                delay = spec.next.duration().clamp(Duration::from_millis(200), Duration::from_secs(600));
            }
            Err(error) => {
                tracing::debug!(%error, "cannot send a metrics sample");
                delay = icefield_backoff::jitter(servers.scale_interval(RETRY_DELAY));
            }
        }
    }
}

/// Returns the flows that the mesh proxy lists; `None` if its file is old, because then the traffic has ended.
fn read_traffic(collector: &MetricsCollector, proxy: &ReplicaId) -> Option<Vec<Flow>> {
    let path = collector.dirs.replica(proxy).work().join(Flow::FILE);
    let age = path.symlink_metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    let mut flows: Vec<Flow> = (age < RETRY_DELAY).then(|| crate::mesh::read_from_proxy(&path))??;
    flows.truncate(Flow::MAX_PER_NODE);
    Some(flows)
}

/// Scrapes the replicas in `spec`. Returns the deltas since the last call, for the scrapes that finish in time.
async fn scrape_all(
    scrapes: &mut JoinSet<Scraped>,
    baselines: &mut BTreeMap<ReplicaId, Baseline>,
    running: &BTreeMap<ReplicaId, ReplicaMeasurement>,
    spec: &SampleResponse,
) -> BTreeMap<ReplicaId, ServiceSample> {
    let mut samples: BTreeMap<ReplicaId, ServiceSample> = BTreeMap::new();
    let mut take = |baselines: &mut BTreeMap<ReplicaId, Baseline>, Scraped { id, run, scraper, result }| {
        let Some(baseline) = baselines.get_mut(&id).filter(|baseline| baseline.run == run) else { return };
        baseline.scraper = Some(scraper);
        baseline.problem = result.as_ref().err().map(|error| format!("{id}: {error}"));
        let sum = samples.entry(id).or_default();
        // The gauges of a late scrape would count twice.
        sum.values.clear();
        add_sample(sum, result.unwrap_or_default());
    };
    while let Some(late) = scrapes.try_join_next() {
        late.into_iter().for_each(|late| take(baselines, late));
    }
    for ((id, baseline), now) in baselines.iter_mut().zip(running.values()) {
        let Some(endpoint) = spec.scrape.get(&id.service).cloned() else { continue };
        let Some(mut scraper) = baseline.scraper.take_if(|scraper| scraper.skip_until <= Instant::now()) else {
            continue;
        };
        let id = id.clone();
        let run = baseline.run;
        let replica = now.spec.clone();
        scrapes.spawn(async move {
            let result = scraper.scrape(&replica, &endpoint).await;
            Scraped { id, run, scraper, result }
        });
    }
    let until = tokio::time::Instant::now() + SCRAPE_WAIT;
    while let Ok(Some(scraped)) = tokio::time::timeout_at(until, scrapes.join_next()).await {
        scraped.into_iter().for_each(|scraped| take(baselines, scraped));
    }
    for (id, baseline) in baselines.iter().filter(|(id, _)| spec.scrape.contains_key(&id.service)) {
        samples.entry(id.clone()).or_default().problem = baseline.problem.clone().map(Into::into);
    }
    samples
}

/// Keeps exactly one baseline per running replica, for its current run. `began` is the agent's start time.
fn sync_baselines(
    baselines: &mut BTreeMap<ReplicaId, Baseline>,
    running: &BTreeMap<ReplicaId, ReplicaMeasurement>,
    began: u64,
) {
    baselines.retain(|id, baseline| running.get(id).is_some_and(|now| now.spec.run == baseline.run));
    for (id, now) in running {
        baselines.entry(id.clone()).or_insert_with(|| {
            // A run is numbered by the time of its start. A previous agent has reported the requests of one that it started.
            let age = Duration::from_millis(unix_time().millis().saturating_sub(now.spec.run));
            let start =
                if now.spec.run >= began && age < SCRAPE_BACKOFF { Instant::now().checked_sub(age) } else { None };
            let cpu_time = start.map(|start| (0, start));
            let totals = start.map(|start| (Totals::default(), start));
            Baseline {
                run: now.spec.run,
                cpu_time,
                scraper: Some(Scraper { totals, skip_until: Instant::now() }),
                problem: None,
                routed: start.map(|_| GatewayReport::default()),
            }
        });
    }
}

impl Baseline {
    /// Adds the requests that the gateway with this report has routed since the last time.
    fn record_gateway_requests(&mut self, file: &Path, sample: &mut NodeSample) {
        let report: GatewayReport = crate::mesh::read_from_proxy(file).unwrap_or_default();
        // A report from before this run was counted with its own.
        let report = if report.worker >= self.run { report } else { GatewayReport::default() };
        if let Some(earlier) = &self.routed {
            for (service, new) in report.since(earlier).filter(|(_, new)| new.requests > 0) {
                let sum = sample.routed.entry(service.clone()).or_default();
                *sum = sum.plus(new);
            }
        }
        self.routed = Some(report);
    }

    /// Returns the replica's average CPU usage since the last sample, in cores.
    fn cores(&mut self, now: &ReplicaMeasurement) -> Option<f32> {
        let (before, at) = self.cpu_time.replace((now.cpu_time, now.at))?;
        Some(now.cpu_time.saturating_sub(before) as f32 / now.at.duration_since(at).as_micros().max(100_000) as f32)
    }
}

impl Scraper {
    /// Returns the change in the replica's application metrics since the last scrape.
    async fn scrape(&mut self, replica: &LaunchSpec, endpoint: &MetricsEndpoint) -> Result<ServiceSample, ScrapeError> {
        let start = Instant::now();
        let mut totals = Totals::default();
        let histograms = endpoint.request_metrics();
        let scraped = scrape(replica, endpoint, |_| {}, |reading| totals.add(reading, &histograms)).await;
        // A replica that is expensive and gives nothing must not keep the agent busy.
        if (scraped.is_err() || totals.is_empty()) && start.elapsed() > Duration::from_millis(20) {
            self.skip_until = start + (start.elapsed() * 20).max(Duration::from_secs(1)).min(SCRAPE_BACKOFF);
        }
        scraped?;
        let since =
            |(before, at): &(Totals, Instant)| totals.since(before, start.duration_since(*at).as_secs_f64().max(0.1));
        let sample = self.totals.as_ref().map(since).unwrap_or_default();
        self.totals = Some((totals, start));
        Ok(sample)
    }
}
