use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{
    Acme, AcmeChallenge, Bytes, Cpu, Gateway, GatewayTls, Health, Millis, Name, Port, Probe, Rules, Run, Service, Unit,
    Update,
};

use super::log_sink::plain_command;
use super::route::{AnyRoute, ranges};
use super::{Function, Outcome, rule, steering};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, positional, required};

pub(crate) static GATEWAY: Function = Function {
    doc: FunctionDoc {
        name: "gateway",
        summary: "Declares an ingress gateway: a reverse proxy on selected nodes that routes external requests to services. It runs as a \
         service, with its own status and logs.",
        parameters: &[
            positional("name", "\"public\"", "The gateway name: a-z, 0-9 and '-'."),
            required(
                "routes",
                "[route(\"shop.example.com\", to = \"front\")]",
                "The routes. The most specific match wins.",
            ),
            optional("on", "{\"zone\": \"a\"}", "{}", "A node selector, like a service's require."),
            optional(
                "tls",
                "acme(\"ops@example.com\")",
                "None",
                "TLS certificates: acme(), \"self-signed\", or one or more secret() with a PEM chain and private key.",
            ),
            optional("http", "8080", "80", "The port for HTTP: a number or dynamic()."),
            optional("https", "8443", "443", "The port for HTTPS, if there is tls."),
            optional("allow_http", "True", "False", "True to serve requests without TLS instead of redirecting them."),
            optional(
                "trusted_proxies",
                "[\"10.0.0.0/24\"]",
                "[]",
                "Load balancers whose X-Forwarded-For and X-Forwarded-Proto headers are trusted.",
            ),
            optional(
                "connections",
                "20000",
                "5000",
                "The connection limit per node. A single client may use a quarter of it.",
            ),
            optional("access_log", "False", "True", "True to write an access log, shown by `icefield logs`."),
            optional(
                "proxy",
                "\"envoy\"",
                "\"icefield\"",
                "\"envoy\" if your own Envoy serves the routes, by `icefield cluster xds`. Then no node runs the gateway.",
            ),
            optional("cpu", "1", "\"100m\"", "The CPU time that is reserved on each node."),
            optional("memory", "\"1GiB\"", "\"256MiB\"", "The memory on each node, which is also its limit."),
            rule::TOLERATE,
            steering::PRIORITY,
            steering::NAMESPACE,
        ],
        example: "gateway(\"public\",\n    routes = [route(\"shop.example.com\", to = \"front\")],\n    tls = acme(\"ops@example.com\"),\n)",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let (gateway, ports) = routes_and_ports(call);
        let cpu = call.field_or("cpu", Cpu::from_millis(100), |arg| arg.cpu());
        let memory = call.field_or("memory", Bytes::new(256 << 20), |arg| arg.bytes());
        let port = ports.get_key_value(Gateway::HTTP).map(|(name, _)| name.clone());
        // Clients do not reach gateways through service discovery, so a drain period would only slow down restarts.
        let health = port.map(|port| Health::new(Probe::Tcp { port }));
        let drain = Millis::new(0);
        let public = ports.keys().cloned().collect();
        let unit = Unit { ports, public, health, drain, ..Unit::new(Run::Gateway {}, cpu, memory) };
        let service = Service {
            daemon: call.field_or("proxy", true, |arg| arg.choice(&[("icefield", true), ("envoy", false)])),
            namespace: steering::namespace(call),
            priority: steering::priority(call),
            rules: Rules {
                require: call.field_or("on", BTreeMap::new(), super::condition::require),
                ..rule::rules(call)
            },
            update: Update { deadline: Update::default().deadline_for(&unit), ..Update::default() },
            gateway: Some(Arc::new(gateway)),
            ..Service::new(0, unit)
        };
        call.session.declarations.borrow_mut().insert(call, name, Declared::Service(Box::new(service)));
        Outcome::Nothing
    },
};

pub(crate) static ACME: Function = Function {
    doc: FunctionDoc {
        name: "acme",
        summary: "Obtains a gateway's certificates from Let's Encrypt or another ACME CA; using it accepts the CA's terms of service. The \
         cluster orders, distributes and renews them.",
        parameters: &[
            positional("email", "\"ops@example.com\"", "The contact email of the ACME account."),
            optional(
                "challenge",
                "\"tls-alpn\"",
                "\"http\"",
                "The challenge type: \"http\" (HTTP-01, port 80), \"tls-alpn\" (TLS-ALPN-01, port 443), or for DNS-01 a command() \
                 in /etc/icefield/dns on the servers that sets the record.",
            ),
            optional(
                "directory",
                "\"https://ca.example.org/directory\"",
                "None",
                "The ACME directory URL of another CA.",
            ),
        ],
        example: "tls = acme(\"ops@example.com\")",
    },
    call: |call| {
        let email = call.field("email", |arg| arg.text());
        let challenge = call.field_or("challenge", AcmeChallenge::Http, challenge);
        let directory = call.field_or("directory", Acme::LETS_ENCRYPT.into(), |arg| arg.text());
        let acme = call.if_valid(email).map(|email| Acme { email, directory, challenge });
        Outcome::component(acme.map(Component::Acme))
    },
};

/// Reads the routes and certificates of a gateway, and the ports that they need.
fn routes_and_ports(call: &mut Call<'_, '_>) -> (Gateway, BTreeMap<Name, Port>) {
    let mut gateway = Gateway {
        tls: call.field("tls", tls),
        allow_http: call.field_or("allow_http", false, |arg| arg.flag()),
        trusted_proxies: call.field_or("trusted_proxies", Vec::new(), ranges),
        connections: call.field_or("connections", Gateway::DEFAULT_MAX_CONNECTIONS, |arg| arg.integer(4, 1_000_000)),
        access_log: call.field_or("access_log", true, |arg| arg.flag()),
        ..Gateway::default()
    };
    let mut ports = BTreeMap::new();
    for route in call.field_or("routes", Vec::new(), routes) {
        match route {
            AnyRoute::Http(route) => gateway.routes.push(*route),
            AnyRoute::Stream { name, port, route } => {
                ports.insert(name.clone(), port);
                gateway.streams.insert(name, route);
            }
        }
    }
    let has_routes = !gateway.routes.is_empty();
    for (name, usual, is_used) in
        [(Gateway::HTTP, 80, has_routes), (Gateway::HTTPS, 443, has_routes && gateway.tls.is_some())]
    {
        let port = call.field_or(name, Port::Tcp(usual), tcp_port);
        if is_used {
            ports.extend(Name::new(name).ok().map(|name| (name, port)));
        }
    }
    (gateway, ports)
}

fn routes(arg: &Arg<'_, '_>) -> Option<Vec<AnyRoute>> {
    let routes = arg.items(|item| {
        item.component("a call to route()", |component| match component {
            Component::Route(route) => Some(route),
            _ => None,
        })
    })?;
    let mut ports = std::collections::BTreeSet::new();
    for route in &routes {
        if let AnyRoute::Stream { name, .. } = route
            && !ports.insert(name)
        {
            return arg.reject(format!("duplicate route for port {name}"), None);
        }
    }
    Some(routes)
}

fn tcp_port(arg: &Arg<'_, '_>) -> Option<Port> {
    match super::port::port(arg)? {
        Port::Fixed(number) | Port::Tcp(number) => Some(Port::Tcp(number)),
        Port::Dynamic => Some(Port::Dynamic),
        Port::Udp(_) => arg.reject("HTTP requires a TCP port", None),
    }
}

fn tls(arg: &Arg<'_, '_>) -> Option<GatewayTls> {
    if arg.value().unpack_str().is_some() {
        return arg.choice(&[("self-signed", ())]).map(|()| GatewayTls::SelfSigned {});
    }
    if arg.is_list() {
        let secrets = arg.items(|item| item.component("a call to secret()", super::secret::secret))?;
        return Some(GatewayTls::Secrets { secrets });
    }
    arg.component("a call to acme() or secret(), or \"self-signed\"", |component| match component {
        Component::Acme(acme) => Some(GatewayTls::Acme(acme)),
        Component::Secret(secret) => Some(GatewayTls::Secrets { secrets: vec![secret] }),
        _ => None,
    })
}

fn challenge(arg: &Arg<'_, '_>) -> Option<AcmeChallenge> {
    if arg.value().unpack_str().is_some() {
        let is_http = arg.choice(&[("http", true), ("tls-alpn", false)])?;
        return Some(if is_http { AcmeChallenge::Http } else { AcmeChallenge::TlsAlpn });
    }
    arg.component("\"http\", \"tls-alpn\" or command([\"program\"])", |component| match component {
        Component::Health(health) => plain_command(health).map(AcmeChallenge::Dns),
        _ => None,
    })
}
