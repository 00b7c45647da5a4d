//! Published ports. Nothing else needs declaring: services reach all ports of each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::load::port_range;
use super::service::{Role, ServiceReader};
use crate::notes::Severity::{Blocking, Changed, Info};
use crate::starlark::{SourceList, quote, unique_name};
use crate::yaml::Yaml;

const MAX_PORTS: usize = 1_000;
/// The container ports that are assumed to speak HTTP.
const HTTP_PORTS: [&str; 4] = ["80", "3000", "8000", "8080"];
/// The usual names of the service that browsers connect to, the most likely one first.
const WEBSITE_NAMES: [&str; 6] = ["proxy", "nginx", "web", "frontend", "app", "api"];

/// The container port that serves a project's website.
pub(super) struct WebsitePort {
    /// The Compose name of its service.
    service: String,
    target: String,
}

impl WebsitePort {
    /// Picks among the TCP ports that are published to everybody: port 80 of the host, else the only HTTP port of a service with one of
    /// [`WEBSITE_NAMES`], else the only one of the project.
    pub(super) fn find(services: &BTreeMap<String, Yaml>) -> Option<Self> {
        let mut candidates = BTreeSet::new();
        for (service, keys) in services {
            for port in keys.at("ports").as_list() {
                let [address, published, target, protocol] =
                    ["host_ip", "published", "target", "protocol"].map(|key| port.at(key).as_text());
                if !protocol.eq_ignore_ascii_case("tcp") || !is_wildcard(address) {
                    continue;
                }
                if published == "80" {
                    return Some(Self { service: service.clone(), target: target.to_owned() });
                }
                let is_only_port_of_site = WEBSITE_NAMES.contains(&service.as_str())
                    && keys.at("ports").as_list().len() == 1
                    && !target.ends_with("443");
                if HTTP_PORTS.contains(&target) || HTTP_PORTS.contains(&published) || is_only_port_of_site {
                    candidates.insert((service.as_str(), target));
                }
            }
        }
        if let Some(name) = WEBSITE_NAMES.into_iter().find(|name| candidates.iter().any(|(service, _)| service == name))
        {
            candidates.retain(|(service, _)| *service == name);
        }
        let (service, target) = candidates.pop_first()?;
        candidates.is_empty().then(|| Self { service: service.to_owned(), target: target.to_owned() })
    }
}

fn is_wildcard(address: &str) -> bool {
    address.is_empty() || address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

impl ServiceReader<'_, '_> {
    /// Reads `ports`. Each port defines a variable, which must not be one of `environment`.
    pub(super) fn ports(&mut self, environment: &Yaml) {
        let items = self.keys.take("ports").items();
        if self.draft.host_network && !items.is_empty() {
            return self.note(Info, "ports is ignored with host networking, as in Compose");
        }
        if items.len() > MAX_PORTS {
            return self.note(Blocking, format!("more than {MAX_PORTS} published ports; use network_mode: host"));
        }
        let mut names = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut ports = SourceList::default();
        let mut publish = SourceList::default();
        let mut routes = None;
        for mut item in items {
            let [address, published, target, protocol] =
                ["host_ip", "published", "target", "protocol"].map(|key| item.take(key).as_text().to_ascii_lowercase());
            self.report_unread("ports", &item);
            let inside = format!("{target}/{protocol}");
            if !matches!(target.parse::<u16>(), Ok(1..)) || !["tcp", "udp"].contains(&protocol.as_str()) {
                self.note(Blocking, format!("{inside} is not a TCP or UDP port"));
                continue;
            }
            let is_routed = protocol == "tcp" && is_wildcard(&address) && self.is_website(&target);
            // Such a port is usually a database's, published for development. Two branches could not share it either.
            if !is_routed && !self.project.publishes_ports {
                self.note(
                    Changed,
                    format!("port {inside} is open only within the project; `icefield import` shows how to publish it"),
                );
                continue;
            }
            let outside = if is_routed {
                None
            } else {
                let Some(outside) = self.node_port(&address, &published) else { continue };
                Some(outside)
            };
            // Files often publish a port once for IPv4 and once for IPv6.
            if !seen.insert((inside.clone(), outside.clone())) {
                continue;
            }
            // The name only decides whether `icefield dev` prints a URL, and the default port of a route.
            let is_http = protocol == "tcp"
                && (is_routed || HTTP_PORTS.contains(&target.as_str()))
                && environment.get("PORT_HTTP").is_none()
                && !names.contains("http");
            let wanted = if is_http { "http".to_owned() } else { format!("{protocol}-{target}") };
            let name = unique_name(&wanted, |name| names.contains(name));
            ports.entry(&name, quote(&inside));
            if let Some(outside) = outside {
                publish.entry(&name, outside);
            } else {
                self.note(Changed, format!("port {target} is served by the gateway instead of being published"));
                routes = Some(format!("[route(\"/*\", to = {})]", quote(&format!("{}:{name}", self.draft.name))));
            }
            names.insert(name);
        }
        self.draft.arguments.group("ports", "{", &ports.0, "}");
        self.draft.container.group("publish", "{", &publish.0, "}");
        if let Some(routes) = routes {
            self.draft.arguments.set("routes", routes);
        }
    }

    fn is_website(&self, target: &str) -> bool {
        let Some(website) = &self.project.website else { return false };
        self.draft.role == Role::Service && website.service == self.compose_name && website.target == target
    }

    /// Returns the value for `publish`; `None` if it would open the port to more clients than Compose does.
    fn node_port(&mut self, address: &str, published: &str) -> Option<String> {
        let parsed = address.parse::<IpAddr>().ok();
        let is_loopback = parsed.is_some_and(|address| address.is_loopback());
        if !address.is_empty() && !is_loopback && !parsed.is_some_and(|address| address.is_unspecified()) {
            self.note(Blocking, format!("ports cannot be published on {address} alone; use 127.0.0.1 or no address"));
            return None;
        }
        if !["", "0.0.0.0", "127.0.0.1"].contains(&address) {
            let instead = if is_loopback { "127.0.0.1" } else { "all IPv4 addresses" };
            self.note(Changed, format!("ports are published on {instead} instead of {address}"));
        }
        let Some(range) = port_range(if published.is_empty() { "0" } else { published }) else {
            self.note(Blocking, format!("invalid published port {published}"));
            return None;
        };
        let mut number = *range.start();
        if self.draft.replicas > 1 && range.len() > 1 {
            self.note(Changed, format!("the cluster picks each replica's port, which may be outside {published}"));
            number = 0;
        } else if self.draft.replicas > 1 && number > 0 {
            self.note(Changed, "replicas with a fixed published port need a node each; use a gateway()");
        }
        match (number, is_loopback) {
            (0, false) => Some("dynamic()".to_owned()),
            (0, true) => {
                self.note(Blocking, "a port on 127.0.0.1 needs a fixed published number");
                None
            }
            (_, false) => Some(number.to_string()),
            (_, true) => Some(quote(&format!("127.0.0.1:{number}"))),
        }
    }
}
