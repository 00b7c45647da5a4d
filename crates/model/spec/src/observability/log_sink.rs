use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, SecretName, SecretVersion, ServiceName, ServicePattern};

/// An external destination that replica logs are shipped to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogSink {
    /// The namespace that it belongs to. It gets only the output of that namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The services and jobs whose logs are shipped; empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServicePattern>,
    /// The destination.
    pub to: SinkTarget,
    /// The version of each secret that it uses. The cluster sets it when it applies a spec. Values in a submitted
    /// spec are ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, SecretVersion>,
}

/// The protocol and the address of a [`LogSink`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum SinkTarget {
    /// Grafana Loki, by its push API.
    Loki {
        /// The HTTP endpoint that receives the logs.
        endpoint: HttpEndpoint,
        /// Labels of all lines, besides [`LogSink::RESERVED_LABELS`].
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    },
    /// Any receiver of OpenTelemetry logs, by OTLP over HTTP.
    Otlp {
        /// The HTTP endpoint that receives the logs.
        endpoint: HttpEndpoint,
    },
    /// A syslog server (RFC 5424).
    Syslog {
        /// The host and the port.
        address: String,
        /// The transport.
        protocol: SyslogProtocol,
    },
    /// A program on each node. It gets lines of JSON on stdin.
    Command {
        /// The program and its arguments.
        command: Vec<String>,
    },
}

/// An HTTP server, and the headers that it needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpEndpoint {
    /// The URL, with or without the path of the protocol.
    pub url: String,
    /// Headers of each request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Headers whose values are secrets, with the name of each header's secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_headers: BTreeMap<String, SecretName>,
}

/// The transport of syslog messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SyslogProtocol {
    /// TCP (RFC 6587, with octet counting).
    Tcp,
    /// UDP (RFC 5426). Message loss goes undetected.
    Udp,
    /// TLS (RFC 5425).
    Tls,
}

impl SyslogProtocol {
    /// All transports, by name.
    pub const ALL: [(&'static str, Self); 3] = [("tcp", Self::Tcp), ("udp", Self::Udp), ("tls", Self::Tls)];
}

impl LogSink {
    /// The labels that Icefield gives to lines in Loki.
    pub const RESERVED_LABELS: [&'static str; 4] = ["namespace", "node", "replica", "service"];
    /// The maximum number of sinks per namespace, and without a namespace. Each uses memory on the nodes.
    pub const MAX_PER_NAMESPACE: usize = 8;

    /// True if it gets the output of this service or job. The names in [`Self::services`] must be full ones, as
    /// [`Spec::resolve`](crate::Spec::resolve) makes them.
    pub fn covers(&self, service: &ServiceName) -> bool {
        self.namespace.as_ref().is_none_or(|own| service.namespace() == Some(own.as_str()))
            && (self.services.is_empty() || self.services.iter().any(|pattern| pattern.matches(service)))
    }

    /// Returns the names of the secrets that the log sink uses.
    pub fn secret_names(&self) -> BTreeSet<SecretName> {
        let endpoint = self.to.endpoint();
        endpoint.into_iter().flat_map(|endpoint| endpoint.secret_headers.values().cloned()).collect()
    }
}

impl SinkTarget {
    /// Returns the destination's endpoint, if logs are shipped over HTTP.
    pub const fn endpoint(&self) -> Option<&HttpEndpoint> {
        match self {
            Self::Loki { endpoint, .. } | Self::Otlp { endpoint } => Some(endpoint),
            Self::Syslog { .. } | Self::Command { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_its_namespace_and_what_it_names() {
        let sink = |namespace: Option<&str>, services: &[&str]| LogSink {
            namespace: namespace.map(|name| Name::new(name).unwrap()),
            services: services.iter().map(|text| text.parse().unwrap()).collect(),
            to: SinkTarget::Command { command: vec!["cat".into()] },
            secrets: BTreeMap::new(),
        };
        let covered = |sink: LogSink| {
            let all = ["web", "bank/web", "bank/vault", "shop/web"].map(|name| name.parse::<ServiceName>().unwrap());
            all.iter().filter(|name| sink.covers(name)).map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(covered(sink(None, &[])), "web bank/web bank/vault shop/web");
        assert_eq!(covered(sink(None, &["bank/*", "web"])), "web bank/web bank/vault");
        assert_eq!(covered(sink(Some("bank"), &[])), "bank/web bank/vault");
        assert_eq!(covered(sink(Some("bank"), &["bank/web", "shop/*"])), "bank/web");
    }
}
