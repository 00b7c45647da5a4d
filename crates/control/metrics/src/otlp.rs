//! Metrics and spans in the JSON encoding of OTLP: <https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>.

use std::collections::BTreeMap;

use icefield_api::TraceParent;
use icefield_openmetrics::text::{MetricKind, Reading};
use icefield_spec::Timestamp;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
    ScopeMetrics, Sum, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use serde::Serialize;
use serde_json::{Value, json};

fn attributes<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<KeyValue> {
    let attribute = |(key, value): (&str, &str)| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) }),
        ..KeyValue::default()
    };
    pairs.into_iter().map(attribute).collect()
}

fn nanos(time: Timestamp) -> u64 {
    time.millis().saturating_mul(1_000_000)
}

fn to_json(request: &impl Serialize) -> Vec<u8> {
    let mut body = json!(request);
    remove_nulls(&mut body);
    body.to_string().into_bytes()
}

/// Omits unset fields, as protobuf's own JSON encoders do. The generated types write `null`, even in place of a number.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// A batch of samples from one resource, pending export.
#[derive(Debug)]
pub struct MetricBatch {
    resource: Resource,
    time: u64,
    /// Data points, keyed by metric name and whether it is a counter.
    numbers: BTreeMap<(String, bool), Vec<NumberDataPoint>>,
    /// The points of each histogram, by their labels.
    histograms: BTreeMap<String, BTreeMap<Vec<(String, String)>, HistogramPoint>>,
    readings: usize,
}

#[derive(Debug, Default)]
struct HistogramPoint {
    /// The finite bounds with their cumulative counts.
    buckets: Vec<(f64, f64)>,
    sum: f64,
    count: f64,
}

impl MetricBatch {
    /// Creates an empty batch. `resource` describes the source by the semantic conventions.
    pub fn new(resource: &[(&str, &str)], at: Timestamp) -> Self {
        let resource = Resource { attributes: attributes(resource.iter().copied()), ..Resource::default() };
        Self { resource, time: nanos(at), numbers: BTreeMap::new(), histograms: BTreeMap::new(), readings: 0 }
    }

    /// Returns true if the batch should be flushed before `next` is added. A histogram is never split across batches.
    pub fn is_full_before(&self, next: &Reading<'_>) -> bool {
        self.readings >= 4_000 && !self.histograms.contains_key(next.family)
    }

    /// Adds a reading.
    pub fn add(&mut self, reading: &Reading<'_>) {
        let Reading { name, kind, value, .. } = *reading;
        if !value.is_finite() || reading.suffix() == "_created" {
            return;
        }
        self.readings += 1;
        let labels = reading.labels.iter().map(|(name, value)| (*name, &**value));
        if kind != MetricKind::Histogram {
            let is_counter = kind == MetricKind::Counter || kind == MetricKind::Summary && !reading.suffix().is_empty();
            let point = NumberDataPoint {
                attributes: attributes(labels),
                time_unix_nano: self.time,
                value: Some(number_data_point::Value::AsDouble(value)),
                ..NumberDataPoint::default()
            };
            return self.numbers.entry((name.to_owned(), is_counter)).or_default().push(point);
        }
        let labels = labels.filter(|(name, _)| *name != "le").map(|(name, value)| (name.to_owned(), value.to_owned()));
        let point = self.histograms.entry(reading.family.to_owned()).or_default().entry(labels.collect()).or_default();
        match (reading.suffix(), reading.label("le").and_then(|bound| bound.parse::<f64>().ok())) {
            ("_bucket", Some(bound)) if bound.is_finite() => point.buckets.push((bound, value)),
            ("_sum", _) => point.sum = value,
            ("_count", _) => point.count = value,
            _ => {}
        }
    }

    /// Drains the batch into the body of an OTLP `/v1/metrics` request; `None` if the batch is empty.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        if std::mem::take(&mut self.readings) == 0 {
            return None;
        }
        let aggregation_temporality = AggregationTemporality::Cumulative.into();
        let mut metrics = Vec::new();
        for ((name, is_counter), data_points) in std::mem::take(&mut self.numbers) {
            let data = if is_counter {
                Data::Sum(Sum { data_points, aggregation_temporality, is_monotonic: true })
            } else {
                Data::Gauge(Gauge { data_points })
            };
            metrics.push(Metric { name, data: Some(data), ..Metric::default() });
        }
        for (name, points) in std::mem::take(&mut self.histograms) {
            let data_points = points.into_iter().map(|(labels, point)| point.encode(&labels, self.time)).collect();
            let data = Data::Histogram(Histogram { data_points, aggregation_temporality });
            metrics.push(Metric { name, data: Some(data), ..Metric::default() });
        }
        let resource_metrics = vec![ResourceMetrics {
            resource: Some(self.resource.clone()),
            scope_metrics: vec![ScopeMetrics { metrics, ..ScopeMetrics::default() }],
            ..ResourceMetrics::default()
        }];
        Some(to_json(&ExportMetricsServiceRequest { resource_metrics }))
    }
}

impl HistogramPoint {
    fn encode(mut self, labels: &[(String, String)], time: u64) -> HistogramDataPoint {
        self.buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
        // OTLP bucket counts are not cumulative.
        let mut below = 0;
        let cumulative = self.buckets.iter().map(|(_, count)| *count as u64).chain([self.count as u64]);
        let bucket_counts = cumulative
            .map(|count| {
                let own = count.saturating_sub(below);
                below += own;
                own
            })
            .collect();
        HistogramDataPoint {
            attributes: attributes(labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))),
            time_unix_nano: time,
            count: below,
            sum: Some(self.sum),
            bucket_counts,
            explicit_bounds: self.buckets.iter().map(|(bound, _)| *bound).collect(),
            ..HistogramDataPoint::default()
        }
    }
}

/// A completed trace span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedSpan {
    /// The trace ID and span ID.
    pub id: TraceParent,
    /// The parent span ID.
    pub parent: Option<u64>,
    /// The span name.
    pub name: String,
    /// The start and end timestamps.
    pub time: (Timestamp, Timestamp),
    /// The span attributes.
    pub attributes: Vec<(&'static str, String)>,
    /// The error message, if the span failed.
    pub error: Option<String>,
}

/// Returns the body of a request to `/v1/traces`.
pub fn encode_spans(resource: &[(&str, &str)], spans: &[FinishedSpan]) -> Vec<u8> {
    let encode = |span: &FinishedSpan| Span {
        trace_id: span.id.trace.to_be_bytes().into(),
        span_id: span.id.span.to_be_bytes().into(),
        parent_span_id: span.parent.map_or_else(Vec::new, |parent| parent.to_be_bytes().into()),
        name: span.name.clone(),
        kind: SpanKind::Internal.into(),
        start_time_unix_nano: nanos(span.time.0),
        end_time_unix_nano: nanos(span.time.1),
        attributes: attributes(span.attributes.iter().map(|(key, value)| (*key, value.as_str()))),
        status: span.error.clone().map(|message| Status { message, code: StatusCode::Error.into() }),
        ..Span::default()
    };
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes: attributes(resource.iter().copied()), ..Resource::default() }),
        scope_spans: vec![ScopeSpans { spans: spans.iter().map(encode).collect(), ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }];
    to_json(&ExportTraceServiceRequest { resource_spans })
}

#[cfg(test)]
mod tests {
    use super::*;
    use icefield_openmetrics::text::TextReader;

    #[test]
    fn a_histogram_counts_each_bucket_by_itself() {
        let text = "# TYPE t histogram\nt_bucket{a=\"x\",le=\"1\"} 2\nt_bucket{a=\"x\",le=\"2\"} 5\nt_bucket{a=\"x\",le=\"+Inf\"} 6\n\
                    t_sum{a=\"x\"} 9.5\nt_count{a=\"x\"} 6\n";
        let mut batch = MetricBatch::new(&[], Timestamp::from_millis(1));
        TextReader::new(9).feed(text.as_bytes(), &mut |reading| batch.add(reading)).unwrap();
        let body: Value = serde_json::from_slice(&batch.take().unwrap()).unwrap();
        let point = &body["resourceMetrics"][0]["scopeMetrics"][0]["metrics"][0]["histogram"]["dataPoints"][0];
        assert_eq!(
            (&point["bucketCounts"], &point["explicitBounds"], &point["count"]),
            (&json!(["2", "3", "1"]), &json!([1.0, 2.0]), &json!("6"))
        );
        assert_eq!(point.get("min"), None, "unset fields are omitted");
        assert_eq!(batch.take(), None);
    }
}
