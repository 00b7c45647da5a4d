//! Published ports and routes. Nothing else needs declaring: services reach all ports of each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use icefield_spec::PortKind;

use super::load::port_range;
use super::service::{Role, ServiceReader};
use crate::notes::Severity::{Blocking, Changed, Info};
use crate::starlark::{SourceList, enclose, quote, unique_name};
use crate::yaml::Yaml;

const MAX_PORTS: usize = 1_000;

pub(super) fn is_loopback(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// The arguments `ports` and `publish` of a service.
struct PortTable {
    ports: SourceList,
    publish: SourceList,
    names: BTreeSet<String>,
}

impl PortTable {
    /// Declares a port, and returns its name. That only decides whether `icefield dev` prints a URL.
    fn declare(&mut self, target: u16, protocol: &str, is_http: bool) -> String {
        let wanted =
            if is_http && !self.names.contains("http") { "http".to_owned() } else { format!("{protocol}-{target}") };
        let name = unique_name(&wanted, |name| self.names.contains(name));
        self.ports.entry(&name, quote(&format!("{target}/{protocol}")));
        self.names.insert(name.clone());
        name
    }
}

impl ServiceReader<'_, '_> {
    /// Reads `ports`, and the `routes` and `publish` of `x-icefield`. Each port defines a variable, which must not be one of `environment`.
    pub(super) fn ports(&mut self, environment: &Yaml) {
        let reserved = environment.get("PORT_HTTP").map(|_| "http".to_owned());
        let mut table = PortTable {
            ports: SourceList::default(),
            publish: SourceList::default(),
            names: reserved.into_iter().collect(),
        };
        let mut routed = self.routes(&mut table);
        let mut items = self.keys.take("ports").items();
        let is_chosen = self.extension.get("publish").is_some();
        if is_chosen {
            items = self.extension.take("publish").items();
        }
        if self.draft.host_network && !std::mem::take(&mut items).is_empty() {
            self.note(Info, "ports is ignored with host networking, as in Compose");
        }
        if items.len() > MAX_PORTS {
            return self.note(Blocking, format!("more than {MAX_PORTS} published ports; use network_mode: host"));
        }
        let mut seen = BTreeSet::new();
        for mut item in items {
            let [address, published, target, protocol] =
                ["host_ip", "published", "target", "protocol"].map(|key| item.take(key).as_text().to_ascii_lowercase());
            self.report_unread("ports", &item);
            let (Ok(target @ 1..), "tcp" | "udp") = (target.parse::<u16>(), protocol.as_str()) else {
                self.note(Blocking, format!("{target}/{protocol} is not a TCP or UDP port"));
                continue;
            };
            let is_tcp = protocol == "tcp";
            // Such a port is usually a database's, published for development.
            if self.project.has_gateway && !is_chosen {
                if !(is_tcp && routed.contains_key(&target)) {
                    let parts = [address, published, target.to_string()];
                    let mapping = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(":");
                    let line = format!("x-icefield: {{publish: [\"{mapping}{}\"]}}", if is_tcp { "" } else { "/udp" });
                    self.note(
                        Changed,
                        format!("port {target} is open only within the project; to publish it, add `{line}`"),
                    );
                }
                continue;
            }
            let Some(mut outside) = self.node_port(&address, &published) else { continue };
            // Files often publish a port once for IPv4 and once for IPv6.
            if !seen.insert((target, is_tcp, outside.clone())) {
                continue;
            }
            let name = is_tcp.then(|| routed.remove(&target)).flatten();
            let is_http = is_tcp && PortKind::of(target) <= PortKind::Web;
            let name = name.unwrap_or_else(|| table.declare(target, &protocol, is_http));
            if self.project.is_branch && is_chosen {
                if is_loopback(&address) {
                    self.note(Changed, format!("a branch does not publish port {target} on localhost"));
                    continue;
                }
                self.note(Changed, "a branch gets free ports of its node instead of the published ones");
                "dynamic()".clone_into(&mut outside);
            }
            table.publish.entry(&name, outside);
        }
        self.draft.arguments.group("ports", "{", &table.ports.0, "}");
        self.draft.container.group("publish", "{", &table.publish.0, "}");
    }

    /// Reads `routes`, whose items are `PORT` or `PATTERN:PORT`. Returns the names of their ports.
    fn routes(&mut self, table: &mut PortTable) -> BTreeMap<u16, String> {
        let mut names = BTreeMap::new();
        if self.draft.role != Role::Service || self.extension.get("routes").is_none() {
            return names;
        }
        let mut routes = Vec::new();
        for item in self.extension.take("routes").items() {
            let text = item.as_text();
            let (pattern, port) = text.rsplit_once(':').unwrap_or(("/*", text));
            let Ok(port @ 1..) = port.parse::<u16>() else {
                self.note(
                    Blocking,
                    format!("a route is a port of the container, or like \"example.com:8000\", and not {text:?}"),
                );
                continue;
            };
            let name = names.entry(port).or_insert_with(|| table.declare(port, "tcp", true));
            routes.push(format!("route({}, to = {})", quote(pattern), quote(&format!("{}:{name}", self.draft.name))));
        }
        self.draft.has_routes = !routes.is_empty();
        self.draft.arguments.set("routes", enclose("[", &routes, "]"));
        names
    }

    /// Returns the value for `publish`; `None` if it would open the port to more clients than Compose does.
    fn node_port(&mut self, address: &str, published: &str) -> Option<String> {
        let parsed = address.parse::<IpAddr>().ok();
        let is_loopback = is_loopback(address);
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
