//! Aggregates node samples into rows of the history.

use std::collections::BTreeMap;

use icefield_api::{Line, NodeSample, NodeState, NodeStatus, RoundTrips, ServiceSample, ServiceStatus};
use icefield_openmetrics::exposition::is_down;
use icefield_openmetrics::summary::{add_sample, is_plausible, quantile, within};
use icefield_plan::{Placement, ReplicaId};
use icefield_spec::{
    Flow, Millis, Name, ReplicaIndex, RoutedRequests, Service, ServiceIndex, ServiceName, Spec, Timestamp,
};

use crate::deadline;
use crate::history::{Interval, Points};

/// The entity that a table of time series describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    /// The whole cluster.
    Cluster,
    /// The time series of one node.
    Node(&'a Name),
    /// The time series of one service.
    Service(&'a ServiceName),
    /// A replica. It shares its table with its neighbours, and its columns begin with its index: `3_cpu`.
    Replica(&'a ServiceName, ReplicaIndex),
}

impl Subject<'_> {
    /// Returns the key under which the metrics history stores this entity's time series.
    pub fn key(self) -> String {
        match self {
            Self::Cluster => "cluster".into(),
            Self::Node(node) => format!("node {node}"),
            Self::Service(service) => format!("service {service}"),
            Self::Replica(service, index) => format!("replicas {service} {}", index.get() / 64),
        }
    }
}

/// Returns the name of the column with the successful requests that took longer than `limit`.
pub fn slow_column(limit: Millis) -> String {
    format!("slower_{}ms_total", limit.get())
}

/// The columns with the requests that gateways have routed to a service, and with those that failed.
pub(crate) const ROUTED_REQUESTS: &str = "gateway_requests_total";
pub(crate) const ROUTED_ERRORS: &str = "gateway_errors_total";

/// The ingestion budget, in values per second. The step grows with the fleet to stay within it, which bounds the history's size.
const VALUES_PER_SECOND: usize = 3_000;
/// The maximum number of data points per sampling interval. Beyond it, per-replica and application metrics are dropped.
const MAX_VALUES: usize = 200_000;

/// Returns the sampling interval in seconds: at least `every`, and longer if a step has many `values`.
pub fn step_seconds(every: Millis, values: usize) -> u32 {
    let needed = (every.get().div_ceil(1_000) as usize).max(values / VALUES_PER_SECOND);
    // All of them divide half an hour.
    [1, 2, 5, 10, 15, 20, 30, 60, 120].into_iter().find(|step| *step as usize >= needed).unwrap_or(300)
}

/// The resource usage of a node's replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct NodeLoad {
    /// CPU usage, in cores.
    pub cpu: f32,
    /// Memory usage, in bytes.
    pub memory: f32,
    /// The used fraction of the disk.
    pub disk: Option<f32>,
    /// Round-trip times to a peer node.
    pub path: Option<RoundTrips>,
}

/// The aggregated metrics of one sampling interval, for the history and the dashboard.
#[derive(Debug, Default)]
pub struct Frame {
    /// The new row of each time series table, by [`Subject::key`].
    pub rows: BTreeMap<String, Points>,
    /// The load of each node that has reported.
    pub loads: BTreeMap<Name, NodeLoad>,
    /// The services whose application metrics could not be read.
    pub problems: BTreeMap<ServiceName, Line>,
    /// The requests that gateways have routed to each service.
    pub routed: BTreeMap<ServiceName, RoutedRequests>,
    /// The traffic through the mesh, as each node has reported it for its own callers.
    pub traffic: Vec<Flow>,
}

impl Frame {
    /// Returns the number of data points in this frame.
    pub fn values(&self) -> usize {
        self.rows.values().map(|row| row.columns.len()).sum()
    }
}

/// The cluster at the end of a sampling interval.
#[derive(Debug)]
pub struct ClusterSnapshot<'a> {
    /// The applied spec.
    pub spec: &'a Spec,
    /// The node of each replica.
    pub placement: &'a Placement,
    /// The status of the services; their `replicas` are not read.
    pub services: Vec<&'a ServiceStatus>,
    /// The status of the nodes, sorted by name.
    pub nodes: &'a [NodeStatus],
}

/// Accumulates node samples during the current sampling interval.
#[derive(Debug, Default)]
pub struct Recorder {
    nodes: BTreeMap<Name, NodeLoad>,
    services: BTreeMap<ServiceName, ServiceSamples>,
    traffic: BTreeMap<Name, Vec<Flow>>,
    routed: BTreeMap<ServiceName, RoutedRequests>,
}

#[derive(Debug, Default)]
struct ServiceSamples {
    replicas: BTreeMap<ReplicaIndex, ReplicaSample>,
    own: Option<ServiceSample>,
    /// The latest startup duration of each replica, in seconds.
    starts: BTreeMap<ReplicaIndex, f32>,
}

#[derive(Debug)]
struct ReplicaSample {
    /// CPU usage, in cores.
    cpu: Option<f32>,
    /// Memory usage, in bytes.
    memory: f32,
    /// The jitter of its node's round-trip times, in seconds.
    jitter: Option<f32>,
}

type Row = Vec<(String, f32)>;

fn row<const N: usize>(values: [(&str, Option<f32>); N]) -> Row {
    values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// Adds up values; `None` if there are none.
fn sum(values: impl Iterator<Item = f32>) -> Option<f32> {
    values.map(f64::from).reduce(|one, other| one + other).map(|sum| sum as f32)
}

impl Recorder {
    /// Adds a node's sample. A node may be compromised, so only the replicas in `placed` (sorted) are accepted.
    pub fn add(&mut self, node: &Name, placed: &[&ReplicaId], sample: NodeSample) {
        let NodeSample { replicas, services, starts, disk, path, mut traffic, .. } = sample;
        traffic.retain(|flow| placed.binary_search_by(|replica| replica.service.cmp(&flow.caller)).is_ok());
        if !traffic.is_empty() {
            self.traffic.insert(node.clone(), traffic);
        }
        let is_own = |replica: &ReplicaId| placed.binary_search(&replica).is_ok();
        let is_measured = |value: &f32| (0.0..1e6).contains(value);
        let path = path.filter(|path| is_measured(&path.time) && is_measured(&path.jitter));
        let mut load = NodeLoad { disk: disk.filter(|disk| (0.0..=1.0).contains(disk)), path, ..NodeLoad::default() };
        for (replica, cpu, memory) in replicas.into_iter().filter(|(replica, ..)| is_own(replica)) {
            let cpu = cpu.filter(is_measured);
            load.cpu += cpu.unwrap_or(0.0);
            load.memory += memory as f32;
            let used = ReplicaSample { cpu, memory: memory as f32, jitter: path.map(|path| path.jitter) };
            self.services.entry(replica.service).or_default().replicas.insert(replica.index, used);
        }
        for (replica, took) in starts.into_iter().filter(|(replica, _)| is_own(replica)) {
            self.services
                .entry(replica.service)
                .or_default()
                .starts
                .insert(replica.index, took.duration().as_secs_f32());
        }
        let is_repeated = self.nodes.insert(node.clone(), load).is_some();
        for (service, mut own) in services {
            if placed.binary_search_by(|replica| replica.service.cmp(&service)).is_ok() && is_plausible(&own) {
                // Requests are new in each sample, but gauges would count twice.
                own.values.retain(|_, _| !is_repeated);
                add_sample(self.services.entry(service).or_default().own.get_or_insert_default(), own);
            }
        }
    }

    /// Adds requests that a gateway has routed to `service`.
    pub fn add_routed(&mut self, service: ServiceName, routed: RoutedRequests) {
        let sum = self.routed.entry(service).or_default();
        *sum = sum.plus(RoutedRequests { errors: routed.errors.min(routed.requests), ..routed });
    }

    /// Closes the sampling interval, and returns its aggregated metrics.
    pub fn close(mut self, time: Interval, cluster: &ClusterSnapshot<'_>) -> Frame {
        let ClusterSnapshot { spec, services, nodes, .. } = cluster;
        let mut rows: BTreeMap<String, Row> = BTreeMap::new();
        let mut problems = BTreeMap::new();
        let mut room = MAX_VALUES.saturating_sub(5 * nodes.len() + 9 * services.len());
        let mut fits = |values: usize| room.checked_sub(values).map(|left| room = left).is_some();
        let mut index = None;
        for service in services {
            let Some(declared) = spec.services.get(&service.name) else { continue };
            let tally = self.services.remove(&service.name).unwrap_or_default();
            let mut own = service_row(time, service, &tally);
            if let Some(RoutedRequests { requests, errors }) = self.routed.get(&service.name).copied() {
                own.extend(row([(ROUTED_REQUESTS, Some(requests as f32)), (ROUTED_ERRORS, Some(errors as f32))]));
            }
            if let Some(sample) = tally.own {
                own.extend(request_row(declared, &sample));
                if let Some((limit, sender)) = declared.deadline.zip(declared.deadline_from.clone()) {
                    let index = index.get_or_insert_with(|| ServiceIndex::of(spec.services.keys()));
                    let sender = index.find(&sender.into(), service.name.namespace()).ok();
                    let error =
                        |own| deadline::clock_error(cluster, own, Timestamp::from_millis(u64::from(time.0) * 1_000));
                    let error = sender.and_then(error).zip(error(&service.name)).map(|(there, here)| there + here);
                    let responses = deadline::evaluate(&sample, limit, error).map(|count| count as f32);
                    own.extend(deadline::columns(limit).into_iter().zip(responses));
                }
                if fits(sample.values.len()) {
                    own.extend(sample.values.iter().map(|(name, value)| (format!("own.{name}"), *value as f32)));
                }
                problems.extend(sample.problem.map(|problem| (service.name.clone(), problem)));
            }
            rows.insert(Subject::Service(&service.name).key(), own);
            let is_kept = fits(2 * tally.replicas.len());
            if is_kept {
                for (index, ReplicaSample { cpu, memory, .. }) in tally.replicas {
                    let values = row([(&format!("{index}_cpu"), cpu), (&format!("{index}_memory"), Some(memory))]);
                    rows.entry(Subject::Replica(&service.name, index).key()).or_default().extend(values);
                }
            }
        }
        for (node, NodeLoad { cpu, memory, disk, path }) in &self.nodes {
            let (round_trip, jitter) = path.map(|path| (path.time, path.jitter)).unzip();
            let values = [
                ("cpu", Some(*cpu)),
                ("memory", Some(*memory)),
                ("disk", *disk),
                ("round_trip", round_trip),
                ("jitter", jitter),
            ];
            rows.insert(Subject::Node(node).key(), row(values));
        }
        let totals = [
            ("cpu", sum(self.nodes.values().map(|load| load.cpu))),
            ("memory", sum(self.nodes.values().map(|load| load.memory))),
            ("healthy", sum(services.iter().map(|service| service.healthy as f32))),
            ("desired", sum(services.iter().map(|service| service.desired as f32))),
            ("nodes", Some(nodes.iter().filter(|node| node.state == NodeState::Ready).count() as f32)),
        ];
        rows.insert(Subject::Cluster.key(), row(totals));
        let rows = rows.into_iter().map(|(subject, row)| (subject, Points::one(time, row))).collect();
        Frame {
            rows,
            loads: self.nodes,
            problems,
            routed: self.routed,
            traffic: self.traffic.into_values().flatten().collect(),
        }
    }
}

fn service_row((_, seconds): Interval, service: &ServiceStatus, tally: &ServiceSamples) -> Row {
    let jitters: Vec<f32> = tally.replicas.values().filter_map(|replica| replica.jitter).collect();
    row([
        ("cpu", sum(tally.replicas.values().filter_map(|replica| replica.cpu))),
        ("memory", sum(tally.replicas.values().map(|replica| replica.memory))),
        ("memory_max", tally.replicas.values().map(|replica| replica.memory).reduce(f32::max)),
        ("healthy", Some(service.healthy as f32)),
        ("desired", Some(service.desired as f32)),
        ("down_total", (service.desired > 0).then_some(if is_down(service) { seconds as f32 } else { 0.0 })),
        ("jitter", sum(jitters.iter().copied()).map(|sum| sum / jitters.len() as f32)),
        ("starts_total", sum(tally.starts.values().map(|_| 1.0))),
        ("start_seconds_total", sum(tally.starts.values().copied())),
        ("start_seconds_max", tally.starts.values().copied().reduce(f32::max)),
    ])
}

fn request_row(declared: &Service, sample: &ServiceSample) -> Row {
    if sample.requests == 0.0 && sample.buckets.is_empty() {
        return Row::new();
    }
    let mut values = row([
        ("requests_total", Some(sample.requests as f32)),
        ("errors_total", Some(sample.errors as f32)),
        ("latency_p50", quantile(sample, 0.5).map(|seconds| seconds as f32)),
        ("latency_p99", quantile(sample, 0.99).map(|seconds| seconds as f32)),
    ]);
    for limit in declared.objectives.values().filter_map(|objective| objective.latency).chain(declared.deadline) {
        let slow = sample.requests - sample.errors - within(sample, limit.get() as f64 / 1e3);
        values.push((slow_column(limit), slow.max(0.0) as f32));
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_speaks_only_for_its_own_replicas_and_its_gauges_count_once() {
        let [own, foreign]: [ReplicaId; 2] = ["web/0", "db/0"].map(|replica| replica.parse().unwrap());
        let metrics =
            ServiceSample { requests: 5.0, values: [("queue".to_owned(), 3.0)].into(), ..ServiceSample::default() };
        let sample = NodeSample {
            replicas: vec![(own.clone(), Some(f32::NAN), 7), (foreign.clone(), Some(1.0), 9)],
            services: [&own, &foreign].map(|replica| (replica.service.clone(), metrics.clone())).into(),
            ..NodeSample::default()
        };
        let mut recorder = Recorder::default();
        for _ in 0..2 {
            recorder.add(&"n1".parse().unwrap(), &[&own], sample.clone());
        }
        assert_eq!(recorder.services.keys().collect::<Vec<_>>(), [&own.service]);
        assert_eq!(recorder.services["web"].own, Some(ServiceSample { requests: 10.0, ..metrics }));
        assert_eq!((recorder.nodes["n1"].cpu, recorder.nodes["n1"].memory), (0.0, 7.0));
    }

    #[test]
    fn a_larger_fleet_is_measured_less_often() {
        let every = Millis::new(10_000);
        assert_eq!([0, 30_000, 50_000, 160_000].map(|values| step_seconds(every, values)), [10, 10, 20, 60]);
    }
}
