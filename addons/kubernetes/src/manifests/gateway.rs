//! Compiles gateways to Gateway API and cert-manager resources.

use std::collections::BTreeMap;

use icefield_platforms::workload::listening_ports;
use icefield_spec::{AcmeChallenge, Backend, Gateway, GatewayTls, Port, Route, RouteAction, SecretName, ServiceName};
use serde_json::{Value, json};

use super::controller::short_hash;
use super::{Compiler, Object, ObjectId, SecretKind};

pub(super) const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
const CERT_MANAGER: &str = "cert-manager.io/v1";
/// The maximum number of rules of one HTTPRoute.
const MAX_ROUTE_RULES: usize = 16;

fn parent(gateway: &ServiceName, listener: &str) -> Value {
    json!({ "name": gateway.name(), "sectionName": listener })
}

impl Compiler<'_> {
    pub(super) fn gateway(&mut self, name: &ServiceName, gateway: &Gateway) {
        let Gateway {
            routes,
            streams,
            tls,
            allow_http,
            trusted_proxies,
            floating_ip,
            connections,
            idle_timeout,
            send_timeout,
            access_log: _,
            domain: _,
        } = gateway;
        let class = self.options.gateway_class.clone();
        self.findings.differs(
            "gateway()",
            format!("proxies, their placement and access logs are managed by GatewayClass {class}"),
        );
        self.findings.differ([
            (floating_ip.is_some(), "floating_ip", "the GatewayClass assigns the address instead"),
            (idle_timeout.is_some(), "idle_timeout", "the GatewayClass's settings apply instead"),
            (send_timeout.is_some(), "send_timeout", "the GatewayClass's settings apply instead"),
            (!trusted_proxies.is_empty(), "trusted_proxies", "the GatewayClass's settings apply instead"),
            (
                *connections != Gateway::DEFAULT_MAX_CONNECTIONS,
                "connections",
                "the GatewayClass's settings apply instead",
            ),
        ]);
        // The controller names the gateway's own objects like this, and Istio trusts that identity.
        self.claim(ObjectId::new("ServiceAccount", &self.namespace_of(name), &format!("{}-{class}", name.name())));
        let ports = &self.spec.services[name].unit.ports;
        let mut listeners = Vec::new();
        for (port, declared) in ports {
            let mut listener = json!({ "name": port, "port": declared.number() });
            listener["protocol"] = match (streams.get(port), port.as_str(), tls) {
                (Some(stream), ..) => {
                    let protocol = if matches!(declared, Port::Udp(_)) { "UDP" } else { "TCP" };
                    self.reject_access_control(stream.clients.is_open());
                    let rules =
                        json!([{ "backendRefs": self.backends(name, &stream.to, &format!("{protocol}Route")) }]);
                    let route = json!({ "parentRefs": [parent(name, port.as_str())], "rules": rules });
                    let meta = self.meta_of(name, &format!("-{port}"));
                    self.emit(Object::custom(GATEWAY_API, &format!("{protocol}Route"), &meta, route));
                    protocol
                }
                (None, Gateway::HTTPS, Some(tls)) => {
                    listener["tls"] =
                        json!({ "mode": "Terminate", "certificateRefs": self.certificates(name, gateway, tls) });
                    "HTTPS"
                }
                (None, Gateway::HTTP, _) => "HTTP",
                _ => continue,
            }
            .into();
            listeners.push(listener);
        }
        let spec = json!({ "gatewayClassName": class, "listeners": listeners });
        self.emit(Object::custom(GATEWAY_API, "Gateway", &self.meta_of(name, ""), spec));

        let https = if tls.is_some() { ports.get(Gateway::HTTPS).and_then(|port| port.number()) } else { None };
        let mut parents: Vec<Value> = https.iter().map(|_| parent(name, Gateway::HTTPS)).collect();
        match https {
            _ if !ports.contains_key(Gateway::HTTP) => {}
            Some(port) if !allow_http => {
                let redirect = json!({ "scheme": "https", "port": port, "statusCode": 301 });
                let rules = json!([{ "filters": [{ "type": "RequestRedirect", "requestRedirect": redirect }] }]);
                let route = json!({ "parentRefs": [parent(name, Gateway::HTTP)], "rules": rules });
                self.emit(Object::custom(GATEWAY_API, "HTTPRoute", &self.meta_of(name, "-to-https"), route));
            }
            _ => parents.push(parent(name, Gateway::HTTP)),
        }
        self.http_routes(name, routes, &parents);
    }

    fn http_routes(&mut self, name: &ServiceName, routes: &[Route], parents: &[Value]) {
        let mut by_host: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for route in routes {
            by_host.entry(&route.host).or_default().push(self.rule(name, route));
        }
        for (host, rules) in by_host {
            self.findings.differ([(
                host.starts_with("*."),
                "route(\"*.…\")",
                "the wildcard also matches multiple DNS labels",
            )]);
            for (number, rules) in rules.chunks(MAX_ROUTE_RULES).enumerate() {
                let mut route = json!({ "parentRefs": parents, "rules": rules });
                if !host.is_empty() {
                    route["hostnames"] = json!([host]);
                }
                let meta = self.meta_of(name, &format!("-{}", short_hash(&(host, number))));
                self.emit(Object::custom(GATEWAY_API, "HTTPRoute", &meta, route));
            }
        }
    }

    fn reject_access_control(&mut self, is_open: bool) {
        if !is_open {
            self.findings.reject(
                "route(allow, deny, auth)",
                "not supported by the Gateway API, so the route would be open to all",
            );
        }
    }

    fn rule(&mut self, name: &ServiceName, route: &Route) -> Value {
        let Route {
            host: _,
            path,
            to,
            strip,
            http2,
            request_headers,
            response_headers,
            max_body,
            timeout,
            rate_limit,
            clients,
            auth,
            compress,
            fallback,
            sticky,
        } = route;
        self.reject_access_control(clients.is_open() && auth.is_none());
        self.findings.differ([
            (*http2, "route(http2)", "only applies to ports named grpc"),
            (max_body.is_some(), "route(max_body)", "request body size is NOT LIMITED"),
            (rate_limit.is_some(), "route(rate_limit)", "requests are NOT RATE LIMITED"),
            (sticky.is_some(), "route(sticky)", "clients are NOT KEPT on one replica"),
            (*compress, "route(compress)", "responses are not compressed"),
            (fallback.is_some(), "route(fallback)", "the gateway returns an error when no replica is available"),
            (timeout.is_some(), "route(timeout)", "applies to the whole response, not just its headers"),
        ]);
        let prefix = path.strip_suffix("/*");
        let or_root = |path: &str| if path.is_empty() { "/".to_owned() } else { path.to_owned() };
        let kind = if prefix.is_some() { "PathPrefix" } else { "Exact" };
        let mut rule = json!({ "matches": [{ "path": { "type": kind, "value": or_root(prefix.unwrap_or(path)) } }] });
        let mut filters = Vec::new();
        filters.extend(header_filter("RequestHeaderModifier", "requestHeaderModifier", request_headers));
        filters.extend(header_filter("ResponseHeaderModifier", "responseHeaderModifier", response_headers));
        match to {
            RouteAction::Forward(backends) => {
                rule["backendRefs"] = self.backends(name, backends, "HTTPRoute").into();
                if let Some(strip) = strip {
                    let rest = or_root(prefix.unwrap_or(path).strip_prefix(strip.as_str()).unwrap_or_default());
                    let path = match prefix {
                        Some(_) => json!({ "type": "ReplacePrefixMatch", "replacePrefixMatch": rest }),
                        None => json!({ "type": "ReplaceFullPath", "replaceFullPath": rest }),
                    };
                    filters.push(json!({ "type": "URLRewrite", "urlRewrite": { "path": path } }));
                }
            }
            RouteAction::Redirect { url, status } => {
                filters.push(json!({ "type": "RequestRedirect", "requestRedirect": self.redirect(url, *status) }));
            }
            RouteAction::Page(_) => self.findings.differs("page()", "the gateway returns an error instead of the page"),
        }
        if !filters.is_empty() {
            rule["filters"] = filters.into();
        }
        if let Some(timeout) = timeout {
            // Each number of a duration has at most five digits (GEP-2257).
            let millis = timeout.get();
            let text = if millis < 100_000 {
                format!("{millis}ms")
            } else {
                format!("{}s", millis.div_ceil(1000).min(99_999))
            };
            rule["timeouts"] = json!({ "request": text });
        }
        rule
    }

    fn redirect(&mut self, url: &str, status: u16) -> Value {
        let common = if matches!(status, 301 | 308) { 301 } else { 302 };
        self.findings.differ([(
            common != status,
            "redirect(status)",
            "mapped to 301 or 302, which every gateway supports",
        )]);
        let mut redirect = json!({ "statusCode": common });
        let mut path = url;
        if let Some((scheme, rest)) = url.split_once("://") {
            let authority;
            (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
            redirect["scheme"] = scheme.into();
            redirect["hostname"] = host.into();
            if let Ok(port) = port.parse::<u16>() {
                redirect["port"] = port.into();
            }
        }
        if path.contains(['?', '#']) {
            self.findings.reject("redirect()", "the Gateway API does not support a query or fragment");
        }
        if !path.is_empty() {
            redirect["path"] = json!({ "type": "ReplaceFullPath", "replaceFullPath": path });
        }
        redirect
    }

    /// Returns the backend references, and emits ReferenceGrants for those in other namespaces.
    fn backends(&mut self, gateway: &ServiceName, backends: &[Backend], kind: &str) -> Vec<Value> {
        let mut references = Vec::new();
        for backend in backends {
            let name = &backend.service;
            let ports = self.spec.services.get(name).map(|service| listening_ports(&service.unit)).unwrap_or_default();
            let mut reference =
                json!({ "name": name.name(), "port": backend.port_of(&ports), "weight": backend.weight });
            if name.namespace() != gateway.namespace() {
                reference["namespace"] = self.namespace_of(name).into();
                let from = json!({ "group": "gateway.networking.k8s.io", "kind": kind, "namespace": self.namespace_of(gateway) });
                let meta = self.meta_of(name, &format!("-{}", short_hash(&from)));
                let grant = json!({ "from": [from], "to": [{ "group": "", "kind": "Service", "name": name.name() }] });
                self.emit_shared(Object::custom("gateway.networking.k8s.io/v1beta1", "ReferenceGrant", &meta, grant));
            }
            references.push(reference);
        }
        references
    }

    /// Returns the references to the Secrets with the certificates, and emits the objects that order them.
    fn certificates(&mut self, name: &ServiceName, gateway: &Gateway, tls: &GatewayTls) -> Vec<Value> {
        let issuer = match tls {
            GatewayTls::Secrets { secrets } => {
                secrets.iter().for_each(|secret| self.need_secret(name, secret, SecretKind::Certificate));
                return secrets.iter().map(|secret: &SecretName| json!({ "name": secret })).collect();
            }
            GatewayTls::SelfSigned {} => json!({ "selfSigned": {} }),
            GatewayTls::Acme(acme) => {
                match acme.challenge {
                    AcmeChallenge::Http => {}
                    AcmeChallenge::TlsAlpn => self.findings.differs("acme(challenge)", "cert-manager uses HTTP-01"),
                    AcmeChallenge::Dns(_) => self.findings.reject(
                        "acme(dns)",
                        "the providers of lego are not translated; provide the certificate as a secret",
                    ),
                }
                let solver =
                    json!({ "http01": { "gatewayHTTPRoute": { "parentRefs": [parent(name, Gateway::HTTP)] } } });
                let account = json!({ "name": format!("{}-acme", name.name()) });
                json!({ "acme": { "email": acme.email, "server": acme.directory, "privateKeySecretRef": account, "solvers": [solver] } })
            }
        };
        self.findings.differs("tls", "the cluster needs cert-manager");
        let meta = self.meta_of(name, "");
        let secret = format!("{}-certificate", name.name());
        let hosts: Vec<&str> = gateway.hosts().into_iter().collect();
        let hosts = if hosts.is_empty() { vec!["localhost"] } else { hosts };
        let certificate = json!({ "secretName": secret, "dnsNames": hosts, "issuerRef": { "name": name.name() } });
        self.emit(Object::custom(CERT_MANAGER, "Issuer", &meta, issuer));
        self.emit(Object::custom(CERT_MANAGER, "Certificate", &meta, certificate));
        vec![json!({ "name": secret })]
    }
}

fn header_filter(kind: &str, field: &str, headers: &BTreeMap<String, String>) -> Option<Value> {
    let (remove, set): (Vec<_>, Vec<_>) = headers.iter().partition(|(_, value)| value.is_empty());
    let set: Vec<Value> = set.into_iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
    let remove: Vec<&String> = remove.into_iter().map(|(name, _)| name).collect();
    (!headers.is_empty()).then(|| json!({ "type": kind, field: { "set": set, "remove": remove } }))
}
