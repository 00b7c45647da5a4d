use std::collections::BTreeSet;

use super::Check;
use crate::{Backend, Gateway, Millis, Name, Page, Port, Route, RouteAction, RouteAuth, Run, Service, ServiceName};

/// The maximum size of a gateway as JSON, in bytes. It is copied into the config of every node that runs it.
const MAX_SIZE: usize = 1 << 20;
/// The longest path or URL.
const MAX_TEXT: usize = 1_024;
/// The maximum number of services of one route.
const MAX_BACKENDS: usize = 16;

impl Check<'_> {
    /// Checks the routes and certificates of a service that is a gateway.
    pub(super) fn gateway(&mut self, path: &str, name: &ServiceName, service: &Service) {
        if matches!(service.unit.run, Run::Gateway {}) != service.gateway.is_some() {
            self.report(format!("{path}.run"), "gateways must have routes, and other services must not");
        }
        let Some(gateway) = service.gateway.as_deref() else { return };
        if !service.daemon {
            self.report(format!("{path}.daemon"), "a gateway must be a daemon");
        }
        let count = gateway.routes.len() + gateway.streams.len();
        if count == 0 && gateway.domain.is_none() {
            self.report(format!("{path}.routes"), "the gateway has neither routes nor a domain").help =
                Some("to serve the routes of services, add domain = \"apps.example.com\"".into());
            return;
        }
        if count > Gateway::MAX_ROUTES {
            self.report(format!("{path}.routes"), format!("{count} routes; the limit is {}", Gateway::MAX_ROUTES));
            return;
        }
        if !serde_json::to_vec(gateway).is_ok_and(|json| json.len() <= MAX_SIZE) {
            self.report(format!("{path}.routes"), "the routes are larger than 1 MiB").help =
                Some("serve large pages from a service".into());
            return;
        }
        if let Some(floating) = &gateway.floating_ip {
            self.floating_ip(&format!("{path}.floating_ip"), name, service, floating);
        }
        for (field, timeout) in [("idle_timeout", gateway.idle_timeout), ("send_timeout", gateway.send_timeout)] {
            if timeout.is_some_and(|timeout| !(1_000..=86_400_000).contains(&timeout.get())) {
                self.report(format!("{path}.{field}"), format!("{field} must be from 1s to 24h"));
            }
        }
        if gateway.connections < 4 {
            self.report(format!("{path}.connections"), "at least 4 connections must be allowed");
        }
        if let Some(domain) = &gateway.domain {
            self.gateway_domain(&format!("{path}.domain"), name, domain);
        }
        self.http_routes(path, &gateway.routes);
        for (port, stream) in &gateway.streams {
            let at = format!("{path}.routes");
            match service.unit.ports.get(port) {
                Some(own) if ![Gateway::HTTP, Gateway::HTTPS].contains(&port.as_str()) => {
                    self.backends(&at, &stream.to, matches!(own, Port::Udp(_)))
                }
                _ => {
                    self.report(&at, format!("the gateway has no port {port} for a route"));
                }
            }
        }
        if let Some(tls) = &gateway.tls {
            self.gateway_tls(&format!("{path}.tls"), name, gateway, tls);
        }
    }

    pub(super) fn http_routes(&mut self, path: &str, routes: &[Route]) {
        let mut patterns = BTreeSet::new();
        for (at, route) in routes.iter().enumerate() {
            let at = format!("{path}.routes.{at}");
            if !patterns.insert(route.pattern()) {
                self.report(&at, format!("duplicate route for {}", route.pattern()));
            }
            self.route_pattern(&at, route);
            self.route_action(&at, route);
            self.route_options(&at, route);
        }
    }

    fn route_pattern(&mut self, at: &str, route: &Route) {
        if !route.host.is_empty() && !is_host_pattern(&route.host) {
            self.report(at, format!("invalid host name {:?}", route.host)).help = Some(
                "write it like \"shop.example.com\" or \"*.example.com\", without https:// and without a port".into(),
            );
            return;
        }
        let prefix = route.path.strip_suffix("/*");
        if !is_path_pattern(&route.path) {
            self.report(at, format!("invalid route path {:?}", route.path)).help =
                Some("use an exact path like \"/robots.txt\", or a prefix like \"/api/*\"".into());
        } else if let Some(strip) = &route.strip {
            let rest =
                if !strip.is_empty() && !strip.contains('*') { route.path.strip_prefix(strip.as_str()) } else { None };
            if !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
                self.report(at, format!("strip = {strip:?} is not a prefix of the path {}", route.path)).help =
                    prefix.filter(|prefix| !prefix.is_empty()).map(|prefix| format!("write strip = {prefix:?}"));
            }
        }
    }

    fn route_action(&mut self, at: &str, route: &Route) {
        match &route.to {
            RouteAction::Forward(backends) => self.backends(at, backends, false),
            RouteAction::Redirect { url, status } => {
                // Without a host, the request path would become the host: an open redirect.
                let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
                let has_start = host.map_or(url.starts_with('/'), |host| {
                    host.starts_with(|first: char| first.is_alphanumeric() || first == '[')
                });
                if !has_start || url.len() > MAX_TEXT || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
                    self.report(at, format!("{url:?} is not a URL like \"https://example.com\", or a path"));
                }
                if ![301, 302, 303, 307, 308].contains(status) {
                    self.report(at, format!("invalid redirect status {status}: must be 301, 302, 303, 307 or 308"));
                }
            }
            RouteAction::Page(page) => self.page(at, page),
        }
        route.fallback.iter().for_each(|page| self.page(at, page));
    }

    fn page(&mut self, at: &str, page: &Page) {
        if !(page.status == 200 || (400..600).contains(&page.status)) {
            self.report(at, format!("invalid page status {}: must be 200, or 400 to 599", page.status));
        }
    }

    fn route_options(&mut self, at: &str, route: &Route) {
        self.headers(at, "the gateway", &route.request_headers);
        self.headers(at, "the gateway", &route.response_headers);
        let day = Millis::new(1)..=Millis::new(86_400_000);
        if route.timeout.is_some_and(|timeout| !day.contains(&timeout)) {
            self.report(at, "the timeout must be from 1ms to 24h");
        }
        if route.rate_limit.is_some_and(|limit| limit.requests == 0 || !day.contains(&limit.per)) {
            self.report(at, "a rate limit must allow at least one request, over a period of at most a day");
        }
        if let Some(RouteAuth::Forward { to, path, headers }) = &route.auth {
            self.backends(at, std::slice::from_ref(to), false);
            if !is_plain_path(path) {
                self.report(at, format!("{path:?} is not a path like \"/check\""));
            }
            headers.iter().for_each(|name| self.header_name(at, "the gateway", name));
        }
    }

    fn backends(&mut self, at: &str, backends: &[Backend], is_udp: bool) {
        if backends.len() > MAX_BACKENDS || backends.iter().all(|backend| backend.weight == 0) {
            self.report(
                at,
                format!("a route may have at most {MAX_BACKENDS} backends, and one must have a weight above 0"),
            );
            return;
        }
        for backend in backends {
            if self.namespace.is_none() && self.spec.may_be_in_team_stack(&backend.service) {
                continue;
            }
            let found = self.find_or_report(at, &backend.service.clone().into());
            let Some(service) = found.and_then(|found| self.spec.services.get(found)) else { continue };
            let name = &backend.service;
            let ports = &service.unit.ports;
            let (message, help) = match (backend.port_of(ports), &backend.port, ports.keys().next()) {
                _ if service.gateway.is_some() => (format!("{name} is a gateway, so requests could loop"), None),
                _ if is_udp && found.is_some_and(|found| self.spec.mesh_member(found).is_some()) => {
                    (format!("{name} is in the mesh, which does not support UDP"), found.map(super::mesh::exclude_hint))
                }
                (Some(Port::Tcp(_)), ..) if is_udp => (format!("the upstream port of {name} is not a UDP port"), None),
                (Some(Port::Udp(_)), ..) if !is_udp => (format!("the upstream port of {name} is not a TCP port"), None),
                (Some(_), ..) => continue,
                (None, _, None) => (
                    format!("{name} has no port"),
                    Some("add ports = {\"http\": dynamic()} to the upstream service".to_owned()),
                ),
                (None, Some(port), _) => (
                    format!("{name} has no port {:?}", port.as_str()),
                    self.suggestion(port.as_str(), ports.keys().map(Name::as_str)),
                ),
                (None, None, Some(first)) => (
                    format!("{name} has several ports, and none is called http"),
                    Some(format!("specify the upstream port: \"{name}:{first}\"")),
                ),
            };
            self.report(at, message).help = help;
        }
    }
}

/// True if a string is a lowercase host name, or one with `*.` before it.
pub(super) fn is_host_pattern(pattern: &str) -> bool {
    pattern.len() <= 253
        && pattern.strip_prefix("*.").unwrap_or(pattern).split('.').all(|label| Name::new(label).is_ok())
}

/// True if a string is one plain path, or one with `/*` at its end.
pub(super) fn is_path_pattern(pattern: &str) -> bool {
    is_plain_path(pattern.strip_suffix("/*").map_or(pattern, |prefix| &pattern[..=prefix.len()]))
}

/// True if all servers read a path in the same way: it has no escapes, no parameters, and no empty or relative parts.
fn is_plain_path(path: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~:@+=,".contains(&byte);
    path.starts_with('/')
        && path.len() <= MAX_TEXT
        && path.bytes().all(is_allowed)
        && !path.contains("//")
        && !path.split('/').any(|part| part == "." || part == "..")
}
