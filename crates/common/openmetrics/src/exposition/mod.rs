//! Metrics as OpenMetrics. They are computed while they are written, so the text of a large fleet is never in memory at once.

mod cluster;
mod kubernetes;
mod node;

use std::fmt;

use icefield_api::ProcessCounters;
use icefield_plan::ReplicaId;
use icefield_spec::{ReplicaIndex, ServiceName};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
pub use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use self::cluster::{expose_cluster, is_down};
pub use self::kubernetes::expose_kubernetes;
pub use self::node::{expose_node, image_of};
use crate::namespace_of;

/// The content type of what [`write()`] writes.
pub const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Writes the metrics that `expose` gives. With `cluster`, all of them have that label.
///
/// # Errors
/// `out` fails.
pub fn write<F>(out: &mut impl fmt::Write, cluster: Option<&str>, expose: F) -> fmt::Result
where
    F: Fn(&mut Exposition<'_>) -> fmt::Result + Send + Sync + 'static,
{
    let labels = cluster.map(|cluster| ("cluster".into(), cluster.to_owned().into()));
    let mut registry = Registry::with_labels(labels.into_iter());
    registry.register_collector(Box::new(Computed(expose)));
    text::encode(out, &registry)
}

struct Computed<F>(F);

impl<F> fmt::Debug for Computed<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Computed")
    }
}

impl<F: Fn(&mut Exposition<'_>) -> fmt::Result + Send + Sync + 'static> Collector for Computed<F> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0(&mut Exposition(encoder))
    }
}

/// An OpenMetrics encoder. Its methods propagate write errors.
#[derive(Debug)]
pub struct Exposition<'a>(DescriptorEncoder<'a>);

/// The series of one metric.
#[derive(Debug)]
pub struct Family<'a> {
    encoder: MetricEncoder<'a>,
    is_counter: bool,
}

impl Exposition<'_> {
    /// Begins a gauge.
    pub fn gauge<'s>(&'s mut self, name: &'s str, help: &str) -> Result<Family<'s>, fmt::Error> {
        Ok(Family { encoder: self.0.encode_descriptor(name, help, None, MetricType::Gauge)?, is_counter: false })
    }

    /// Starts a counter family. Its series get the suffix `_total`.
    pub fn counter<'s>(&'s mut self, name: &'s str, help: &str) -> Result<Family<'s>, fmt::Error> {
        Ok(Family { encoder: self.0.encode_descriptor(name, help, None, MetricType::Counter)?, is_counter: true })
    }

    /// Writes a histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) -> fmt::Result {
        histogram.encode(self.0.encode_descriptor(name, help, None, MetricType::Histogram)?)
    }

    /// Writes the usual metrics of a process.
    pub fn process(&mut self, process: ProcessCounters) -> fmt::Result {
        self.counter("process_cpu_seconds", "The CPU time of this process.")?
            .add(&[], process.cpu_time as f64 / 1e6)?;
        self.gauge("process_resident_memory_bytes", "The memory of this process.")?.add(&[], process.memory as f64)
    }
}

impl Family<'_> {
    /// Writes one series.
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl Into<f64>) -> fmt::Result {
        let is_counter = self.is_counter;
        let write = |encoder: &mut MetricEncoder<'_>| match is_counter {
            true => encoder.encode_counter::<NoLabelSet, f64, f64>(&value.into(), None),
            false => encoder.encode_gauge(&value.into()),
        };
        if labels.is_empty() { write(&mut self.encoder) } else { write(&mut self.encoder.encode_family(&labels)?) }
    }

    /// Writes one series of a replica.
    fn add_pod(
        &mut self,
        (service, index): (&ServiceName, ReplicaIndex),
        more: &[(&str, &str)],
        value: impl Into<f64>,
    ) -> fmt::Result {
        let pod = pod_name(service, index);
        let own = [("namespace", namespace_of(service)), ("pod", &pod), ("container", service.name())];
        self.add(&[&own, more].concat(), value)
    }

    /// Writes one series of a service. `kind` is the label with its name.
    fn add_service(
        &mut self,
        (kind, service): (&str, &ServiceName),
        more: &[(&str, &str)],
        value: impl Into<f64>,
    ) -> fmt::Result {
        self.add(&[&[("namespace", namespace_of(service)), (kind, service.name())], more].concat(), value)
    }
}

/// Returns the value of the label `pod`: `web-0`.
pub fn pod_name(service: &ServiceName, index: ReplicaIndex) -> String {
    format!("{}-{index}", service.name())
}

fn pod(replica: &ReplicaId) -> (&ServiceName, ReplicaIndex) {
    (&replica.service, replica.index)
}

/// Returns the API name of an enum value.
macro_rules! word {
    ($value:expr) => {
        serde_json::json!($value).as_str().unwrap_or_default().to_owned()
    };
}
use word;

/// Reads the resource usage of the current process.
#[cfg(target_os = "linux")]
pub fn own_process() -> ProcessCounters {
    let stat = procfs::process::Process::myself().and_then(|process| process.stat());
    stat.map_or_else(
        |_| ProcessCounters::default(),
        |stat| ProcessCounters {
            cpu_time: (stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second().max(1),
            memory: stat.rss * procfs::page_size(),
        },
    )
}

/// Returns zeros, because this system has no `/proc`.
#[cfg(not(target_os = "linux"))]
pub fn own_process() -> ProcessCounters {
    ProcessCounters::default()
}
