use std::collections::BTreeMap;

use icefield_spec::{ClusterNetwork, Name, Port, Publish, Routing, ServiceDns};
use ipnet::Ipv4Net;
use starlark::values::dict::DictRef;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::call_site::Location;
use crate::component::Component;
use crate::declarations::Origin;
use crate::docs::{FunctionDoc, ParameterDoc, optional};
use crate::report::Report;

pub(crate) static NETWORK: Function = Function {
    doc: FunctionDoc {
        name: "network",
        summary: "Configures the cluster network, in which each container and virtual machine has its own address.",
        parameters: &[
            optional(
                "range",
                "\"172.24.0.0/14\"",
                "\"10.64.0.0/12\"",
                "The IPv4 range, from /8 to /20. Each node gets a /24. Changing it restarts all containers and virtual machines at once.",
            ),
            optional(
                "routing",
                "\"direct\"",
                "\"wireguard\"",
                "\"wireguard\" encrypts the traffic between nodes; \"direct\" routes it in plaintext within one trusted LAN.",
            ),
            optional(
                "mtu",
                "1280",
                "None",
                "The MTU of replicas and of the tunnel; by default derived from each node's uplink.",
            ),
        ],
        example: "network(range = \"172.24.0.0/14\")",
    },
    call: |call| {
        let default = ClusterNetwork::default();
        let routings = [("wireguard", Routing::Wireguard), ("direct", Routing::Direct)];
        let network = ClusterNetwork {
            range: call.field_or("range", default.range, range),
            routing: call.field_or("routing", default.routing, |arg| arg.choice(&routings)),
            mtu: call.field("mtu", |arg| arg.integer(0, u16::MAX.into())),
        };
        let mut declarations = call.session.declarations.borrow_mut();
        declarations.network = Some(Origin::take(call));
        if declarations.spec.network.replace(network).is_some() {
            let report = Report::new(Location::callee(&call.site), "network() was already called");
            call.session.report(report.help("merge the calls".to_owned()));
        }
        Outcome::Nothing
    },
};

pub(super) const PUBLISH: ParameterDoc = optional(
    "publish",
    "{\"http\": 8080}",
    "{}",
    "The ports to open on the node, for everybody, by name: a number, \"127.0.0.1:8080\" for loopback only, or dynamic(). Other \
     services do not need this.",
);
pub(super) const ALIASES: ParameterDoc =
    optional("aliases", "[\"job_queue\"]", "[]", "Further DNS names of the service in its namespace.");
pub(super) const HEADLESS: ParameterDoc =
    optional("headless", "True", "False", "True to resolve its names to the replicas instead of a virtual address.");
pub(super) const ROUTE_UNREADY: ParameterDoc = optional(
    "route_unready",
    "True",
    "False",
    "True to keep the service reachable by name while no replica is ready, as under Compose.",
);
pub(super) const VIRTUAL_PORTS: ParameterDoc = optional(
    "virtual_ports",
    "{80: \"http\"}",
    "{}",
    "Ports of the service's virtual address that lead to a named port with another number.",
);

fn range(arg: &Arg<'_, '_>) -> Option<Ipv4Net> {
    arg.text()?.parse().ok().or_else(|| arg.reject("expected an IPv4 range like \"10.64.0.0/12\"", None))
}

/// Reads the arguments of a service that concern its names.
pub(super) fn service_dns(call: &mut Call<'_, '_>) -> ServiceDns {
    ServiceDns {
        aliases: call.field_or("aliases", Vec::new(), |arg| arg.items(|item| item.text())).into_iter().collect(),
        headless: call.field_or("headless", false, |arg| arg.flag()),
        route_unready: call.field_or("route_unready", false, |arg| arg.flag()),
        virtual_ports: call.field_or("virtual_ports", BTreeMap::new(), virtual_ports),
    }
}

fn virtual_ports(arg: &Arg<'_, '_>) -> Option<BTreeMap<u16, Name>> {
    let ports = DictRef::from_value(arg.value()).and_then(|dict| {
        let entries = dict.iter().map(|(number, name)| {
            let number = u16::try_from(number.unpack_i32()?).ok().filter(|number| *number > 0)?;
            Some((number, Name::new(name.unpack_str()?).ok()?))
        });
        entries.collect()
    });
    ports.or_else(|| arg.reject("expected port numbers with port names, like {80: \"http\"}", None))
}

/// Reads the argument `publish`.
pub(super) fn published(arg: &Arg<'_, '_>) -> Option<BTreeMap<Name, Publish>> {
    let entries = arg.entries(|name, value| value.key(name).as_name(name).zip(publish(value)))?;
    Some(entries.into_iter().map(|(_, port)| port).collect())
}

fn publish(arg: &Arg<'_, '_>) -> Option<Publish> {
    const EXPECTED: &str = "a number, \"127.0.0.1:NUMBER\" or dynamic()";
    if arg.is_component() {
        return arg.component(EXPECTED, |component| {
            matches!(component, Component::Port(Port::Dynamic)).then(Publish::default)
        });
    }
    let Some(text) = arg.value().unpack_str() else {
        return Some(Publish { port: Some(arg.integer(1, u16::MAX.into())?), loopback: false });
    };
    match text.strip_prefix("127.0.0.1:").map(str::parse) {
        Some(Ok(port @ 1..)) => Some(Publish { port: Some(port), loopback: true }),
        _ => arg.reject(format!("expected {EXPECTED}"), None),
    }
}
