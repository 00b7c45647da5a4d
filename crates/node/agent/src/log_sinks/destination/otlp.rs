//! Logs in the JSON encoding of OTLP: <https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>.

use icefield_spec::Name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Rejections;
use crate::log_sinks::line::LogLine;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Export<'a> {
    resource_logs: Vec<ResourceLogs<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceLogs<'a> {
    resource: Resource<'a>,
    scope_logs: [ScopeLogs<'a>; 1],
}

#[derive(Serialize)]
struct Resource<'a> {
    attributes: Vec<Attribute<'a>>,
}

#[derive(Serialize)]
struct Attribute<'a> {
    key: &'static str,
    value: Text<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Text<'a> {
    string_value: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ScopeLogs<'a> {
    log_records: Vec<LogRecord<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LogRecord<'a> {
    time_unix_nano: String,
    body: Text<'a>,
}

/// Writes lines as the body of a request. The attributes are those of the semantic conventions.
pub(super) fn encode(lines: &[LogLine], node: &Name) -> Vec<u8> {
    let groups: Vec<(String, &[LogLine])> =
        lines.chunk_by(|a, b| a.replica == b.replica).map(|lines| (lines[0].replica.to_string(), lines)).collect();
    let resource_logs = groups.iter().map(|(replica, lines)| {
        let service = &lines[0].replica.service;
        let namespace = service.namespace().map(|namespace| ("service.namespace", namespace));
        let named = [("service.name", service.name()), ("service.instance.id", replica), ("host.name", node.as_str())];
        let all = named.into_iter().chain(namespace);
        let records = lines
            .iter()
            .map(|line| LogRecord { time_unix_nano: line.nanos.to_string(), body: Text { string_value: &line.text } });
        ResourceLogs {
            resource: Resource {
                attributes: all.map(|(key, value)| Attribute { key, value: Text { string_value: value } }).collect(),
            },
            scope_logs: [ScopeLogs { log_records: records.collect() }],
        }
    });
    serde_json::to_vec(&Export { resource_logs: resource_logs.collect() }).unwrap_or_default()
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExportResponse {
    partial_success: Option<PartialSuccess>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PartialSuccess {
    /// A number, or a text with one: JSON has no 64-bit integers.
    rejected_log_records: Value,
    error_message: String,
}

/// Reads from the response to an accepted request which lines were refused all the same.
pub(super) fn refusals(answer: &[u8]) -> Rejections {
    let answer = serde_json::from_slice::<ExportResponse>(answer).ok();
    let Some(partial) = answer.and_then(|answer| answer.partial_success) else { return Rejections::default() };
    let number = &partial.rejected_log_records;
    let lines = number.as_u64().or_else(|| number.as_str()?.parse().ok()).unwrap_or(0);
    Rejections { lines, reason: (lines > 0).then_some(partial.error_message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_lines_that_were_refused() {
        let refused = |lines| Rejections { lines, reason: (lines > 0).then(|| "too old".into()) };
        let answer = |number: &str| {
            format!(r#"{{"partialSuccess":{{"rejectedLogRecords":{number},"errorMessage":"too old"}}}}"#)
        };
        assert_eq!(refusals(answer("3").as_bytes()), refused(3));
        assert_eq!(refusals(answer("\"4\"").as_bytes()), refused(4));
        for nothing in ["", "{}", "[]", "<html>", r#"{"partialSuccess":{}}"#, &answer("0"), &answer("-1")] {
            assert_eq!(refusals(nothing.as_bytes()), refused(0), "{nothing}");
        }
    }
}
