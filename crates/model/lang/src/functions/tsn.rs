//! The switches, links and flows of a time-sensitive network.

use icefield_spec::Nanos;
use icefield_tsn::{Link, Network, NetworkSettings, Part, PeriodicFlow, PortName, Shaper, Switch};
use ipnet::IpNet;

use super::time::network;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::docs::{FunctionDoc, optional, positional, required};

pub(crate) static FLOW: Function = Function {
    doc: FunctionDoc {
        name: "flow",
        summary: "Declares a time-sensitive (TSN) flow: one UDP datagram per period, with a reserved window on every link of its route. \
         `icefield plan` shows the schedule, and `icefield compile` generates the node and switch configuration.",
        parameters: &[
            positional("name", "\"control\"", "The name in the TSN configuration."),
            required("source", "\"plc\"", "The node or device that sends."),
            required("to", "\"press\"", "The node or device that receives."),
            required("every", "\"10ms\"", "The period, up to 1s."),
            required("bytes", "200", "The payload size in bytes, up to 1,472."),
            optional(
                "deadline",
                "\"2ms\"",
                "None",
                "The maximum latency from the start of the send window to arrival; defaults to the period.",
            ),
        ],
        example: "flow(\"control\", source = \"plc\", to = \"press\", every = \"10ms\", bytes = 200, deadline = \"2ms\")",
    },
    call: |call| {
        let [name, source, to] = ["name", "source", "to"].map(|name| call.field(name, |arg| arg.name()));
        let [every, deadline] = ["every", "deadline"].map(|name| call.field(name, |arg| arg.nanos()));
        let bytes = call.field("bytes", |arg| arg.integer(1, PeriodicFlow::MAX_BYTES.into()));
        declare(call, |network| {
            let every = every?;
            let deadline = deadline.unwrap_or(every);
            network.flows.push(PeriodicFlow { name: name?, source: source?, to: to?, every, bytes: bytes?, deadline });
            Some(Part::Flow(network.flows.len() - 1))
        })
    },
};

pub(crate) static SWITCH: Function = Function {
    doc: FunctionDoc {
        name: "switch",
        summary: "Declares a store-and-forward switch with the gates of IEEE 802.1Qbv, for links.",
        parameters: &[
            positional("name", "\"cell\"", "The name in the TSN configuration."),
            required("ports", "[\"swp1\", \"swp2\"]", "The switch's port names, ordered by port number from 1."),
            optional("latency", "\"1.5us\"", "\"2us\"", "The forwarding latency."),
            optional("entries", "256", "1024", "The maximum length of a port's gate control list."),
        ],
        example: "switch(\"cell\", ports = [\"swp1\", \"swp2\"])",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let ports = call.field("ports", |arg| arg.items(|item| item.text()));
        let latency = call.field_or("latency", Nanos::new(2_000), |arg| arg.nanos());
        let entries = call.field_or("entries", 1_024, |arg| arg.integer(2, 1_000_000));
        declare(call, |network| {
            network.switches.push(Switch { name: name?, ports: ports?, latency, entries });
            Some(Part::Switch(network.switches.len() - 1))
        })
    },
};

pub(crate) static DEVICE: Function = Function {
    doc: FunctionDoc {
        name: "device",
        summary: "Declares an end station that sends or receives flows but is not a cluster node.",
        parameters: &[positional("name", "\"drive\"", "The name in the TSN configuration.")],
        example: "device(\"drive\")",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        declare(call, |network| {
            network.devices.push(name?);
            Some(Part::Device(network.devices.len() - 1))
        })
    },
};

pub(crate) static LINK: Function = Function {
    doc: FunctionDoc {
        name: "link",
        summary: "Declares a cable between two ports of switches, nodes or devices, for flows.",
        parameters: &[
            positional("one", "\"plc:eth2\"", "One end: a name, a colon, and a port or network interface."),
            positional("other", "\"hall:swp3\"", "The other end of the link, as NAME:PORT."),
            optional("speed", "\"100Mbit\"", "\"1Gbit\"", "The link speed."),
            optional("delay", "\"1us\"", "\"500ns\"", "The propagation delay."),
            optional(
                "queues",
                "7",
                "4",
                "The number of NIC transmit queues, up to 7. With the taprio shaper, each flow uses one and best-effort traffic \
                 another.",
            ),
            optional(
                "shaper",
                "\"launch-time\"",
                "\"gates\"",
                "The traffic shaper on nodes: \"gates\" (taprio) or \"launch-time\" (mqprio and etf).",
            ),
            optional("offload", "True", "False", "True to offload shaping to the NIC."),
        ],
        example: "link(\"plc:eth2\", \"hall:swp3\", speed = \"100Mbit\")",
    },
    call: |call| {
        let [one, other] = ["one", "other"].map(|name| call.field(name, port));
        let megabits = call.field_or("speed", 1_000, speed);
        let delay = call.field_or("delay", Nanos::new(500), |arg| arg.nanos());
        let queues = call.field_or("queues", 4, |arg| arg.integer(2, 7));
        let shapers = [("gates", Shaper::Gates), ("launch-time", Shaper::LaunchTime)];
        let shaper = call.field_or("shaper", Shaper::Gates, |arg| arg.choice(&shapers));
        let offload = call.field_or("offload", false, |arg| arg.flag());
        declare(call, |network| {
            network.links.push(Link { ends: [one?, other?], megabits, delay, queues, shaper, offload });
            Some(Part::Link(network.links.len() - 1))
        })
    },
};

pub(crate) static TSN: Function = Function {
    doc: FunctionDoc {
        name: "tsn",
        summary: "Changes the settings of all flows.",
        parameters: &[
            optional(
                "precision",
                "\"5us\"",
                "\"1us\"",
                "The maximum clock offset between two machines, plus the variation in switch latency.",
            ),
            optional("jitter", "\"100us\"", "\"20us\"", "The maximum transmit delay after a frame's window opens."),
            optional(
                "best_effort",
                "False",
                "True",
                "False to allow schedules with no gap for a full-size best-effort frame.",
            ),
            optional("first_vlan", "2000", "100", "The VLAN of the first flow. Each further one gets the next."),
            optional(
                "subnet",
                "\"192.168.8.0/24\"",
                "\"10.254.0.0/18\"",
                "The network that gives each flow four addresses.",
            ),
        ],
        example: "tsn(precision = \"5us\", jitter = \"100us\")",
    },
    call: |call| {
        let usual = NetworkSettings::default();
        let settings = NetworkSettings {
            precision: call.field_or("precision", usual.precision, |arg| arg.nanos()),
            jitter: call.field_or("jitter", usual.jitter, |arg| arg.nanos()),
            best_effort: call.field_or("best_effort", usual.best_effort, |arg| arg.flag()),
            first_vlan: call.field_or("first_vlan", usual.first_vlan, |arg| arg.integer(2, 4_094)),
            subnet: call.field_or("subnet", usual.subnet, |arg| match network(arg)? {
                IpNet::V4(subnet) => Some(subnet),
                IpNet::V6(_) => arg.reject("the subnet for flows must be IPv4", None),
            }),
        };
        declare(call, |network| {
            network.settings = settings;
            Some(Part::Settings)
        })
    },
};

/// Adds a network element by calling `add`, which returns `None` if an argument was invalid.
fn declare<'v>(call: &Call<'_, 'v>, add: impl FnOnce(&mut Network) -> Option<Part>) -> Outcome<'v> {
    let mut declarations = call.session.declarations.borrow_mut();
    let part = declarations.count(call).then(|| add(&mut declarations.infrastructure.all.network)).flatten();
    declarations.infrastructure.record_network(part, call);
    Outcome::Nothing
}

fn port(arg: &Arg<'_, '_>) -> Option<PortName> {
    let text = arg.text()?;
    let Some((owner, port)) = text.split_once(':') else {
        return arg.reject(format!("missing port in {text:?}"), format!("write it like \"{text}:eth1\""));
    };
    Some(PortName { owner: arg.as_name(owner)?, port: port.to_owned() })
}

/// Reads a speed, in megabits per second.
fn speed(arg: &Arg<'_, '_>) -> Option<u32> {
    let text = arg.text()?;
    let in_unit = |(unit, megabits): (&str, f64)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * megabits);
    match [("Mbit", 1.0), ("Gbit", 1e3)].into_iter().find_map(in_unit) {
        Some(megabits) => Some(megabits as u32),
        None => {
            arg.reject(format!("invalid link speed {text:?}"), "write it like \"100Mbit\" or \"2.5Gbit\"".to_owned())
        }
    }
}
