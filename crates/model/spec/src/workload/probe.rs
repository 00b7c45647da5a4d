use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{CheckTls, HttpCheck, Millis, Name};

/// A readiness or liveness check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Health {
    /// The check to perform.
    pub probe: Probe,
    /// The time between two checks.
    #[serde(default = "Health::default_interval")]
    pub interval: Millis,
    /// The timeout of each check.
    #[serde(default = "Health::default_timeout")]
    pub timeout: Millis,
    /// The number of consecutive failures after which the check has failed.
    #[serde(default = "Health::default_threshold")]
    pub threshold: u32,
    /// The startup grace period: the time a replica has to pass its first check.
    #[serde(default = "Health::default_grace")]
    pub grace: Millis,
}

impl Health {
    /// Creates a health check with this probe and the default times.
    pub const fn new(probe: Probe) -> Self {
        Self {
            probe,
            interval: Self::default_interval(),
            timeout: Self::default_timeout(),
            threshold: Self::default_threshold(),
            grace: Self::default_grace(),
        }
    }

    /// Returns the default interval: two seconds.
    pub const fn default_interval() -> Millis {
        Millis::new(2_000)
    }

    /// Returns the default timeout: one second.
    pub const fn default_timeout() -> Millis {
        Millis::new(1_000)
    }

    /// Returns the default threshold: three failures.
    pub const fn default_threshold() -> u32 {
        3
    }

    /// Returns the default grace period: thirty seconds.
    pub const fn default_grace() -> Millis {
        Millis::new(30_000)
    }
}

/// A health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Probe {
    /// Sends a request for `path` to the named port. By default it is a GET, and any status from 200 to 399 is a success.
    Http {
        /// The path, starting with `/`.
        path: String,
        /// The name of one of the service's ports.
        port: Name,
        /// The other settings of the request, and the expected response.
        #[serde(default, skip_serializing_if = "is_default_http")]
        http: Box<HttpCheck>,
    },
    /// Probes the named port with the gRPC health checking protocol (`grpc.health.v1`).
    Grpc {
        /// The name of one of the service's ports.
        port: Name,
        /// The gRPC service to check; empty for the whole server.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        service: String,
        /// The host that the request names, instead of the node's address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<String>,
        /// The certificate verification mode. If absent, the check does not use TLS.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tls: Option<CheckTls>,
    },
    /// Opens a TCP connection to the named port.
    Tcp {
        /// The name of one of the service's ports.
        port: Name,
    },
    /// Runs a command in the replica's environment. Exit code 0 is a success.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
    },
}

impl Probe {
    /// Returns the name of the port that the check connects to, if any.
    pub const fn port(&self) -> Option<&Name> {
        match self {
            Self::Http { port, .. } | Self::Grpc { port, .. } | Self::Tcp { port } => Some(port),
            Self::Exec { .. } => None,
        }
    }
}

fn is_default_http(http: &HttpCheck) -> bool {
    http.is_default()
}
