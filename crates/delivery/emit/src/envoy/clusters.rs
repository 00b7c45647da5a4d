use std::collections::BTreeMap;
use std::net::IpAddr;

use icefield_plan::Endpoint;
use icefield_spec::Backend;
use serde_json::{Value, json};

use super::{Delivery, EnvoyGateway, socket, typed, xds_source};

/// Returns the name of the cluster of a backend. Envoy needs one for each protocol.
pub(super) fn cluster_name(backend: &Backend, is_http2: bool) -> String {
    let port = backend.port.as_ref().map(|port| format!("_{port}")).unwrap_or_default();
    format!("{}{port}{}", backend.service.file_name(), if is_http2 { "__h2" } else { "" })
}

impl EnvoyGateway<'_> {
    /// Returns the clusters and their endpoints.
    pub(super) fn clusters(&self, delivery: Delivery) -> (Vec<Value>, Vec<Value>) {
        let both = |backend| [false, true].map(|is_http2| (cluster_name(backend, is_http2), (backend, is_http2)));
        let all: BTreeMap<String, (&Backend, bool)> = self.gateway.backends().flat_map(both).collect();
        all.into_iter().map(|(name, (backend, is_http2))| self.cluster(&name, backend, is_http2, delivery)).unzip()
    }

    fn cluster(&self, name: &str, backend: &Backend, is_http2: bool, delivery: Delivery) -> (Value, Value) {
        // Envoy resolves hostnames only in a static configuration.
        let usable = self
            .replicas(backend)
            .filter(|(one, _)| delivery == Delivery::Inline || one.address.parse::<IpAddr>().is_ok());
        let endpoint = |(one, port): (&Endpoint, u16)| {
            let weight = one.weight.unwrap_or(1);
            json!({"endpoint": {"address": socket(&one.address, port)}, "load_balancing_weight": weight})
        };
        let endpoints =
            json!({"cluster_name": name, "endpoints": [{"lb_endpoints": Vec::from_iter(usable.map(endpoint))}]});
        let most = self.gateway.connections;
        let mut cluster = json!({
            "name": name,
            "connect_timeout": "1.5s",
            "lb_policy": "LEAST_REQUEST",
            "least_request_lb_config": {"slow_start_config": {"slow_start_window": "15s"}},
            "outlier_detection": {"base_ejection_time": "1s", "max_ejection_time": "60s", "interval": "1s", "max_ejection_percent": 50},
            "circuit_breakers": {
                "thresholds": [{"max_connections": most, "max_pending_requests": most, "max_requests": most, "max_retries": most}],
            },
        });
        if is_http2 {
            let options = json!({"explicit_http_config": {"http2_protocol_options": {}}});
            let kind = "upstreams.http.v3.HttpProtocolOptions";
            cluster["typed_extension_protocol_options"] =
                json!({format!("envoy.extensions.{kind}"): typed(kind, options)});
        }
        let (kind, field, source) = match delivery {
            Delivery::Inline => ("STRICT_DNS", "load_assignment", endpoints.clone()),
            Delivery::Xds => ("EDS", "eds_cluster_config", json!({"eds_config": xds_source()})),
        };
        cluster["type"] = kind.into();
        cluster[field] = source;
        (cluster, endpoints)
    }

    /// Returns the replicas of a backend that get requests, each with its port.
    fn replicas(&self, backend: &Backend) -> impl Iterator<Item = (&Endpoint, u16)> {
        let all = self.endpoints.get(&backend.service).into_iter().flatten().filter(|one| one.weight != Some(0));
        all.filter_map(|one| Some((one, *backend.port_of(&one.ports)?)))
    }

    /// Returns the weighted clusters of a route. Services without replicas are omitted, unless no service has any.
    pub(super) fn weighted_clusters(&self, backends: &[Backend], is_http2: bool) -> Value {
        let wanted = backends.iter().filter(|backend| backend.weight > 0);
        let has_replicas = |backend: &&Backend| self.replicas(backend).next().is_some();
        let is_any_up = wanted.clone().any(|backend| has_replicas(&backend));
        let chosen = wanted.filter(|backend| !is_any_up || has_replicas(backend));
        json!({"clusters": Vec::from_iter(chosen.map(|backend| json!({"name": cluster_name(backend, is_http2), "weight": backend.weight})))})
    }
}
