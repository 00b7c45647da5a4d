//! Logs in the JSON encoding of OTLP: <https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>.

use icefield_spec::Name;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::resource::v1::Resource;
use serde::Deserialize;
use serde_json::Value;

use super::Rejections;
use crate::log_sinks::line::LogLine;

fn string_value(text: &str) -> AnyValue {
    AnyValue { value: Some(any_value::Value::StringValue(text.to_owned())) }
}

/// Encodes lines as an export request. Attributes follow the OpenTelemetry semantic conventions.
pub(super) fn encode(lines: &[LogLine], node: &Name) -> Vec<u8> {
    let groups: Vec<(String, &[LogLine])> =
        lines.chunk_by(|a, b| a.replica == b.replica).map(|lines| (lines[0].replica.to_string(), lines)).collect();
    let resource_logs = groups.iter().map(|(replica, lines)| {
        let service = &lines[0].replica.service;
        let namespace = service.namespace().map(|namespace| ("service.namespace", namespace));
        let named = [("service.name", service.name()), ("service.instance.id", replica), ("host.name", node.as_str())];
        let attributes = named.into_iter().chain(namespace).map(|(key, value)| KeyValue {
            key: key.to_owned(),
            value: Some(string_value(value)),
            ..KeyValue::default()
        });
        let records = lines.iter().map(|line| LogRecord {
            time_unix_nano: line.nanos,
            body: Some(string_value(&line.text)),
            ..LogRecord::default()
        });
        ResourceLogs {
            resource: Some(Resource { attributes: attributes.collect(), ..Resource::default() }),
            scope_logs: vec![ScopeLogs {
                // `None` would be written as `null`.
                scope: Some(InstrumentationScope::default()),
                log_records: records.collect(),
                ..ScopeLogs::default()
            }],
            ..ResourceLogs::default()
        }
    });
    // Serializing strings and numbers cannot fail.
    serde_json::to_vec(&ExportLogsServiceRequest { resource_logs: resource_logs.collect() }).unwrap_or_default()
}

/// The response. The generated type rejects a count that is a string, which is how protobuf's JSON mapping writes it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExportResponse {
    partial_success: Option<PartialSuccess>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PartialSuccess {
    /// A number or a numeric string: JSON has no 64-bit integers.
    rejected_log_records: Value,
    error_message: String,
}

/// Parses the rejected line count from a partial-success response.
pub(super) fn parse_rejections(response_body: &[u8]) -> Rejections {
    let response_body = serde_json::from_slice::<ExportResponse>(response_body).ok();
    let Some(partial) = response_body.and_then(|response_body| response_body.partial_success) else {
        return Rejections::default();
    };
    let number = &partial.rejected_log_records;
    let lines = number.as_u64().or_else(|| number.as_str()?.parse().ok()).unwrap_or(0);
    Rejections { lines, reason: (lines > 0).then_some(partial.error_message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_lines_that_were_refused() {
        let rejected = |lines| Rejections { lines, reason: (lines > 0).then(|| "too old".into()) };
        let response_body = |number: &str| {
            format!(r#"{{"partialSuccess":{{"rejectedLogRecords":{number},"errorMessage":"too old"}}}}"#)
        };
        assert_eq!(parse_rejections(response_body("3").as_bytes()), rejected(3));
        assert_eq!(parse_rejections(response_body("\"4\"").as_bytes()), rejected(4));
        for nothing in ["", "{}", "[]", "<html>", r#"{"partialSuccess":{}}"#, &response_body("0"), &response_body("-1")]
        {
            assert_eq!(parse_rejections(nothing.as_bytes()), rejected(0), "{nothing}");
        }
    }
}
