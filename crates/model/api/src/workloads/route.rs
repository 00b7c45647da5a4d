use std::collections::BTreeMap;

use icefield_spec::{Name, ServiceName, StackName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::CertificateStatus;

/// The HTTP routes that the caller may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteList {
    /// The schema version of the response.
    pub schema: u32,
    /// The routes of services, then those of gateways.
    pub routes: Vec<RouteStatus>,
    /// The domain under which the shared gateway gives each application a host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The nodes of the gateways that serve these routes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gateway_nodes: BTreeMap<ServiceName, Vec<Name>>,
}

/// An HTTP route, with its URL or the reason why it has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteStatus {
    /// The URL; absent if the route is rejected or matches several hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The host name, a `*.` wildcard, or empty.
    pub host: String,
    /// An exact path, or a prefix if it ends in `/*`.
    pub path: String,
    /// The service that declares the route. For a gateway's own route, its first backend, or else the gateway.
    pub service: ServiceName,
    /// The stack of that service; absent for the fleet's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<StackName>,
    /// The gateway; absent if there is none for this route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<ServiceName>,
    /// The reason why the route is not served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection: Option<String>,
    /// The certificate for the host name, if the gateway terminates TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateStatus>,
}
