use std::collections::BTreeMap;

use icefield_spec::{Health, HttpEndpoint, InvalidName, LogSink, Probe, ServicePattern, SinkTarget, SyslogProtocol};

use super::secret::secret_entries;
use super::{Function, Outcome, steering};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional};

pub(super) const HEADERS: ParameterDoc = optional(
    "headers",
    "{\"Authorization\": secret(\"logs\")}",
    "{}",
    "Request headers; values are strings or secret().",
);

pub(crate) static LOG_SINK: Function = Function {
    doc: FunctionDoc {
        name: "log_sink",
        summary: "Ships the logs of services and jobs to an external destination.",
        parameters: &[
            positional("name", "\"central\"", "The log sink name: a-z, 0-9 and '-'."),
            positional(
                "to",
                "loki(\"http://10.0.0.9:3100\")",
                "The destination: loki(), otlp(), syslog(), or a command() that runs on the nodes.",
            ),
            optional(
                "services",
                "[\"team-a/*\"]",
                "[]",
                "The services and jobs whose logs to ship; \"team-a/*\" selects a namespace. Defaults to all.",
            ),
            optional(
                "namespace",
                "\"team-a\"",
                "None",
                "The sink's namespace. Restricts it to the logs of that namespace.",
            ),
        ],
        example: "log_sink(\"central\", loki(\"http://10.0.0.9:3100\", labels = {\"cluster\": \"shop\"}))",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let to = call.field("to", target);
        let services = call.field_or("services", Vec::new(), |arg| arg.items(pattern));
        let namespace = steering::namespace(call);
        // A placeholder, which is never used: the error in "to" has been reported.
        let to = to.unwrap_or(SinkTarget::Command { command: vec!["true".into()] });
        let sink = LogSink { namespace, services, to, secrets: BTreeMap::new() };
        call.session.declarations.borrow_mut().insert(call, name, Declared::LogSink(sink));
        Outcome::Nothing
    },
};

pub(crate) static LOKI: Function = Function {
    doc: FunctionDoc {
        name: "loki",
        summary: "Grafana Loki, for log_sink().",
        parameters: &[
            positional("url", "\"http://10.0.0.9:3100\"", "The Loki URL, with or without /loki/api/v1/push."),
            HEADERS,
            optional(
                "labels",
                "{\"cluster\": \"shop\"}",
                "{}",
                "Labels of all lines, besides service, namespace, replica and node.",
            ),
        ],
        example: "loki(\"http://10.0.0.9:3100\", headers = {\"X-Scope-OrgID\": \"shop\"})",
    },
    call: |call| {
        let endpoint = endpoint(call);
        let labels = call.field_or("labels", Vec::new(), |arg| arg.entries(|_, value| value.text()));
        let labels = labels.into_iter().collect();
        sink(call, endpoint.map(|endpoint| SinkTarget::Loki { endpoint, labels }))
    },
};

pub(crate) static OTLP: Function = Function {
    doc: FunctionDoc {
        name: "otlp",
        summary: "An OTLP/HTTP endpoint, for log_sink() and telemetry().",
        parameters: &[
            positional("url", "\"https://otel.example:4318\"", "The collector URL. For logs, it may end in /v1/logs."),
            HEADERS,
        ],
        example: "otlp(\"https://otel.example:4318\", headers = {\"Authorization\": secret(\"otel\")})",
    },
    call: |call| {
        let endpoint = endpoint(call);
        sink(call, endpoint.map(|endpoint| SinkTarget::Otlp { endpoint }))
    },
};

pub(crate) static SYSLOG: Function = Function {
    doc: FunctionDoc {
        name: "syslog",
        summary: "A syslog server that reads RFC 5424, for log_sink().",
        parameters: &[
            positional("address", "\"10.0.0.9:514\"", "The host and port of the syslog server."),
            optional("protocol", "\"tls\"", "\"tcp\"", "\"tcp\", \"tls\", or \"udp\", which can drop lines silently."),
        ],
        example: "syslog(\"logs.example:6514\", protocol = \"tls\")",
    },
    call: |call| {
        let address = call.field("address", |arg| arg.text());
        let protocol = call.field_or("protocol", SyslogProtocol::Tcp, |arg| arg.choice(&SyslogProtocol::ALL));
        sink(call, address.map(|address| SinkTarget::Syslog { address, protocol }))
    },
};

pub(super) fn endpoint(call: &mut Call<'_, '_>) -> Option<HttpEndpoint> {
    let url = call.field("url", |arg| arg.text());
    let (headers, secret_headers) = call.field_or("headers", Default::default(), secret_entries);
    url.map(|url| HttpEndpoint { url, headers, secret_headers })
}

fn sink<'v>(call: &Call<'_, 'v>, target: Option<SinkTarget>) -> Outcome<'v> {
    Outcome::component(call.if_valid(target).map(Component::LogSink))
}

/// Reads the argument `to`.
fn target(arg: &Arg<'_, '_>) -> Option<SinkTarget> {
    let expected = "a destination: loki(), otlp(), syslog() or command([\"program\"])";
    arg.component(expected, |component| match component {
        Component::LogSink(target) => Some(target),
        Component::Health(health) => plain_command(health).map(|command| SinkTarget::Command { command }),
        _ => None,
    })
}

/// Returns the argv of a `command()`. It must have no probe timing settings, which only apply to health checks.
pub(super) fn plain_command(health: Health) -> Option<Vec<String>> {
    let is_plain = health == Health::new(health.probe.clone());
    match health.probe {
        Probe::Exec { command } if is_plain => Some(command),
        _ => None,
    }
}

/// Reads an item of the argument `services`.
fn pattern(arg: &Arg<'_, '_>) -> Option<ServicePattern> {
    arg.text()?.parse().map_err(|error: InvalidName| arg.reject::<()>(error.to_string(), None)).ok()
}
