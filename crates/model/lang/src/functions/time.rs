//! Time sources: NTP, PTP and GPS.

use icefield_spec::{Gps, GpsReceiver, Millis, Nanos, Ptp, Pulse, TimeSync};
use ipnet::IpNet;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static NTP: Function = Function {
    doc: FunctionDoc {
        name: "ntp",
        summary: "Time from NTP servers. Pass it as a base's time.",
        parameters: &[
            positional("servers", "[\"0.pool.ntp.org\"]", "The servers, by host name or address."),
            optional(
                "interval",
                "\"8s\"",
                "None",
                "The maximum poll interval, for servers that you operate. The error bound grows by 5us per second between polls.",
            ),
        ],
        example: "ntp([\"0.pool.ntp.org\", \"1.pool.ntp.org\"])",
    },
    call: |call| {
        let servers = call.field("servers", |arg| arg.items(|item| item.text()));
        let interval = call.field("interval", |arg| arg.millis());
        Outcome::component(servers.map(|servers| Component::Time(TimeSync::Ntp { servers, interval })))
    },
};

pub(crate) static PTP: Function = Function {
    doc: FunctionDoc {
        name: "ptp",
        summary: "Time from the Precision Time Protocol. Pass it as the time argument of base(), or the serve_ptp argument of gps().",
        parameters: &[
            positional("interface", "\"eth0\"", "The network interface."),
            optional("domain", "24", "0", "The PTP domain number."),
            optional("hardware", "False", "True", "False if the interface has no hardware timestamping."),
            optional(
                "gptp",
                "True",
                "False",
                "True for IEEE 802.1AS, which the switches of time-sensitive networks speak.",
            ),
            optional(
                "accuracy",
                "\"1us\"",
                "\"100us\"",
                "The maximum error of the grandmaster and network path. PTP does not report it, so it is added to the error bound.",
            ),
        ],
        example: "ptp(interface = \"eth0\")",
    },
    call: |call| {
        let interface = call.field("interface", |arg| arg.text());
        let domain = call.field_or("domain", 0, |arg| arg.integer(0, 127));
        let hardware = call.field_or("hardware", true, |arg| arg.flag());
        let gptp = call.field_or("gptp", false, |arg| arg.flag());
        let accuracy = call.field_or("accuracy", Nanos::new(100_000), |arg| arg.nanos());
        let ptp = interface.map(|interface| Ptp { interface, domain, hardware, gptp, accuracy });
        Outcome::component(ptp.map(|ptp| Component::Time(TimeSync::Ptp(ptp))))
    },
};

pub(crate) static GPS: Function = Function {
    doc: FunctionDoc {
        name: "gps",
        summary: "Time from a GNSS receiver on each node. Pass it as a base's time.",
        parameters: &[
            positional("device", "\"/dev/ttyS0\"", "The receiver's serial device."),
            optional(
                "pps",
                "\"/dev/pps0\"",
                "False",
                "True if the serial port carries a PPS signal on a control pin, or the path of a PPS device.",
            ),
            optional("baud", "4800", "9600", "The baud rate."),
            optional(
                "latency",
                "\"150ms\"",
                "\"400ms\"",
                "The maximum delay of the receiver's time messages. Without PPS, half of this delay is the clock error bound.",
            ),
            optional(
                "gpsd",
                "False",
                "True",
                "False to have the agent read the receiver even where gpsd is installed.",
            ),
            optional(
                "servers",
                "[\"0.pool.ntp.org\"]",
                "[]",
                "NTP servers used to cross-check the receiver and as a fallback.",
            ),
            optional("serve_ntp", "[\"10.0.0.0/8\"]", "[]", "The CIDRs to serve NTP to."),
            optional("serve_ptp", "ptp(\"eth0\")", "None", "The interface on which the node is a grandmaster."),
        ],
        example: "gps(device = \"/dev/ttyS0\", pps = True, serve_ntp = [\"10.0.0.0/8\"])",
    },
    call: |call| {
        let device = call.field("device", |arg| arg.text());
        let baud = call.field_or("baud", 9_600, |arg| arg.integer(1, u32::MAX.into()));
        let gpsd = call.field_or("gpsd", true, |arg| arg.flag());
        let pps = call.field_or("pps", None, pulse);
        let latency = call.field_or("latency", Millis::new(400), |arg| arg.millis());
        let servers = call.field_or("servers", Vec::new(), |arg| arg.items(|item| item.text()));
        let serve_ntp = call.field_or("serve_ntp", Vec::new(), |arg| arg.items(network));
        let serve_ptp = call.field("serve_ptp", |arg| {
            arg.component("a call to ptp()", |component| match component {
                Component::Time(TimeSync::Ptp(ptp)) => Some(ptp),
                _ => None,
            })
        });
        let receiver = device.map(|device| GpsReceiver { device, baud, gpsd });
        let gps = receiver.map(|receiver| Gps { receiver, pps, latency, servers, serve_ntp, serve_ptp });
        Outcome::component(gps.map(|gps| Component::Time(TimeSync::Gps(Box::new(gps)))))
    },
};

fn pulse(arg: &Arg<'_, '_>) -> Option<Option<Pulse>> {
    match (arg.value().unpack_str(), arg.value().unpack_bool()) {
        (Some(device), _) => Some(Some(Pulse::Device(device.to_owned()))),
        (_, Some(has_pulse)) => Some(has_pulse.then_some(Pulse::Serial)),
        _ => arg.mismatch("True, False, or a device like \"/dev/pps0\"", None),
    }
}

pub(super) fn network(arg: &Arg<'_, '_>) -> Option<IpNet> {
    let text = arg.text()?;
    let network = text.parse::<IpNet>().ok().map(|network| network.trunc());
    network.or_else(|| arg.reject(format!("invalid CIDR {text:?}"), "write it like \"10.0.0.0/8\"".to_owned()))
}
