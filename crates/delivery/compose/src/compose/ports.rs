//! Ports. A service's name resolves to its node, so a port that others use must have the same number there.

use std::collections::{BTreeMap, BTreeSet};

use super::service::{ServiceDraft, ServiceReader};
use crate::starlark::{SourceList, quote, unique_name};
use crate::yaml::Yaml;

const MAX_PORTS: usize = 64;
/// The lowest port that a node can open without root.
const FIRST_UNPRIVILEGED: u16 = 1024;
/// The port on which the nodes of `icefield dev` answer DNS.
const DEV_DNS_PORT: u16 = 8053;
/// The ports of well-known images: the port, its name, and the last part of each image's name.
const WELL_KNOWN_PORTS: [(u16, &str, &[&str]); 14] = [
    (80, "http", &["nginx", "httpd", "caddy", "wordpress", "nextcloud"]),
    (2181, "zookeeper", &["zookeeper", "cp-zookeeper"]),
    (3000, "http", &["grafana", "gitea"]),
    (3306, "mysql", &["mysql", "mariadb"]),
    (4222, "nats", &["nats"]),
    (5432, "postgres", &["postgres", "postgresql", "postgis", "pgvector", "timescaledb"]),
    (5672, "amqp", &["rabbitmq"]),
    (6379, "redis", &["redis", "valkey"]),
    (8080, "http", &["adminer", "keycloak"]),
    (9090, "http", &["prometheus"]),
    (9092, "kafka", &["kafka", "cp-kafka"]),
    (9200, "http", &["elasticsearch", "opensearch"]),
    (11211, "memcached", &["memcached"]),
    (27017, "mongo", &["mongo"]),
];

/// A mapping from a host port to a container port.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct PortMapping {
    /// The host port; `None` if it is allocated dynamically.
    node: Option<u16>,
    inner: u16,
    is_udp: bool,
}

impl ServiceReader<'_> {
    pub(crate) fn ports(&mut self) {
        let is_host = |mode: &str| ["host", "bridge"].contains(&mode).then_some(mode == "host");
        self.draft.host_network = self.setting("network_mode", is_host).unwrap_or(false);
        for key in ["ports", "expose"] {
            for mut item in self.list(key) {
                let text = if matches!(item, Yaml::Map(_)) {
                    let fields = ["published", "target", "protocol"].map(|field| self.text(item.take(field), key));
                    self.report_unread(&item, "ports.");
                    let [published, target, protocol] = fields.map(Option::unwrap_or_default);
                    format!("{published}:{target}/{protocol}")
                } else {
                    self.text(item, key).unwrap_or_default()
                };
                match parse(&text).filter(|ports| ports.len() + self.draft.ports.len() <= MAX_PORTS) {
                    Some(ports) => self.draft.ports.extend(ports),
                    None => self.note(format!("port {text} is skipped: it is malformed, or there are too many ports")),
                }
                if text.matches(':').count() > 1 {
                    self.note(format!("port {text} is published on the node's address, not only on the given one"));
                }
            }
            if key == "ports" {
                self.draft.published_ports = self.draft.ports.len();
            }
        }
    }
}

/// Parses `[[ADDRESS:]NODE:]INNER[/PROTOCOL]`, in which the numbers may be ranges.
fn parse(text: &str) -> Option<Vec<PortMapping>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range = first.parse::<u16>().ok().filter(|first| *first > 0)?..=last.parse().ok()?;
        (1..=MAX_PORTS).contains(&range.len()).then_some(range)
    };
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = numbers.rsplit(':');
    if !["", "tcp", "udp"].contains(&protocol) {
        return None;
    }
    let inner = range(parts.next()?)?;
    let mut nodes = match parts.next() {
        None | Some("" | "0") => None,
        Some(node) => Some(range(node).filter(|node| node.len() >= inner.len())?),
    };
    let is_udp = protocol == "udp";
    Some(inner.map(|inner| PortMapping { node: nodes.as_mut().and_then(Iterator::next), inner, is_udp }).collect())
}

/// Returns the services that others refer to, each with the ports that are named with it, as in `db:5432`.
pub(crate) fn references(drafts: &[ServiceDraft]) -> BTreeMap<String, BTreeSet<u16>> {
    let names: BTreeSet<_> = drafts.iter().map(|draft| draft.compose_name.as_str()).collect();
    let mut found = BTreeMap::<String, BTreeSet<u16>>::new();
    for draft in drafts {
        for (name, _) in &draft.dependencies {
            found.entry(name.clone()).or_default();
        }
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.:".contains(c);
        for text in &draft.texts {
            for word in text.replace("http://", " http:").split(is_separator) {
                let address = word.strip_prefix("http:");
                let mut parts = address.unwrap_or(word).split(':');
                let Some(host) = parts.next().filter(|host| names.contains(host)) else { continue };
                let port = parts.next().map_or(address.map(|_| 80), |port| port.parse().ok().filter(|port| *port > 0));
                if port.is_some() || host != draft.compose_name {
                    found.entry(host.to_owned()).or_default().extend(port);
                }
            }
        }
    }
    found
}

impl ServiceDraft {
    /// Adds the ports that other services need, and writes all ports. `named` is `None` if nobody refers to the service.
    pub(crate) fn declare_ports(&mut self, named: Option<&BTreeSet<u16>>) {
        let mut wanted = self.ports.clone();
        self.ports.truncate(self.published_ports);
        let image = self.image.split('@').next().and_then(|name| name.rsplit('/').next()?.split(':').next());
        let known = WELL_KNOWN_PORTS.iter().find(|(.., images)| image.is_some_and(|image| images.contains(&image)));
        let guessed = if wanted.is_empty() { known.map(|(port, ..)| port) } else { None };
        let numbers = named.into_iter().flatten().take(MAX_PORTS).chain(guessed);
        let numbers: Vec<_> = numbers.filter(|number| wanted.iter().all(|port| port.inner != **number)).collect();
        wanted.extend(numbers.into_iter().map(|inner| PortMapping { node: None, inner: *inner, is_udp: false }));
        for (index, port) in wanted.into_iter().enumerate() {
            let fixed = PortMapping { node: Some(port.inner), ..port };
            let is_published = index < self.published_ports;
            let conflicting = self.ports.iter().find(|other| (other.node, other.is_udp) == (fixed.node, fixed.is_udp));
            if conflicting == Some(&fixed) || (named.is_none() && is_published) {
                continue;
            }
            if conflicting.is_some() || (named.is_none() && port.inner < FIRST_UNPRIVILEGED) {
                self.notes.push(format!("other services cannot reach its port {} by that number", port.inner));
            } else {
                self.ports.push(fixed);
            }
        }
        if self.host_network {
            self.ports.iter_mut().for_each(|port| port.node = Some(port.inner));
            self.container.set("network", quote("host"));
        } else if self.ports.is_empty() {
            self.notes.push("no ports detected; other services can reach only those listed in ports".to_owned());
        }
        self.write_ports();
    }

    fn write_ports(&mut self) {
        let mut ports = SourceList::default();
        let mut publish = SourceList::default();
        let mut names = BTreeSet::new();
        for (index, port) in self.ports.iter().enumerate().filter(|(index, port)| !self.ports[..*index].contains(port))
        {
            let known = WELL_KNOWN_PORTS.iter().find(|(number, ..)| *number == port.inner);
            let protocol = if port.is_udp { "udp" } else { "tcp" };
            let mut name =
                known.map_or_else(|| format!("{protocol}-{}", port.inner), |(_, name, _)| (*name).to_owned());
            if names.contains(&name) && index >= self.published_ports {
                name += "-internal";
            }
            let name = unique_name(&name, |name| names.contains(name));
            let has_twin = self.ports.iter().any(|other| other.node == port.node && other.is_udp != port.is_udp);
            match port.node {
                None => ports.entry(&name, "dynamic()"),
                Some(number) if port.is_udp || has_twin => ports.entry(&name, quote(&format!("{number}/{protocol}"))),
                Some(number) => ports.entry(&name, number),
            }
            if port.node != Some(port.inner) {
                publish.entry(&name, port.inner);
            }
            if let Some(number) = port.node.filter(|number| *number < FIRST_UNPRIVILEGED) {
                self.notes.push(format!("privileged port {number} requires a node whose agent runs as root"));
            }
            if port.node == Some(DEV_DNS_PORT) {
                self.notes.push(format!("`icefield dev` uses port {DEV_DNS_PORT} for DNS; choose another port"));
            }
            names.insert(name);
        }
        self.container.group("publish", "{", &publish.0, "}");
        let mut first = SourceList::default();
        first.group("ports", "{", &ports.0, "}");
        self.arguments.0.splice(..0, first.0);
    }
}

/// Returns a node count that fits all replicas without host port conflicts.
pub(crate) fn nodes_needed(drafts: &[ServiceDraft]) -> u64 {
    // Each service takes the nodes after the last one on which any of its ports is taken.
    let mut taken = BTreeMap::<u16, u64>::new();
    for draft in drafts {
        let numbers = || draft.ports.iter().filter_map(|port| port.node);
        let end = numbers().filter_map(|number| taken.get(&number)).max().unwrap_or(&0) + draft.replicas;
        taken.extend(numbers().map(|number| (number, end)));
    }
    taken.into_values().max().unwrap_or(0).max(1)
}
