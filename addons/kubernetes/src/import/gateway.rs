//! Ingresses and HTTPRoutes as one gateway.

use std::collections::{BTreeMap, BTreeSet};

use icefield_compose::starlark::{SourceList, enclose, indented, quote, unique_name};
use icefield_compose::yaml::Yaml;

use super::{Imported, Manifest, Project, SharedParts, number};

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

    /// Finds the workloads that are route backends.
    pub(super) fn find_routed(&mut self) {
        let rules = self.route_rules();
        let services = rules
            .iter()
            .flat_map(|rule| rule.backends.iter().map(|(name, ..)| (rule.origin.namespace.as_str(), *name)));
        let workloads = services.filter_map(|key| self.services.get(&key)).map(|index| &self.workloads[*index]);
        self.routed = workloads.map(|own| (own.manifest.namespace.clone(), own.name.clone())).collect();
    }

    /// True if a workload is a route backend.
    pub(super) fn is_routed(&self, workload: &Imported<'_>) -> bool {
        self.routed.contains(&(workload.manifest.namespace.clone(), workload.name.clone()))
    }

    /// Returns the Starlark expression for a route's `to`.
    fn target(&self, rule: &RouteRule<'_>) -> Option<String> {
        let mut targets = BTreeMap::new();
        for (service, port, weight) in rule.backends.iter().filter(|(.., weight)| *weight > 0) {
            let workload = &self.workloads[*self.services.get(&(rule.origin.namespace.as_str(), *service))?];
            let ports = &workload.exposure.ports;
            let port = ports.iter().find(|own| own.aliases.iter().any(|alias| alias == port))?;
            let suffix =
                if ports.len() == 1 || port.name == "http" { String::new() } else { format!(":{}", port.name) };
            targets.insert(quote(&(self.reference(workload, "") + &suffix)), (*weight).min(1000));
        }
        match targets.len() {
            0 | 1 => targets.into_keys().next(),
            _ => Some(enclose(
                "{",
                &targets.iter().map(|(name, weight)| format!("{name}: {weight}")).collect::<Vec<_>>(),
                "}",
            )),
        }
    }

    /// Returns the call of `gateway()` with its notes, if there are routes.
    pub(super) fn gateway(&self, shared: &mut SharedParts) -> Option<(String, Vec<String>)> {
        let mut routes = Vec::new();
        let mut notes = Vec::new();
        let mut patterns = BTreeSet::new();
        for rule in self.route_rules() {
            let pattern = &rule.pattern;
            let is_plain = !rule.pattern.contains(['(', '|', '[', '$', '^']);
            match self.target(&rule) {
                Some(to) if is_plain && patterns.insert(pattern.clone()) => {
                    routes.push(format!("route({}, to = {to})", quote(pattern)))
                }
                Some(_) if is_plain => notes.push(format!("skipped duplicate route for {pattern}")),
                Some(_) => notes.push(format!("skipped route {pattern}: regular expressions are not supported")),
                None => notes.push(format!("skipped route {pattern}: its backend is not an imported workload")),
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
            if !settings.is_empty() {
                notes.push(format!(
                    "SKIPPED these settings of {} (see `icefield docs route`): {}",
                    origin.name,
                    settings.join(", ")
                ));
            }
        }
        if routes.is_empty() {
            return (!notes.is_empty()).then(|| (String::new(), notes));
        }
        let mut arguments = SourceList::default();
        arguments.set("routes", format!("[\n{}]", indented(&routes)));
        self.tls(shared, &mut notes).into_iter().for_each(|tls| arguments.set("tls", tls));
        notes.push("listens on port 80 of every node; select nodes with `on`".into());
        let name = unique_name("public", |name| self.workloads.iter().any(|own| own.name == name));
        Some((format!("gateway({},\n{})", quote(&name), indented(&arguments.0)), notes))
    }

    fn tls(&self, shared: &mut SharedParts, notes: &mut Vec<String>) -> Option<String> {
        let mut origins = self.all("Ingress").chain(self.all("Gateway"));
        let is_ordered = |own: &Manifest| {
            own.yaml.at("metadata.annotations").as_map().iter().any(|(key, _)| key.starts_with("cert-manager.io/"))
        };
        if origins.clone().any(is_ordered) {
            notes.push("fill in your contact email for Let's Encrypt".into());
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
