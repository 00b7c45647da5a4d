//! Converts a gateway to Envoy v3 API resources in JSON, for both static config files and xDS responses.

mod clusters;
mod listeners;
mod routes;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use icefield_plan::Endpoint;
use icefield_spec::{
    Gateway, GatewayTls, IpRange, IpRules, Millis, Name, Port, RouteAuth, SecretName, ServiceName, Spec,
};
use serde_json::{Value, json};

/// The name of the cluster by which Envoy reaches the xDS server.
const XDS: &str = "icefield-xds";

/// A gateway, and everything that its resources depend on.
#[derive(Debug, Clone, Copy)]
pub struct EnvoyGateway<'a> {
    /// The routes, with the full names of their services.
    pub gateway: &'a Gateway,
    /// The gateway's ports.
    pub ports: &'a BTreeMap<Name, Port>,
    /// Envoy's listen address.
    pub address: IpAddr,
    /// The healthy replicas of services.
    pub endpoints: &'a BTreeMap<ServiceName, Vec<Endpoint>>,
}

/// The resources of a gateway. Routes and endpoints are resources of their own, so changing them closes no connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvoyResources {
    /// The `Listener`s.
    pub listeners: Vec<Value>,
    /// The `RouteConfiguration`s.
    pub routes: Vec<Value>,
    /// The `Cluster`s.
    pub clusters: Vec<Value>,
    /// The `ClusterLoadAssignment`s.
    pub endpoints: Vec<Value>,
}

/// The way referenced resources are delivered: inline, or over xDS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Inline,
    Xds,
}

impl EnvoyGateway<'_> {
    /// Returns a static config for `envoy -c`, with a snapshot of the endpoints.
    pub fn static_config(&self) -> Value {
        let EnvoyResources { listeners, clusters, .. } = self.resources_for(Delivery::Inline);
        json!({"static_resources": {"listeners": listeners, "clusters": clusters}})
    }

    /// Returns the resources for an xDS server.
    pub fn resources(&self) -> EnvoyResources {
        self.resources_for(Delivery::Xds)
    }

    /// Returns the bootstrap config for `envoy -c` that points to the xDS server at `server`.
    pub fn bootstrap(server: SocketAddr) -> Value {
        let endpoints =
            json!([{"lb_endpoints": [{"endpoint": {"address": socket(&server.ip().to_string(), server.port())}}]}]);
        let cluster = json!({"name": XDS, "load_assignment": {"cluster_name": XDS, "endpoints": endpoints}});
        json!({
            "node": {"id": "envoy", "cluster": "icefield"},
            "dynamic_resources": {"lds_config": xds_source(), "cds_config": xds_source()},
            "static_resources": {"clusters": [cluster]},
        })
    }

    fn resources_for(&self, delivery: Delivery) -> EnvoyResources {
        let (clusters, endpoints) = self.clusters(delivery);
        let routes = [Gateway::HTTP, Gateway::HTTPS].into_iter().filter(|port| self.ports.contains_key(*port));
        let routes = routes.map(|port| self.route_configuration(port)).collect();
        EnvoyResources { listeners: self.listeners(delivery), routes, clusters, endpoints }
    }

    /// Returns notes on the extra files that Envoy needs and the settings that it cannot honor.
    pub fn notes(&self, spec: &Spec) -> Vec<String> {
        let gateway = self.gateway;
        let files = self.certificate_files().into_iter();
        let mut notes: Vec<String> =
            files.map(|file| format!("Envoy reads a certificate and its key from {file}")).collect();
        if matches!(gateway.tls, Some(GatewayTls::Acme(_) | GatewayTls::SelfSigned {})) {
            notes.push("Envoy does not request or issue that certificate".into());
        }
        for route in &gateway.routes {
            if let Some(RouteAuth::Basic { secret }) = &route.auth {
                notes.push(format!("Envoy reads users from {}, as `htpasswd -s` writes them", secret_file(secret)));
            }
        }
        if gateway.floating_ip.is_some() {
            notes.push("floating_ip is ignored: run keepalived beside Envoy".into());
        }
        for route in gateway.routes.iter().filter(|route| route.sticky.is_some()) {
            notes.push(format!("sticky is ignored: Envoy balances each request for {}", route.pattern()));
        }
        if gateway.send_timeout.is_some() {
            notes.push("send_timeout is ignored: Envoy waits for a client that does not read".into());
        }
        if !gateway.trusted_proxies.is_empty() {
            notes.push("trusted_proxies is ignored: Envoy uses the peer address as the client address".into());
        }
        for (name, port) in self.ports {
            if port.number().is_none() {
                notes.push(format!("port {name} is skipped: Envoy needs a fixed port, not dynamic()"));
            } else if matches!(port, Port::Udp(_)) && self.udp_backend(name).is_none() {
                notes.push(format!("port {name} is skipped: Envoy does not support weights, allow or deny for UDP"));
            }
        }
        let is_strict = spec.mesh.as_ref().is_some_and(|mesh| !mesh.permissive);
        if is_strict
            && let Some(service) = gateway.services().into_iter().find(|service| spec.mesh_member(service).is_some())
        {
            notes.push(format!(
                "strict mTLS blocks Envoy from reaching {service}; exclude it: mesh(exclude = [\"{service}\"])"
            ));
        }
        notes.sort();
        notes.dedup();
        notes
    }

    fn certificate_files(&self) -> Vec<String> {
        match &self.gateway.tls {
            Some(GatewayTls::Secrets { secrets }) => secrets.iter().map(secret_file).collect(),
            Some(_) => vec!["secrets/certificate".into()],
            None => Vec::new(),
        }
    }
}

/// Returns the path of a secret, from Envoy's working directory. The cluster gives its secrets only to its nodes.
fn secret_file(secret: &SecretName) -> String {
    format!("secrets/{secret}")
}

/// Returns the config source that long-polls the xDS server.
fn xds_source() -> Value {
    let api = json!({"api_type": "REST", "cluster_names": [XDS], "refresh_delay": "0.02s", "request_timeout": "30s"});
    json!({"api_config_source": api})
}

/// Wraps `value` in a protobuf `Any` with the extension's type URL.
fn typed(extension: &str, mut value: Value) -> Value {
    value["@type"] = format!("type.googleapis.com/envoy.extensions.{extension}").into();
    value
}

fn socket(host: &str, port: u16) -> Value {
    json!({"socket_address": {"address": host, "port_value": port}})
}

fn seconds(time: Millis) -> String {
    format!("{}.{:03}s", time.get() / 1_000, time.get() % 1_000)
}

/// Converts IP allow and deny lists to RBAC rules.
fn rbac_rules(rules: &IpRules) -> Value {
    let among = |ranges: &[IpRange]| {
        let one = |range: &IpRange| json!({"direct_remote_ip": {"address_prefix": range.network(), "prefix_len": range.prefix_len()}});
        // A list must not be empty.
        let ids: Vec<Value> = ranges.iter().map(one).chain([json!({"not_id": {"any": true}})]).collect();
        json!({"or_ids": {"ids": ids}})
    };
    let ids = [rules.allow.as_deref().map_or(json!({"any": true}), among), json!({"not_id": among(&rules.deny)})];
    json!({"policies": {"clients": {"permissions": [{"any": true}], "principals": [{"and_ids": {"ids": ids}}]}}})
}
