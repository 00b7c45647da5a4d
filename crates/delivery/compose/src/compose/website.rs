//! Guesses the port that serves the website of a project which names none.

use std::collections::BTreeMap;

use icefield_spec::PortKind;

use super::ports::is_loopback;
use crate::notes::{Notes, Severity};
use crate::yaml::Yaml;

/// The usual names of a service that stands in front of the others, the most likely one first.
const FRONT_NAMES: [&str; 7] = ["proxy", "nginx", "caddy", "traefik", "haproxy", "gateway", "frontend"];
/// The usual names of an application's main service.
const MAIN_NAMES: [&str; 4] = ["web", "app", "server", "api"];
/// Parts of the names of images that projects add for their developers. Many have no login.
const TOOLS: [&str; 9] = [
    "adminer",
    "phpmyadmin",
    "pgadmin",
    "mongo-express",
    "redis-commander",
    "redisinsight",
    "flower",
    "mailhog",
    "mailpit",
];

/// A published port that may speak HTTP. The most likely one sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    is_tool: bool,
    service_rank: usize,
    kind: PortKind,
    is_loopback: bool,
    service: &'a str,
    target: u16,
}

/// Gives the most likely port a route in `x-icefield`, and warns unless it is the obvious one. Does nothing if the project has `routes`.
pub(super) fn add_route(services: &mut BTreeMap<String, Yaml>, notes: &mut Notes) {
    if services.values().any(|keys| keys.at("x-icefield").get("routes").is_some()) {
        return;
    }
    let mut all: Vec<Candidate<'_>> = services.iter().flat_map(|(name, keys)| candidates(name, keys)).collect();
    all.sort();
    let Some(chosen) = all.first() else {
        if services.values().all(|keys| keys.at("x-icefield.publish").as_list().is_empty()) {
            let message = "no service gets a URL, because none publishes a web port. To give it one, add \
                           `x-icefield: {routes: [PORT]}` to a service; to open another port, `x-icefield: {publish: [\"PORT:PORT\"]}`";
            notes.add(Severity::Doubtful, "", message);
        }
        return;
    };
    let (service, target) = (chosen.service.to_owned(), chosen.target);
    let mut warn = |message: String| notes.add(Severity::Doubtful, &service, message);
    let is_rival = |other: &&Candidate<'_>| (other.service, other.target) != (chosen.service, target) && !other.is_tool;
    if services[&service].at("ports").as_list().iter().any(|port| port.at("published").as_text() == "443") {
        warn(format!(
            "the gateway terminates TLS, and sends plain HTTP to port {target}. If this proxy redirects that to HTTPS or orders \
             certificates, turn that off, or add `x-icefield: {{routes: [PORT]}}` to the service behind it"
        ));
    } else if let Some(port) = traefik_port(&services[&service]).filter(|port| *port != target) {
        // Traefik may ask for a login in front of that port, so only the user can make it public.
        warn(format!(
            "port {target} gets the URL, but a label sends Traefik to port {port}. If that is the website, add \
             `x-icefield: {{routes: [{port}]}}` to this service"
        ));
    } else if let Some(rival) = all.iter().find(is_rival) {
        warn(format!(
            "port {target} gets the URL, which is a guess. To confirm it, add `x-icefield: {{routes: [{target}]}}` to this service; or \
             add `x-icefield: {{routes: [{}]}}` to {}",
            rival.target, rival.service
        ));
    }
    if chosen.is_loopback {
        warn(format!(
            "port {target} is published on localhost, as for a reverse proxy, so it gets a public URL. To confirm that, add \
             `x-icefield: {{routes: [{target}]}}` to this service; to keep it private, `x-icefield: {{routes: []}}`"
        ));
    }
    let Some(keys) = services.get_mut(&service) else { return };
    let mut extension = Yaml::Map(keys.take("x-icefield").entries());
    extension.insert("routes", Yaml::Text(target.to_string()));
    keys.insert("x-icefield", extension);
}

fn traefik_port(keys: &Yaml) -> Option<u16> {
    let mut labels = keys.at("labels").as_map().iter();
    labels.find(|(name, _)| name.ends_with(".loadbalancer.server.port"))?.1.as_text().parse().ok()
}

fn candidates<'a>(service: &'a str, keys: &'a Yaml) -> impl Iterator<Item = Candidate<'a>> {
    let is_tool = TOOLS.iter().any(|tool| keys.at("image").as_text().contains(tool));
    let rank_in = move |names: &[&str]| names.iter().position(|name| *name == service);
    keys.at("ports").as_list().iter().filter_map(move |port| {
        let [address, published, target, protocol] =
            ["host_ip", "published", "target", "protocol"].map(|key| port.at(key).as_text());
        let stays_published =
            keys.at("x-icefield.publish").as_list().iter().any(|own| own.at("target").as_text() == target);
        let is_loopback = is_loopback(address);
        let target = target.parse().ok()?;
        let kind = match PortKind::of(target) {
            _ if published == "80" => PortKind::Standard,
            PortKind::Other => return None,
            kind => kind.min(published.parse().map_or(kind, PortKind::of)).max(PortKind::Web),
        };
        let service_rank = rank_in(&FRONT_NAMES).unwrap_or_else(|| match kind {
            PortKind::Standard => FRONT_NAMES.len(),
            _ => FRONT_NAMES.len() + 1 + rank_in(&MAIN_NAMES).unwrap_or(MAIN_NAMES.len()),
        });
        let is_excluded = stays_published || is_tool && is_loopback || keys.at("network_mode").as_text() == "host";
        (protocol.eq_ignore_ascii_case("tcp") && !is_excluded).then_some(Candidate {
            is_tool,
            service_rank,
            kind,
            is_loopback,
            service,
            target,
        })
    })
}
