use icefield_spec::Port;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static DYNAMIC: Function = Function {
    doc: FunctionDoc {
        name: "dynamic",
        summary: "A port that the cluster allocates for each replica.",
        parameters: &[],
        example: "ports = {\"http\": dynamic()}",
    },
    call: |_| Outcome::Component(Component::Port(Port::Dynamic)),
};

pub(crate) static FIXED: Function = Function {
    doc: FunctionDoc {
        name: "fixed",
        summary: "A fixed port, which limits a plain program to one replica per node. A plain number is equivalent. \"53/udp\" reserves \
         one protocol only, leaving the other free.",
        parameters: &[
            positional("port", "8080", "The port, from 1 to 65535."),
            optional("protocol", "\"udp\"", "None", "\"tcp\" or \"udp\"; by default the port is for both."),
        ],
        example: "ports = {\"http\": fixed(8080), \"dns\": fixed(53, protocol = \"udp\")}",
    },
    call: |call| {
        let port = call.field("port", number);
        let kind = call.field("protocol", |arg| arg.choice(&PROTOCOLS));
        let port = call.if_valid(port);
        Outcome::component(port.map(|port| Component::Port(kind.unwrap_or(Port::Fixed)(port))))
    },
};

/// A constructor for a fixed port.
type PortConstructor = fn(u16) -> Port;

/// The protocols that a port can be limited to.
const PROTOCOLS: [(&str, PortConstructor); 2] = [("tcp", Port::Tcp), ("udp", Port::Udp)];

fn number(arg: &Arg<'_, '_>) -> Option<u16> {
    arg.integer(1, i64::from(u16::MAX))
}

/// Reads a value of a service's argument `ports`.
pub(super) fn port(arg: &Arg<'_, '_>) -> Option<Port> {
    if arg.value().get_type() == "int" {
        return number(arg).map(Port::Fixed);
    }
    let pair = arg.value().unpack_str().and_then(|text| text.split_once(':'));
    if let Some((Ok(node), Ok(inner))) = pair.map(|(node, inner)| (node.parse::<u16>(), inner.parse::<u16>())) {
        let help = format!("write {inner} here, and publish = {{\"NAME\": {node}}} in container()");
        return arg.reject("expected only the port that the program listens on", help);
    }
    if let Some((number, protocol)) = arg.value().unpack_str().and_then(|text| text.split_once('/')) {
        let kind = PROTOCOLS.iter().find(|(name, _)| *name == protocol);
        let number = number.parse().ok().filter(|number| *number > 0);
        return match kind.zip(number) {
            Some(((_, kind), number)) => Some(kind(number)),
            None => arg.reject("a port with a protocol is written like \"53/udp\" or \"80/tcp\"", None),
        };
    }
    arg.component("dynamic() or a number", |component| match component {
        Component::Port(port) => Some(port),
        _ => None,
    })
}
