use std::collections::BTreeMap;

use super::Check;
use crate::{Host, HttpEndpoint, LogSink, Name, ServiceName, ServicePattern, ServiceRef, SinkTarget};

/// The longest URL, the longest value of a label, and the maximum number of labels. Loki accepts no more by default.
const MAX_URL: usize = 2_000;
const MAX_LABEL: usize = 1_000;
const MAX_LABELS: usize = 10;

impl<'a> Check<'a> {
    /// Checks the selected log sinks.
    pub(super) fn log_sinks(&mut self, is_checked: &dyn Fn(&ServiceName) -> bool) {
        let sinks = &self.spec.log_sinks;
        let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
        for name in sinks.keys() {
            by_namespace.entry(name.namespace()).or_default().push(name);
        }
        for (name, sink) in sinks.iter().filter(|(name, _)| is_checked(name)) {
            self.log_sink(name, sink);
            let own = &by_namespace[&name.namespace()];
            if own.get(LogSink::MAX_PER_NAMESPACE) == Some(&name) {
                let message = format!("{} log sinks; the limit is {}", own.len(), LogSink::MAX_PER_NAMESPACE);
                self.report(format!("log_sinks.{name}.name"), message).help =
                    Some("share one sink between several services".into());
            }
        }
    }

    fn log_sink(&mut self, name: &'a ServiceName, sink: &LogSink) {
        let path = format!("log_sinks.{name}");
        self.namespace = name.namespace();
        self.full_name(&path, name, sink.namespace.as_ref().map(Name::as_str));
        self.known_namespace(&format!("{path}.namespace"), sink.namespace.as_ref());
        for pattern in &sink.services {
            self.pattern(&format!("{path}.services"), pattern, sink);
        }
        let at = format!("{path}.to");
        match &sink.to {
            SinkTarget::Loki { endpoint, labels } => {
                self.endpoint(&at, endpoint);
                labels.iter().for_each(|(label, value)| self.sink_label(&at, label, value));
                if labels.len() > MAX_LABELS {
                    self.report(&at, format!("{} labels; the limit is {MAX_LABELS}", labels.len()));
                }
            }
            SinkTarget::Otlp { endpoint } => self.endpoint(&at, endpoint),
            SinkTarget::Syslog { address, .. } => {
                if !is_address(address, true) {
                    self.report(&at, format!("{address:?} is not a host and a port, like \"10.0.0.9:514\""));
                }
            }
            SinkTarget::Command { command } => self.sink_command(&at, command, sink),
        }
    }

    /// Reports a namespace that is not declared.
    fn known_namespace(&mut self, at: &str, namespace: Option<&Name>) {
        let namespaces = &self.spec.namespaces;
        if let Some(namespace) = namespace.filter(|name| !namespaces.contains_key(*name)) {
            let help = self.suggestion(namespace.as_str(), namespaces.keys().map(Name::as_str));
            self.report(at, format!("namespace {:?} not found", namespace.as_str())).help = help;
        }
    }

    fn pattern(&mut self, at: &str, pattern: &ServicePattern, sink: &LogSink) {
        let found = match pattern {
            ServicePattern::Namespace(namespace) => {
                self.known_namespace(at, Some(namespace));
                Some(namespace.as_str())
            }
            ServicePattern::One(written) => {
                let written = ServiceRef::from(written.clone());
                let service = self.services.find(&written, self.namespace);
                match service.or_else(|error| self.jobs.find(&written, self.namespace).map_err(|_| error)) {
                    Ok(name) => name.namespace(),
                    Err(error) => {
                        let (message, help) = self.not_found("service", &written, &error);
                        self.report(at, message).help = help;
                        return;
                    }
                }
            }
        };
        if let Some(own) = &sink.namespace
            && found != Some(own.as_str())
        {
            let message = format!("{pattern} is outside the log sink's namespace {own}");
            self.report(at, message).help = Some("remove one of the two".into());
        }
    }

    pub(super) fn endpoint(&mut self, at: &str, endpoint: &HttpEndpoint) {
        let HttpEndpoint { url, headers, secret_headers } = endpoint;
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let host = rest.map(|rest| rest.split_once('/').map_or(rest, |(host, _)| host));
        let is_plain =
            url.len() <= MAX_URL && url.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        if host.is_some_and(|host| host.contains('@')) {
            // The message does not repeat the URL, because that may contain a password.
            self.report(at, "the URL contains credentials, which every viewer could read").help =
                Some("send it as a secret: headers = {\"Authorization\": secret(\"…\")}".into());
        } else if !is_plain || !host.is_some_and(|host| is_address(host, false)) {
            self.report(at, format!("{url:?} is not a URL like \"https://logs.example:3100\""));
        }
        self.headers(at, "the log sink", headers);
        for name in secret_headers.keys() {
            self.header_name(at, "the log sink", name);
            if headers.contains_key(name) {
                self.report(at, format!("duplicate header {name}"));
            }
        }
    }

    fn sink_label(&mut self, at: &str, label: &str, value: &str) {
        let is_name = !label.starts_with(|first: char| first.is_ascii_digit())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if label.is_empty() || label.len() > MAX_LABEL || !is_name {
            self.report(at, format!("invalid Loki label name {label:?}: use letters, digits and '_'"));
        } else if LogSink::RESERVED_LABELS.contains(&label) {
            self.report(at, format!("Icefield sets the label {label} itself"));
        }
        if value.is_empty() || value.len() > MAX_LABEL {
            self.report(at, format!("the label {label} must have from 1 to {MAX_LABEL} bytes"));
        }
    }

    fn sink_command(&mut self, at: &str, command: &[String], sink: &LogSink) {
        if command.first().is_none_or(String::is_empty) {
            self.report(at, "the command is empty");
        }
        if sink.namespace.is_some() {
            let message =
                "a namespaced log sink cannot be a command: it would run on the nodes, outside the namespace's limits";
            self.report(at, message).help = Some("send the output to a server, or remove namespace".into());
        }
    }
}

/// True if the text is a host and a port, or without `needs_port` perhaps a host alone.
pub(super) fn is_address(text: &str, needs_port: bool) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0) && !port.starts_with('+');
    match text.rsplit_once(':') {
        // The last colon of an address like "[::1]" is within it.
        Some((host, port)) if !port.ends_with(']') => {
            is_port(port) && Host::new(host).is_ok() && (host.starts_with('[') || !host.contains(':'))
        }
        _ => !needs_port && Host::new(text).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::Spec;

    /// Returns the problems of a log sink `central` with these fields.
    fn problems(sink: Value) -> Vec<String> {
        let unit = json!({"run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "64MiB"});
        let spec: Spec = serde_json::from_value(json!({
            "schema": 1, "cluster": "c", "namespaces": {"bank": {}},
            "nodes": {"a": {"machine": {"system": "x86_64-linux", "cpu": "4", "memory": "1GiB"}}},
            "services": {"web": {"unit": unit}, "bank/web": {"namespace": "bank", "unit": unit}},
            "log_sinks": {"central": sink},
        }))
        .unwrap();
        spec.validate().iter().map(|problem| problem.message.clone()).collect()
    }

    #[test]
    fn a_sink_needs_an_address_that_exists_in_principle() {
        let loki = |url: &str| problems(json!({"to": {"kind": "loki", "endpoint": {"url": url}}}));
        for url in
            ["http://10.0.0.9:3100", "https://logs.example/loki/api/v1/push", "http://[::1]:3100/x", "http://[::1]"]
        {
            assert_eq!(loki(url), [""; 0], "{url}");
        }
        for url in
            ["", "10.0.0.9:3100", "ftp://a", "http://", "http://a b", "http://a:0", "http://a?b", "http://::1:80"]
        {
            assert_eq!(loki(url), [format!("{url:?} is not a URL like \"https://logs.example:3100\"")]);
        }
        assert_eq!(loki("https://me:hunter2@a"), ["the URL contains credentials, which every viewer could read"]);
        let syslog =
            |address: &str| problems(json!({"to": {"kind": "syslog", "address": address, "protocol": "tcp"}})).len();
        assert_eq!(["10.0.0.9:514", "[::1]:514", "logs.example:6514"].map(syslog), [0; 3]);
        assert_eq!(["10.0.0.9", "[::1]", "::1:514", "a:x", ":514"].map(syslog), [1; 5]);
    }

    #[test]
    fn what_it_names_must_exist() {
        let of = |fields: Value| {
            let mut sink = json!({"to": {"kind": "command", "command": ["cat"]}});
            sink.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            problems(sink)
        };
        assert_eq!(of(json!({"services": ["web", "bank/web", "bank/*"]})), [""; 0]);
        assert_eq!(
            of(json!({"services": ["wep", "shop/*"]})),
            ["service \"wep\" not found", "namespace \"shop\" not found"]
        );
        let labels =
            json!({"kind": "loki", "endpoint": {"url": "http://a"}, "labels": {"node": "x", "a-b": "x", "c": ""}});
        assert_eq!(
            of(json!({"to": labels})),
            [
                "invalid Loki label name \"a-b\": use letters, digits and '_'",
                "the label c must have from 1 to 1000 bytes",
                "Icefield sets the label node itself",
            ]
        );
    }
}
