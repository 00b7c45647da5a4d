//! Metrics and spans in the JSON encoding of OTLP: <https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>.

use std::collections::BTreeMap;

use icefield_api::TraceParent;
use icefield_openmetrics::text::{MetricKind, Reading};
use icefield_spec::Timestamp;
use serde_json::{Value, json};

/// The `AggregationTemporality` of values that count from a start.
const CUMULATIVE: u8 = 2;

fn attributes<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Value {
    pairs.into_iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

fn nanos(time: Timestamp) -> String {
    (u128::from(time.millis()) * 1_000_000).to_string()
}

/// The readings of one source that wait to be sent.
#[derive(Debug)]
pub struct MetricBatch {
    resource: Value,
    time: String,
    /// The points of each metric, by its name and by true for a counter.
    numbers: BTreeMap<(String, bool), Vec<Value>>,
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
        let resource = json!({"attributes": attributes(resource.iter().copied())});
        Self { resource, time: nanos(at), numbers: BTreeMap::new(), histograms: BTreeMap::new(), readings: 0 }
    }

    /// Returns true if it should be sent before `next` is added. A histogram is never divided.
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
            let point = json!({"attributes": attributes(labels), "timeUnixNano": self.time, "asDouble": value});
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

    /// Empties it, and returns the body of a request to `/v1/metrics`; `None` if it was empty.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        let mut metrics = Vec::new();
        for ((name, is_counter), points) in std::mem::take(&mut self.numbers) {
            metrics.push(match is_counter {
                true => json!({"name": name, "sum": {"dataPoints": points, "aggregationTemporality": CUMULATIVE, "isMonotonic": true}}),
                false => json!({"name": name, "gauge": {"dataPoints": points}}),
            });
        }
        for (name, points) in std::mem::take(&mut self.histograms) {
            let points: Vec<Value> =
                points.into_iter().map(|(labels, point)| point.encode(&labels, &self.time)).collect();
            metrics
                .push(json!({"name": name, "histogram": {"dataPoints": points, "aggregationTemporality": CUMULATIVE}}));
        }
        let body = || json!({"resourceMetrics": [{"resource": self.resource, "scopeMetrics": [{"metrics": metrics}]}]});
        (std::mem::take(&mut self.readings) > 0).then(|| body().to_string().into_bytes())
    }
}

impl HistogramPoint {
    fn encode(mut self, labels: &[(String, String)], time: &str) -> Value {
        self.buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
        // OTLP counts each bucket by itself.
        let mut below = 0;
        let cumulative = self.buckets.iter().map(|(_, count)| *count as u64).chain([self.count as u64]);
        let counts: Vec<String> = cumulative
            .map(|count| {
                let own = count.saturating_sub(below);
                below += own;
                own.to_string()
            })
            .collect();
        json!({
            "attributes": attributes(labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))),
            "timeUnixNano": time,
            "count": below.to_string(),
            "sum": self.sum,
            "bucketCounts": counts,
            "explicitBounds": self.buckets.iter().map(|(bound, _)| *bound).collect::<Vec<_>>(),
        })
    }
}

/// A finished part of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedSpan {
    /// Its trace and its own id.
    pub id: TraceParent,
    /// The id of the span that it is a part of.
    pub parent: Option<u64>,
    /// Its name.
    pub name: String,
    /// Its start and its end.
    pub time: (Timestamp, Timestamp),
    /// Its attributes.
    pub attributes: Vec<(&'static str, String)>,
    /// The reason why it has failed.
    pub error: Option<String>,
}

/// Returns the body of a request to `/v1/traces`.
pub fn encode_spans(resource: &[(&str, &str)], spans: &[FinishedSpan]) -> Vec<u8> {
    /// The `SpanKind` of work within a program, and the `StatusCode` of a failure.
    const INTERNAL: u8 = 1;
    const ERROR: u8 = 2;
    let encode = |span: &FinishedSpan| {
        json!({
            "traceId": format!("{:032x}", span.id.trace),
            "spanId": format!("{:016x}", span.id.span),
            "parentSpanId": span.parent.map_or_else(String::new, |parent| format!("{parent:016x}")),
            "name": span.name,
            "kind": INTERNAL,
            "startTimeUnixNano": nanos(span.time.0),
            "endTimeUnixNano": nanos(span.time.1),
            "attributes": attributes(span.attributes.iter().map(|(key, value)| (*key, value.as_str()))),
            "status": span.error.as_ref().map_or_else(|| json!({}), |message| json!({"code": ERROR, "message": message})),
        })
    };
    let resource: Value = attributes(resource.iter().copied());
    let spans: Vec<Value> = spans.iter().map(encode).collect();
    json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [{"spans": spans}]}]})
        .to_string()
        .into_bytes()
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
        assert_eq!(batch.take(), None);
    }
}
