//! The body of Loki's push API: <https://grafana.com/docs/loki/latest/reference/loki-http-api/#ingest-logs>.

use std::collections::BTreeMap;

use icefield_spec::Name;
use serde::Serialize;

use crate::log_sinks::line::LogLine;

#[derive(Serialize)]
struct Push<'a> {
    streams: Vec<Stream<'a>>,
}

#[derive(Serialize)]
struct Stream<'a> {
    stream: BTreeMap<&'a str, String>,
    values: Vec<(String, &'a str)>,
}

/// Encodes lines as a push request, with one stream per replica.
pub(super) fn encode(lines: &[LogLine], node: &Name, labels: &BTreeMap<String, String>) -> Vec<u8> {
    let stream = |lines: &'_ [LogLine]| {
        let first = &lines[0];
        let mut all: BTreeMap<&str, String> =
            labels.iter().map(|(label, value)| (label.as_str(), value.clone())).collect();
        all.insert("service", first.replica.service.to_string());
        all.insert("replica", first.replica.to_string());
        all.insert("node", node.to_string());
        all.extend(first.namespace().map(|namespace| ("namespace", namespace.to_owned())));
        all
    };
    let streams = lines.chunk_by(|a, b| a.replica == b.replica).map(|lines| Stream {
        stream: stream(lines),
        values: lines.iter().map(|line| (line.nanos.to_string(), line.text.as_str())).collect(),
    });
    // Serializing strings cannot fail.
    serde_json::to_vec(&Push { streams: streams.collect() }).unwrap_or_default()
}
