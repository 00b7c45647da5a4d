use icefield_spec::{Backend, Gateway, Name, Port, Route, RouteAuth};
use serde_json::{Value, json};

use super::clusters::cluster_name;
use super::routes::content_type;
use super::{Delivery, EnvoyGateway, rbac_rules, seconds, socket, typed, xds_source};

/// Headers that upstreams trust, and that clients therefore must not be able to spoof.
const SPOOFABLE_HEADERS: [&str; 12] = [
    "forwarded",
    "proxy",
    "x-real-ip",
    "x-envoy-external-address",
    "x-forwarded-user",
    "x-forwarded-prefix",
    "x-forwarded-uri",
    "x-forwarded-method",
    "x-forwarded-port",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
];

impl EnvoyGateway<'_> {
    pub(super) fn listeners(&self, delivery: Delivery) -> Vec<Value> {
        let listener = |(name, port): (&Name, &Port)| {
            let mut listener = json!({"name": name, "address": socket(&self.address.to_string(), port.number()?)});
            match self.gateway.streams.get(name) {
                Some(_) if matches!(port, Port::Udp(_)) => {
                    listener["address"]["socket_address"]["protocol"] = "UDP".into();
                    listener["listener_filters"] = json!([udp_proxy(name, self.udp_backend(name)?)]);
                }
                Some(route) => {
                    let clusters = self.weighted_clusters(&route.to, false);
                    let clients = json!({"stat_prefix": name, "rules": rbac_rules(&route.clients)});
                    let proxy = json!({"stat_prefix": name, "max_connect_attempts": 3, "weighted_clusters": clusters});
                    let filters = [
                        filter("clients", "filters.network.rbac.v3.RBAC", clients),
                        filter("proxy", "filters.network.tcp_proxy.v3.TcpProxy", proxy),
                    ];
                    listener["filter_chains"] = json!([{"filters": filters}]);
                }
                None => listener["filter_chains"] = json!([self.http_chain(name, delivery)]),
            }
            Some(listener)
        };
        self.ports.iter().filter_map(listener).collect()
    }

    /// Returns the single backend of a UDP route; `None` if Envoy cannot express the route.
    pub(super) fn udp_backend(&self, port: &Name) -> Option<&Backend> {
        self.gateway.streams.get(port).filter(|route| route.clients.is_open() && route.to.len() == 1)?.to.first()
    }

    fn http_chain(&self, port: &Name, delivery: Delivery) -> Value {
        let mut manager = json!({
            "stat_prefix": port,
            "use_remote_address": true,
            "generate_request_id": false,
            "server_header_transformation": "PASS_THROUGH",
            "strip_trailing_host_dot": true,
            "max_request_headers_kb": 64,
            "request_headers_timeout": "60s",
            "stream_idle_timeout": "0s",
            "common_http_protocol_options": {
                "idle_timeout": seconds(self.gateway.idle_timeout.unwrap_or(Gateway::IDLE_TIMEOUT)),
                "headers_with_underscores_action": "DROP_HEADER",
            },
            "http_protocol_options": {"accept_http_10": true},
            "http2_protocol_options": {"max_concurrent_streams": 100},
            "upgrade_configs": [{"upgrade_type": "websocket"}],
            "http_filters": self.http_filters(),
            "local_reply_config": {"mappers": Vec::from_iter(self.gateway.routes.iter().filter_map(fallback))},
        });
        match delivery {
            Delivery::Inline => manager["route_config"] = self.route_configuration(port.as_str()),
            Delivery::Xds => manager["rds"] = json!({"route_config_name": port, "config_source": xds_source()}),
        }
        if self.gateway.access_log {
            let line = "client=%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% method=%REQ(:method)% host=%REQ(:authority)% \
                        path=\"%PATH(NQ:PATH)%\" protocol=%PROTOCOL% status=%RESPONSE_CODE% bytes=%BYTES_SENT% ms=%DURATION% \
                        to=%UPSTREAM_HOST%\n";
            let format = json!({"log_format": {"text_format_source": {"inline_string": line}}});
            manager["access_log"] = json!([filter("log", "access_loggers.stream.v3.StdoutAccessLog", format)]);
        }
        let mut chain = json!({"filters": [filter("http", "filters.network.http_connection_manager.v3.HttpConnectionManager", manager)]});
        if *port == Gateway::HTTPS {
            let pair = |file| json!({"certificate_chain": {"filename": file}, "private_key": {"filename": file}});
            let certificates: Vec<Value> = self.certificate_files().iter().map(pair).collect();
            let tls =
                json!({"common_tls_context": {"alpn_protocols": ["h2", "http/1.1"], "tls_certificates": certificates}});
            chain["transport_socket"] = filter("tls", "transport_sockets.tls.v3.DownstreamTlsContext", tls);
        }
        chain
    }

    /// Returns the filters in the order of Icefield's own proxy. Most are off, until a route has settings for them.
    fn http_filters(&self) -> Vec<Value> {
        let optional = |name: &str, extension: &str, settings| {
            let mut filter = filter(name, &format!("filters.http.{extension}"), settings);
            filter["disabled"] = true.into();
            filter
        };
        let gzip = filter("gzip", "compression.gzip.compressor.v3.Gzip", json!({}));
        let compression = json!({"compressor_library": gzip, "response_direction_config": {"common_config": {"min_content_length": 1_024}}});
        let login = json!({"users": {"inline_string": "# Users are configured per route."}, "forward_username_header": "x-forwarded-user"});
        let mut filters = vec![
            filter("forgeries", "filters.http.header_mutation.v3.HeaderMutation", remove_headers(SPOOFABLE_HEADERS)),
            optional("clients", "rbac.v3.RBAC", json!({})),
            optional("rate", "local_ratelimit.v3.LocalRateLimit", json!({"stat_prefix": "rate"})),
            optional("basic", "basic_auth.v3.BasicAuth", login),
        ];
        for route in &self.gateway.routes {
            let Some(RouteAuth::Forward { to, path, headers }) = &route.auth else { continue };
            let given = headers.iter().map(|name| json!({"exact": name, "ignore_case": true}));
            let timeout = seconds(route.timeout.unwrap_or(Route::TIMEOUT));
            let added = [("x-forwarded-uri", "%REQ(:path)%"), ("x-forwarded-method", "%REQ(:method)%")];
            let service = json!({
                "server_uri": {"uri": "http://auth", "cluster": cluster_name(to, false), "timeout": timeout},
                "path_override": path,
                "authorization_request": {"headers_to_add": added.map(|(key, value)| json!({"key": key, "value": value}))},
                "authorization_response": {
                    // A list must not be empty.
                    "allowed_upstream_headers": {"patterns": Vec::from_iter(given.chain([json!({"exact": "-"})]))},
                    "allowed_client_headers_on_success": {"patterns": [{"exact": "set-cookie"}]},
                },
            });
            let all = json!({"patterns": [{"safe_regex": {"regex": ".*"}}]});
            let check = json!({"http_service": service, "allowed_headers": all, "status_on_error": {"code": 503}});
            filters.push(optional(&format!("auth {}", route.pattern()), "ext_authz.v3.ExtAuthz", check));
        }
        filters.extend([
            optional("body", "buffer.v3.Buffer", json!({"max_request_bytes": 1})),
            optional("compress", "compressor.v3.Compressor", compression),
            filter("router", "filters.http.router.v3.Router", json!({"suppress_envoy_headers": true})),
        ]);
        filters
    }
}

/// Returns the settings of a filter that removes headers from requests.
pub(super) fn remove_headers<'a>(names: impl IntoIterator<Item = &'a str>) -> Value {
    json!({"mutations": {"request_mutations": Vec::from_iter(names.into_iter().map(|name| json!({"remove": name})))}})
}

fn filter(name: &str, extension: &str, settings: Value) -> Value {
    json!({"name": name, "typed_config": typed(extension, settings)})
}

fn udp_proxy(name: &Name, backend: &Backend) -> Value {
    let action = filter("route", "filters.udp.udp_proxy.v3.Route", json!({"cluster": cluster_name(backend, false)}));
    let proxy = json!({"stat_prefix": name, "idle_timeout": "15s", "matcher": {"on_no_match": {"action": action}}});
    filter("proxy", "filters.udp.udp_proxy.v3.UdpProxyConfig", proxy)
}

/// Returns the local reply mapper for a route whose upstream is unreachable.
fn fallback(route: &Route) -> Option<Value> {
    let page = route.fallback.as_ref()?;
    let expression = json!({"expression": format!("xds.route_name == '{}'", route.pattern())});
    let is_route = filter(
        "envoy.access_loggers.extension_filters.cel",
        "access_loggers.filters.cel.v3.ExpressionFilter",
        expression,
    );
    Some(json!({
        "filter": {"and_filter": {"filters": [{"response_flag_filter": {"flags": ["UH", "UF"]}}, {"extension_filter": is_route}]}},
        "status_code": page.status,
        "body": {"inline_string": page.text},
        "body_format_override": {"text_format_source": {"inline_string": "%LOCAL_REPLY_BODY%"}, "content_type": content_type(page)},
    }))
}
