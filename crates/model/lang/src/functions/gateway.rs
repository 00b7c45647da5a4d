use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{
    Acme, AcmeChallenge, Bytes, Cpu, DnsProvider, Gateway, GatewayTls, Health, Millis, Name, Port, Probe, Rules, Run,
    Service, Unit, Update,
};

use super::route::{AnyRoute, any_route, host, ranges};
use super::{Function, Outcome, rule, steering};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static GATEWAY: Function = Function {
    doc: FunctionDoc {
        name: "gateway",
        summary: "Declares an ingress gateway: a reverse proxy on selected nodes that routes external requests to services. It runs as a \
         service, with its own status and logs.",
        parameters: &[
            positional("name", "\"public\"", "The gateway name: a-z, 0-9 and '-'."),
            optional(
                "routes",
                "[route(\"shop.example.com\", to = \"front\")]",
                "[]",
                "The gateway's own routes. The most specific match wins.",
            ),
            optional(
                "domain",
                "\"apps.example.com\"",
                "None",
                "Makes this the shared gateway, which serves the routes of services. Each application gets a host name below the domain.",
            ),
            optional("on", "{\"zone\": \"a\"}", "{}", "A node selector, like a service's require."),
            optional(
                "tls",
                "acme(\"ops@example.com\")",
                "None",
                "TLS certificates: acme(), \"self-signed\", or one or more secret() with a PEM chain and private key.",
            ),
            optional(
                "floating_ip",
                "\"203.0.113.10\"",
                "None",
                "An address that follows a healthy replica: an IP address or floating_ip().",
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
            optional(
                "idle_timeout",
                "\"16m\"",
                "\"1m\"",
                "The keep-alive timeout of client connections. Behind a CDN or load balancer, it must exceed theirs.",
            ),
            optional("send_timeout", "\"1h\"", "\"10m\"", "The time for which a client may stop reading a response."),
            optional("access_log", "False", "True", "True to write an access log, shown by `icefield logs`."),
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
            daemon: true,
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
                "The challenge type: \"http\" (HTTP-01, port 80), \"tls-alpn\" (TLS-ALPN-01, port 443), or dns() (DNS-01, for wildcards).",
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
        Outcome::component(acme.map(Box::new).map(Component::Acme))
    },
};

pub(crate) static DNS: Function = Function {
    doc: FunctionDoc {
        name: "dns",
        summary: "Solves the challenges of acme() with DNS records, so that one wildcard certificate covers a gateway's domain. The \
         servers need the program lego.",
        parameters: &[
            positional("provider", "\"rfc2136\"", "The code of a DNS provider, as `lego dnshelp` lists it."),
            optional(
                "env",
                "{\"RFC2136_TSIG_SECRET\": secret(\"tsig\")}",
                "{}",
                "The provider's environment variables: strings or secret(). Variables that name files are rejected.",
            ),
            optional(
                "resolvers",
                "[\"9.9.9.9\"]",
                "[]",
                "The DNS servers with which lego finds the zone and checks the record, instead of the system's.",
            ),
        ],
        example: "tls = acme(\"ops@example.com\", challenge = dns(\"digitalocean\", env = {\"DO_AUTH_TOKEN\": secret(\"dns-token\")}))",
    },
    call: |call| {
        let provider = call.field("provider", |arg| arg.text());
        let (env, secret_env) = call.field_or("env", Default::default(), super::secret::secret_entries);
        let resolvers = call.field_or("resolvers", Vec::new(), |arg| arg.items(|item| item.text()));
        let dns = call.if_valid(provider).map(|provider| DnsProvider { provider, env, secret_env, resolvers });
        Outcome::component(dns.map(Component::Dns))
    },
};

/// Reads the routes and certificates of a gateway, and the ports that they need.
fn routes_and_ports(call: &mut Call<'_, '_>) -> (Gateway, BTreeMap<Name, Port>) {
    let mut gateway = Gateway {
        domain: call.field("domain", host),
        tls: call.field("tls", tls),
        floating_ip: call.field("floating_ip", super::floating_ip::floating_ip),
        allow_http: call.field_or("allow_http", false, |arg| arg.flag()),
        trusted_proxies: call.field_or("trusted_proxies", Vec::new(), ranges),
        connections: call.field_or("connections", Gateway::DEFAULT_MAX_CONNECTIONS, |arg| arg.integer(4, 1_000_000)),
        idle_timeout: call
            .field("idle_timeout", |arg| arg.millis())
            .filter(|timeout| *timeout != Gateway::IDLE_TIMEOUT),
        send_timeout: call
            .field("send_timeout", |arg| arg.millis())
            .filter(|timeout| *timeout != Gateway::SEND_TIMEOUT),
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
    let has_routes = gateway.serves_http();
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
        let route = any_route(item)?;
        if route.lacks_upstream() {
            return item.reject("a gateway's route needs an upstream", "add to = \"SERVICE\"".to_owned());
        }
        Some(route)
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
        Component::Acme(acme) => Some(GatewayTls::Acme(*acme)),
        Component::Secret(secret) => Some(GatewayTls::Secrets { secrets: vec![secret] }),
        _ => None,
    })
}

fn challenge(arg: &Arg<'_, '_>) -> Option<AcmeChallenge> {
    if arg.value().unpack_str().is_some() {
        let is_http = arg.choice(&[("http", true), ("tls-alpn", false)])?;
        return Some(if is_http { AcmeChallenge::Http } else { AcmeChallenge::TlsAlpn });
    }
    arg.component("\"http\", \"tls-alpn\" or a call to dns()", |component| match component {
        Component::Dns(provider) => Some(AcmeChallenge::Dns(provider)),
        _ => None,
    })
}
