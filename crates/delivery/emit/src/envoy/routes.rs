use std::collections::BTreeMap;

use icefield_spec::{Backend, Gateway, Millis, Page, Route, RouteAction, RouteAuth};
use serde_json::{Map, Value, json};

use super::listeners::remove_headers;
use super::{EnvoyGateway, rbac_rules, seconds, secret_file, typed};

/// Paths that servers normalize differently. Icefield's proxy rejects them only if the route is ambiguous; Envoy cannot tell, so it rejects
/// them all. The regexes are short because Envoy limits their size.
const AMBIGUOUS_PATHS: [&str; 2] =
    [r".*(;|\\|//|/\.\.?(/|$)).*", r"(?i).*%(00|2[d-f]|3[0-9b]|[46][1-9a-f]|5[0-9acf]|7[0-9ae]).*"];
/// A hostname or IP address with an optional port. Any other `Host` value could bypass a host's routes while the upstream still treats it
/// as that host.
const PLAIN_HOST: &str = r"([\w-]+(\.[\w-]+)*|\[[0-9A-Fa-f:.]+\])(:\d+)?";

pub(super) fn content_type(page: &Page) -> &'static str {
    if page.text.trim_start().starts_with('<') { "text/html; charset=utf-8" } else { "text/plain; charset=utf-8" }
}

impl EnvoyGateway<'_> {
    /// Returns the routes of the port [`Gateway::HTTP`] or [`Gateway::HTTPS`].
    pub(super) fn route_configuration(&self, port: &str) -> Value {
        let mut by_host: BTreeMap<&str, Vec<&Route>> = BTreeMap::from([("", Vec::new())]);
        self.gateway.routes.iter().for_each(|route| by_host.entry(&route.host).or_default().push(route));
        for routes in by_host.values_mut() {
            routes.sort_by_key(|route| (route.path.ends_with('*'), usize::MAX - route.path.len()));
        }
        let https =
            if port == Gateway::HTTP && !self.gateway.allow_http { self.ports.get(Gateway::HTTPS) } else { None };
        let host = |host: &&str| {
            // Envoy selects a single virtual host, so each must include the routes of the less specific ones.
            let wildcard =
                if !host.starts_with('*') { host.find('.').map(|dot| format!("*{}", &host[dot..])) } else { None };
            let hosts = [Some(*host), wildcard.as_deref(), (!host.is_empty()).then_some("")];
            let refusal =
                |regex| json!({"match": {"safe_regex": {"regex": regex}}, "direct_response": {"status": 400}});
            let mut routes = Vec::from(AMBIGUOUS_PATHS.map(refusal));
            let odd_host = json!({"name": ":authority", "invert_match": true, "string_match": {"safe_regex": {"regex": PLAIN_HOST}}});
            routes.push(json!({"match": {"prefix": "", "headers": [odd_host]}, "direct_response": {"status": 400}}));
            for route in hosts.into_iter().filter_map(|host| by_host.get(host?)).flatten() {
                match https.and_then(|https| https.number()) {
                    Some(https) => routes.push(json!({"match": matcher(route), "redirect": to_https(https)})),
                    None => routes.extend(self.variants(route)),
                }
            }
            let domain = if host.is_empty() { "*" } else { host };
            json!({"name": domain, "domains": [domain], "routes": routes})
        };
        let forwarded = [
            ("x-forwarded-for", "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"),
            ("x-forwarded-host", "%REQ(:authority)%"),
        ];
        json!({
            "name": port,
            "virtual_hosts": Vec::from_iter(by_host.keys().map(host)),
            "ignore_port_in_host_matching": true,
            "most_specific_header_mutations_wins": true,
            "max_direct_response_body_size_bytes": 1 << 20,
            "request_headers_to_add": forwarded.map(|(name, value)| header(name, value)),
        })
    }

    /// Converts a route to Envoy routes. gRPC requests need a separate cluster.
    fn variants(&self, route: &Route) -> Vec<Value> {
        let mut own = json!({"name": route.pattern(), "match": matcher(route), "typed_per_filter_config": filter_settings(route)});
        let mut request = route.request_headers.clone();
        let mut response = route.response_headers.clone();
        match &route.to {
            RouteAction::Forward(backends) => {
                own["route"] = self.forwarding(route, backends, route.http2);
                request.extend(route.strip.clone().map(|prefix| ("x-forwarded-prefix".into(), prefix)));
                request.extend(route.timeout.map(|timeout| ("x-request-timeout-ms".into(), timeout.get().to_string())));
                if matches!(route.auth, Some(RouteAuth::Basic { .. })) {
                    request.entry("authorization".into()).or_default();
                }
            }
            RouteAction::Redirect { url, status } => match url
                .split_once("://")
                .filter(|(_, rest)| !rest.contains(['/', '?', '#']))
            {
                Some((scheme, host)) => {
                    let codes =
                        [(301, "MOVED_PERMANENTLY"), (302, "FOUND"), (303, "SEE_OTHER"), (307, "TEMPORARY_REDIRECT")];
                    let code = codes
                        .iter()
                        .find(|(number, _)| number == status)
                        .map_or("PERMANENT_REDIRECT", |(_, code)| code);
                    own["redirect"] = json!({"scheme_redirect": scheme, "host_redirect": host, "response_code": code, "regex_rewrite": rewrite(route)});
                }
                None => {
                    own["direct_response"] = json!({"status": status});
                    response.entry("location".into()).or_insert_with(|| url.clone());
                }
            },
            RouteAction::Page(page) => {
                own["direct_response"] = json!({"status": page.status, "body": {"inline_string": page.text}});
                response.entry("content-type".into()).or_insert_with(|| content_type(page).into());
            }
        }
        for (side, headers) in [("request", request), ("response", response)] {
            let (removed, added): (Vec<_>, Vec<_>) = headers.into_iter().partition(|(_, value)| value.is_empty());
            own[format!("{side}_headers_to_remove")] = removed.into_iter().map(|(name, _)| name).collect();
            own[format!("{side}_headers_to_add")] =
                added.iter().map(|(name, value)| header(name, &value.replace('%', "%%"))).collect();
        }
        let RouteAction::Forward(backends) = &route.to else { return vec![own] };
        let mut other = own.clone();
        other["route"] = self.forwarding(route, backends, !route.http2);
        match route.http2 {
            true => drop(other["match"]["headers"].as_array_mut().map(|all| all.push(json!({"name": "upgrade"})))),
            false => other["match"]["grpc"] = json!({}),
        }
        vec![other, own]
    }

    fn forwarding(&self, route: &Route, backends: &[Backend], is_http2: bool) -> Value {
        let others = typed("retry.host.previous_hosts.v3.PreviousHostsPredicate", json!({}));
        let retries = json!({
            "retry_on": "connect-failure,refused-stream,reset-before-request",
            "num_retries": 2,
            "retry_host_predicate": [{"name": "others", "typed_config": others}],
            // Unlike the route timeout, this one stops once the response headers arrive.
            "per_try_timeout": seconds(route.timeout.unwrap_or(Route::TIMEOUT)),
        });
        json!({"weighted_clusters": self.weighted_clusters(backends, is_http2), "timeout": "0s", "retry_policy": retries, "regex_rewrite": rewrite(route)})
    }
}

fn matcher(route: &Route) -> Value {
    let mut matcher = match route.path.strip_suffix("/*") {
        Some("") => json!({"prefix": "/"}),
        Some(prefix) => json!({"path_separated_prefix": prefix}),
        None => json!({"path": route.path}),
    };
    // An Envoy wildcard matches any number of labels.
    let deeper = format!(r"([^.]*\.){{{}}}.*", route.host.split('.').count());
    let one_label =
        json!({"name": ":authority", "invert_match": true, "string_match": {"safe_regex": {"regex": deeper}}});
    matcher["headers"] = route.host.starts_with('*').then_some(one_label).into_iter().collect();
    matcher
}

fn to_https(port: u16) -> Value {
    json!({"https_redirect": true, "port_redirect": if port == 443 { 0 } else { port }, "response_code": "PERMANENT_REDIRECT"})
}

/// Returns the rewrite that strips the path prefix; `None` if the route keeps it.
fn rewrite(route: &Route) -> Option<Value> {
    route.strip.as_ref().map(|prefix| json!({"pattern": {"regex": format!(r"^\Q{prefix}\E/?")}, "substitution": "/"}))
}

fn header(name: &str, value: &str) -> Value {
    json!({"header": {"key": name, "value": value}, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"})
}

/// Returns the per-route config that enables a route's filters.
fn filter_settings(route: &Route) -> Map<String, Value> {
    let mut all = Map::new();
    let mut add = |name: &str, extension: &str, settings| {
        all.insert(name.into(), typed(&format!("filters.http.{extension}"), settings))
    };
    if !route.clients.is_open() {
        add("clients", "rbac.v3.RBACPerRoute", json!({"rbac": {"rules": rbac_rules(&route.clients)}}));
    }
    if let Some(limit) = route.rate_limit {
        let interval = seconds(limit.per.max(Millis::new(50)));
        let bucket =
            json!({"max_tokens": limit.requests, "tokens_per_fill": limit.requests, "fill_interval": interval});
        let always = json!({"default_value": {"numerator": 100}});
        let settings = json!({
            "stat_prefix": "rate",
            "filter_enabled": always,
            "filter_enforced": always,
            "token_bucket": bucket,
            "always_consume_default_token_bucket": false,
            "max_dynamic_descriptors": 200_000,
            "rate_limits": [{"actions": [{"remote_address": {}}]}],
            "descriptors": [{"entries": [{"key": "remote_address"}], "token_bucket": bucket}],
        });
        add("rate", "local_ratelimit.v3.LocalRateLimit", settings);
    }
    if let Some(most) = route.max_body {
        add(
            "body",
            "buffer.v3.BufferPerRoute",
            json!({"buffer": {"max_request_bytes": most.get().clamp(1, u32::MAX.into())}}),
        );
    }
    if route.compress {
        add("compress", "compressor.v3.CompressorPerRoute", json!({"overrides": {"response_direction_config": {}}}));
    }
    match &route.auth {
        Some(RouteAuth::Basic { secret }) => {
            add("basic", "basic_auth.v3.BasicAuthPerRoute", json!({"users": {"filename": secret_file(secret)}}))
        }
        Some(RouteAuth::Forward { headers, .. }) => {
            add(
                "forgeries",
                "header_mutation.v3.HeaderMutationPerRoute",
                remove_headers(headers.iter().map(String::as_str)),
            );
            add(&format!("auth {}", route.pattern()), "ext_authz.v3.ExtAuthzPerRoute", json!({"check_settings": {}}))
        }
        None => None,
    };
    all
}
