//! Published ports. Nothing else needs declaring: services reach all ports of each other.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::load::port_range;
use super::service::ServiceReader;
use crate::notes::Severity::{Blocking, Changed, Info};
use crate::starlark::{SourceList, quote, unique_name};
use crate::yaml::Yaml;

const MAX_PORTS: usize = 1_000;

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
        for mut item in items {
            let [address, published, target, protocol] =
                ["host_ip", "published", "target", "protocol"].map(|key| item.take(key).as_text().to_ascii_lowercase());
            self.report_unread("ports", &item);
            let inside = format!("{target}/{protocol}");
            if !matches!(target.parse::<u16>(), Ok(1..)) || !["tcp", "udp"].contains(&protocol.as_str()) {
                self.note(Blocking, format!("{inside} is not a TCP or UDP port"));
                continue;
            }
            let Some(outside) = self.node_port(&address, &published) else { continue };
            // Files often publish a port once for IPv4 and once for IPv6.
            if !seen.insert((inside.clone(), outside.clone())) {
                continue;
            }
            // The name only decides whether `icefield dev` prints a URL, and the default port of a route.
            let is_http = protocol == "tcp"
                && ["80", "3000", "8000", "8080"].contains(&target.as_str())
                && environment.get("PORT_HTTP").is_none()
                && !names.contains("http");
            let wanted = if is_http { "http".to_owned() } else { format!("{protocol}-{target}") };
            let name = unique_name(&wanted, |name| names.contains(name));
            ports.entry(&name, quote(&inside));
            publish.entry(&name, outside);
            names.insert(name);
        }
        self.draft.arguments.group("ports", "{", &ports.0, "}");
        self.draft.container.group("publish", "{", &publish.0, "}");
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
