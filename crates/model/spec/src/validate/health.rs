use std::collections::BTreeMap;

use super::Check;
use crate::{Health, HttpCheck, HttpMethod, Millis, Name, Probe, Unit};

/// The maximum number of headers of an HTTP check.
const MAX_HEADERS: usize = 32;
/// The longest name or value of a header.
const MAX_HEADER: usize = 4_096;
/// The headers that describe the connection and the empty body.
const RESERVED_HEADERS: [&str; 5] = ["connection", "content-length", "transfer-encoding", "te", "upgrade"];

impl Check<'_> {
    pub(super) fn health(&mut self, at: &str, unit: &Unit, health: &Health) {
        if let Some(port) = health.probe.port()
            && !unit.ports.contains_key(port)
        {
            let only = unit.ports.keys().next().filter(|_| unit.ports.len() == 1);
            let help = self.suggestion(port.as_str(), unit.ports.keys().map(Name::as_str));
            self.unknown_port(at, port).help = help.or_else(|| Some(format!("did you mean {:?}?", only?.as_str())));
        }
        if let Some(port) = unit.udp_ports().find(|port| health.probe.port() == Some(port)) {
            self.report(at, format!("port {:?} is UDP, but the health check needs TCP", port.as_str()));
        }
        match &health.probe {
            Probe::Http { path, .. } if !path.starts_with('/') || path.contains(char::is_whitespace) => {
                self.report(at, format!("invalid path {path:?}: must start with \"/\" and contain no whitespace"));
            }
            Probe::Exec { command } => self.command(at, command, unit),
            _ => {}
        }
        match &health.probe {
            Probe::Http { http, .. } => self.http_check(at, http),
            Probe::Grpc { service, host, .. } => {
                let is_plain =
                    |text: &str| text.len() <= MAX_HEADER && text.bytes().all(|byte| byte.is_ascii_graphic());
                if !is_plain(service) || !host.as_deref().is_none_or(is_plain) {
                    self.report(at, "the service and host of a gRPC check must be plain names without whitespace");
                }
            }
            Probe::Tcp { .. } | Probe::Exec { .. } => {}
        }
        self.probe_timing(at, health);
    }

    fn http_check(&mut self, at: &str, http: &HttpCheck) {
        self.headers(at, "the check", &http.headers);
        if http.method == HttpMethod::Head && http.contains.is_some() {
            let message = "a HEAD response has no body to match against";
            self.report(at, message).help = Some("use GET, or remove contains".into());
        }
        if http.follow
            && !http.status.is_empty()
            && http.status.iter().all(|range| (300..400).any(|status| range.contains(status)))
        {
            self.report(at, "status expects a redirect, but follow_redirects checks the final response").help =
                Some("remove one of the two".into());
        }
    }

    /// Checks the headers of the requests that `sender` makes.
    pub(super) fn headers(&mut self, at: &str, sender: &str, headers: &BTreeMap<String, String>) {
        for (name, value) in headers {
            self.header_name(at, sender, name);
            if value.len() > MAX_HEADER
                || !value.chars().all(|character| character == ' ' || character.is_ascii_graphic())
            {
                let message = format!("header {name} must be at most {MAX_HEADER} printable ASCII characters");
                self.report(at, message);
            }
        }
        if headers.len() > MAX_HEADERS {
            self.report(at, format!("{} headers; the limit is {MAX_HEADERS}", headers.len()));
        }
    }

    pub(super) fn header_name(&mut self, at: &str, sender: &str, name: &str) {
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if name.is_empty() || name.len() > MAX_HEADER || !name.bytes().all(is_token) {
            self.report(at, format!("invalid header name {name:?}"));
        } else if RESERVED_HEADERS.iter().any(|own| name.eq_ignore_ascii_case(own)) {
            self.report(at, format!("{sender} sets the header {name} itself"));
        }
    }

    /// Checks the threshold, the interval and the timeout of a health check.
    pub(super) fn probe_timing(&mut self, at: &str, health: &Health) {
        if health.threshold == 0 {
            self.report(at, "threshold must be at least 1");
        }
        if health.interval < Millis::new(10) {
            self.report(at, format!("interval {} is too short: must be at least 10ms", health.interval));
        }
        if health.timeout == Millis::default() {
            self.report(at, "timeout must be greater than 0");
        }
    }
}
