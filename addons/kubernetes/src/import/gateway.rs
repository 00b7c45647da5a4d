//! Ingresses, HTTPRoutes, and Services of the types NodePort and LoadBalancer as one gateway.

use std::collections::{BTreeMap, BTreeSet};

use icefield_compose::notes::Notes;
use icefield_compose::notes::Severity::{Blocking, Changed, Info};
use icefield_compose::starlark::{SourceList, enclose, indented, quote, unique_name};
use icefield_compose::yaml::Yaml;

use super::network::{port_number, service_ports, target_of};
use super::{Manifest, Project, SharedParts, number, scalars};

/// The first port for Services without a `nodePort`. It is in Kubernetes' range for them, and above Icefield's dynamic ports.
const FIRST_NODE_PORT: u16 = 32_000;

/// The gateway of a project.
pub(super) struct ImportedGateway {
    pub(super) name: String,
    /// The call of `gateway()`; empty if nothing is exposed.
    pub(super) source: String,
    /// The indices of the workloads that it calls.
    pub(super) backends: BTreeSet<usize>,
}

/// A path of an Ingress, or a match of an HTTPRoute.
struct RouteRule<'a> {
    origin: &'a Manifest,
    pattern: String,
    /// The name of each Service, its port, and its weight.
    backends: Vec<(&'a str, &'a str, u32)>,
}

fn pattern(host: &str, path: &str, kind: &str) -> String {
    match (path.trim_end_matches('/'), kind) {
        (_, "Exact") => format!("{host}{path}"),
        ("", _) if !host.is_empty() => host.to_owned(),
        (path, _) => format!("{host}{path}/*"),
    }
}

fn ingress_backend(backend: &Yaml) -> Vec<(&str, &str, u32)> {
    let first = |paths: &[&str]| {
        paths.iter().map(|path| backend.at(path).as_text()).find(|text| !text.is_empty()).unwrap_or_default()
    };
    vec![(
        first(&["service.name", "serviceName"]),
        first(&["service.port.name", "service.port.number", "servicePort"]),
        1,
    )]
}

impl<'a> Project<'a> {
    fn route_rules(&self) -> Vec<RouteRule<'a>> {
        let mut all = Vec::new();
        for origin in self.all("Ingress") {
            for rule in origin.yaml.at("spec.rules").as_list() {
                all.extend(rule.at("http.paths").as_list().iter().map(|path| RouteRule {
                    origin,
                    pattern: pattern(
                        rule.at("host").as_text(),
                        path.at("path").as_text(),
                        path.at("pathType").as_text(),
                    ),
                    backends: ingress_backend(path.at("backend")),
                }));
            }
            let fallback = origin.yaml.at("spec").get("defaultBackend");
            all.extend(fallback.map(|backend| RouteRule {
                origin,
                pattern: "/*".into(),
                backends: ingress_backend(backend),
            }));
        }
        let or_any = |list: &'a Yaml| Some(list.as_list()).filter(|items| !items.is_empty()).unwrap_or(&[Yaml::Null]);
        for origin in self.all("HTTPRoute") {
            for rule in origin.yaml.at("spec.rules").as_list() {
                let backend = |own: &'a Yaml| {
                    (own.at("name").as_text(), own.at("port").as_text(), number(own.at("weight")).unwrap_or(1))
                };
                let backends: Vec<_> = rule.at("backendRefs").as_list().iter().take(16).map(backend).collect();
                // The API allows no more of either.
                for host in or_any(origin.yaml.at("spec.hostnames")).iter().take(16) {
                    all.extend(or_any(rule.at("matches")).iter().take(64).map(|own| RouteRule {
                        origin,
                        pattern: pattern(host.as_text(), own.at("path.value").as_text(), own.at("path.type").as_text()),
                        backends: backends.clone(),
                    }));
                }
            }
        }
        all
    }

    /// Returns the Starlark expression for a route's `to`, and adds its workloads to `backends`.
    fn target(&self, rule: &RouteRule<'_>, backends: &mut BTreeSet<usize>) -> Option<String> {
        let namespace = &rule.origin.namespace;
        let mut targets = BTreeMap::new();
        for (service, port, weight) in rule.backends.iter().filter(|(.., weight)| *weight > 0) {
            let mut ports = self.find("Service", namespace, service)?.at("spec.ports").as_list().iter();
            let port = ports.find(|own| own.at("name").as_text() == *port || own.at("port").as_text() == *port)?;
            let behind = self.behind(namespace, service);
            let replicas = |index: &usize| {
                u64::from(number(self.workloads[*index].manifest.yaml.at("spec.replicas")).unwrap_or(1))
            };
            let total: u64 = behind.iter().map(replicas).sum();
            // A Service balances over pods, so its workloads split its weight by their replicas.
            let weight = u64::from(if rule.backends.len() == 1 { 100 } else { *weight });
            for index in behind.iter().filter(|index| replicas(index) > 0 || total == 0) {
                let workload = &self.workloads[*index];
                let Some(port) = workload.exposure.port(target_of(port)) else { continue };
                let suffix = if workload.exposure.ports.len() == 1 { String::new() } else { format!(":{}", port.name) };
                let share = weight * replicas(index) / total.max(1);
                targets.insert(quote(&(self.reference(workload, "") + &suffix)), share.clamp(1, 1000));
                backends.insert(*index);
            }
        }
        if targets.len() <= 1 {
            return targets.into_keys().next();
        }
        let entries: Vec<_> = targets.iter().map(|(name, weight)| format!("{name}: {weight}")).collect();
        Some(enclose("{", &entries, "}"))
    }

    pub(super) fn gateway(&self, shared: &mut SharedParts) -> ImportedGateway {
        let is_taken = |name: &str| {
            self.workloads.iter().any(|own| own.name == name) || self.all("Service").any(|own| own.name == name)
        };
        let name = unique_name("public", is_taken);
        let mut backends = BTreeSet::new();
        let mut routes = self.http_routes(&mut backends, &mut shared.notes);
        let host_ports = self.workloads.iter().flat_map(|own| &own.exposure.ports).filter_map(|port| port.host_port);
        let mut taken: BTreeSet<_> = host_ports.flat_map(|port| [(port, "tcp"), (port, "udp")]).collect();
        let mut arguments = SourceList::default();
        if !routes.is_empty() {
            let mut ports = vec![80];
            if let Some(tls) = self.tls(shared) {
                arguments.set("tls", tls);
                ports.push(443);
            }
            for port in ports {
                if taken.insert((port, "tcp")) {
                    shared.notes.add(
                        Info,
                        "gateway",
                        format!("listens on port {port} of every node; select nodes with `on`"),
                    );
                } else {
                    shared.notes.add(
                        Blocking,
                        "gateway",
                        format!("a workload also takes port {port} of its node; move one of them"),
                    );
                }
            }
        }
        for service in self.all("Service") {
            routes.extend(self.stream_routes(service, &mut taken, &mut backends, &mut shared.notes));
        }
        arguments.set("routes", format!("[\n{}]", indented(&routes)));
        let source = if routes.is_empty() {
            String::new()
        } else {
            format!("\ngateway({},\n{})\n", quote(&name), indented(&arguments.0))
        };
        ImportedGateway { name, source, backends }
    }

    /// Returns the routes for a Service that is reachable from outside. Unlike `publish`, they are on every node, and let several
    /// replicas share one. `taken` has the numbers and protocols that are in use on the nodes.
    fn stream_routes(
        &self,
        service: &Manifest,
        taken: &mut BTreeSet<(u16, &str)>,
        backends: &mut BTreeSet<usize>,
        notes: &mut Notes,
    ) -> Vec<String> {
        let subject = service.subject();
        let spec = service.yaml.at("spec");
        let is_balancer = spec.at("type").as_text() == "LoadBalancer" || !spec.at("externalIPs").as_list().is_empty();
        let is_internal = |(key, value): &(String, Yaml)| {
            key.contains("internal") && value.as_text() != "false" || value.as_text().eq_ignore_ascii_case("internal")
        };
        let mut routes = Vec::new();
        if is_balancer && service.yaml.at("metadata.annotations").as_map().iter().any(is_internal) {
            notes.add(
                Blocking,
                &subject,
                "an internal load balancer is not exposed; add a route() with allow for its clients",
            );
            return routes;
        }
        if !is_balancer && spec.at("type").as_text() != "NodePort" {
            return routes;
        }
        let clients: Vec<_> = scalars(spec.at("loadBalancerSourceRanges")).into_iter().map(quote).collect();
        let reserved: BTreeSet<_> =
            self.all("Service").flat_map(service_ports).filter_map(|port| port_number(port.at("nodePort"))).collect();
        for port in service_ports(service) {
            let protocol = if port.at("protocol").as_text() == "UDP" { "udp" } else { "tcp" };
            let own = port.at("port").as_text();
            let balancer_port = if is_balancer { port_number(port.at("port")) } else { None };
            let wanted = [balancer_port, port_number(port.at("nodePort"))];
            let free = (FIRST_NODE_PORT..=u16::MAX).filter(|number| !reserved.contains(number));
            let Some(number) =
                wanted.into_iter().flatten().chain(free).find(|number| taken.insert((*number, protocol)))
            else {
                continue;
            };
            let backend = (service.name.as_str(), port.get("name").map_or(own, Yaml::as_text), 1);
            let rule = RouteRule { origin: service, pattern: format!("{number}/{protocol}"), backends: vec![backend] };
            let Some(to) = self.target(&rule, backends) else { continue };
            let mut arguments = SourceList(vec![quote(&rule.pattern)]);
            arguments.set("to", to);
            arguments.group("allow", "[", &clients, "]");
            routes.push(enclose("route(", &arguments.0, ")"));
            let severity = if is_balancer { Changed } else { Info };
            notes.add(
                severity,
                &subject,
                format!("port {own} is open at {} of every node, through the gateway", rule.pattern),
            );
        }
        routes
    }

    fn http_routes(&self, backends: &mut BTreeSet<usize>, notes: &mut Notes) -> Vec<String> {
        let mut routes = Vec::new();
        let mut patterns = BTreeSet::new();
        for rule in self.route_rules() {
            let pattern = &rule.pattern;
            let subject = rule.origin.subject();
            if pattern.contains(['(', '|', '[', '$', '^']) {
                notes.add(
                    Blocking,
                    &subject,
                    format!("skipped route {pattern}: regular expressions are not supported"),
                );
            } else if !patterns.insert(pattern.clone()) {
                notes.add(Changed, &subject, format!("skipped duplicate route for {pattern}"));
            } else if let Some(to) = self.target(&rule, backends) {
                routes.push(format!("route({}, to = {to})", quote(pattern)));
            } else {
                notes.add(
                    Blocking,
                    &subject,
                    format!("skipped route {pattern}: its backend is not an imported workload"),
                );
            }
        }
        for origin in self.all("Ingress").chain(self.all("HTTPRoute")) {
            let annotations = origin.yaml.at("metadata.annotations").as_map().iter().map(|(key, _)| key.as_str());
            let rules = origin.yaml.at("spec.rules").as_list().iter();
            let filters =
                rules.clone().flat_map(|rule| rule.at("filters").as_list()).map(|filter| filter.at("type").as_text());
            let matches =
                rules.flat_map(|rule| rule.at("matches").as_list()).flat_map(Yaml::as_map).map(|(key, _)| key.as_str());
            let is_setting = |key: &&str| key.contains("ingress.") && !key.ends_with("ingress.class");
            let settings: Vec<&str> =
                annotations.filter(is_setting).chain(filters).chain(matches.filter(|key| *key != "path")).collect();
            for setting in settings {
                // Without these, a route is open to all, or its backend gets requests that it does not understand.
                let is_essential = ["auth", "source-range", "rewrite", "backend-protocol"]
                    .iter()
                    .any(|word| setting.to_lowercase().contains(word));
                let severity = if is_essential { Blocking } else { Changed };
                notes.add(severity, &origin.subject(), format!("{setting} is ignored; see `icefield docs route`"));
            }
        }
        routes
    }

    fn tls(&self, shared: &mut SharedParts) -> Option<String> {
        let mut origins = self.all("Ingress").chain(self.all("Gateway"));
        let is_ordered = |own: &Manifest| {
            own.yaml.at("metadata.annotations").as_map().iter().any(|(key, _)| key.starts_with("cert-manager.io/"))
        };
        if origins.clone().any(is_ordered) {
            shared.notes.add(Blocking, "gateway", "fill in your contact email for Let's Encrypt in acme()");
            return Some("acme(\"ops@example.com\")".into());
        }
        let names = origins.by_ref().flat_map(|own| {
            let listeners =
                own.yaml.at("spec.listeners").as_list().iter().flat_map(|own| own.at("tls.certificateRefs").as_list());
            listeners
                .map(|own| own.at("name"))
                .chain(own.yaml.at("spec.tls").as_list().iter().map(|own| own.at("secretName")))
        });
        let names: BTreeSet<&str> = names.map(Yaml::as_text).filter(|name| !name.is_empty()).collect();
        let secrets: Vec<String> = names
            .into_iter()
            .map(|name| {
                self.named_secret(
                    shared,
                    None,
                    &icefield_compose::starlark::valid_name(name),
                    &format!("tls.crt and tls.key of the Secret {name}"),
                )
            })
            .collect();
        if secrets.len() > 1 { Some(enclose("[", &secrets, "]")) } else { secrets.into_iter().next() }
    }
}
