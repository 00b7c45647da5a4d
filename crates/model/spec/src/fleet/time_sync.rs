//! Time sources and clock accuracy grades.

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{FleetNode, Millis, Nanos, Spec};

/// The label whose value is the grade of a node's clock, in nanoseconds. A file writes it as `"clock": at_most("1ms")`.
pub const CLOCK_LABEL: &str = "clock-error-ns";

/// The maximum clock drift that error bounds assume, in parts per million.
pub const MAX_DRIFT_PPM: u64 = 5;

/// Returns the grade of a clock with this error bound: the next of 100ns, 200ns, 500ns, 1us, … 100s, or `None` beyond that.
///
/// The scheduler uses this rounded value because it changes far less often than the exact clock error bound.
pub fn clock_grade(error: Nanos) -> Option<Nanos> {
    let grades = (2..11).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    grades.chain([100_000_000_000]).map(Nanos::new).find(|grade| *grade >= error)
}

/// Returns true if `name` can name a network interface of Linux, and needs no quotes in a command.
pub fn is_interface(name: &str) -> bool {
    name.len() <= 15
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// A source that a node synchronises its clock with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum TimeSync {
    /// NTP servers, by host name or address.
    Ntp {
        /// The servers; at least one.
        servers: Vec<String>,
        /// The maximum poll interval. By default chrony chooses 64 to 1,024 seconds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        interval: Option<Millis>,
    },
    /// A grandmaster of the Precision Time Protocol.
    Ptp(Ptp),
    /// A GNSS receiver on the node.
    Gps(Box<Gps>),
}

/// A network interface that speaks the Precision Time Protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ptp {
    /// The network interface for PTP.
    pub interface: String,
    /// The PTP domain number.
    pub domain: u8,
    /// True to use hardware timestamping.
    pub hardware: bool,
    /// True for the profile of IEEE 802.1AS instead of UDP.
    pub gptp: bool,
    /// The maximum combined error of the grandmaster and the network path, which PTP does not report.
    pub accuracy: Nanos,
}

/// A GNSS time source, and how its node serves time to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Gps {
    /// The serial port.
    pub receiver: GpsReceiver,
    /// The source of its pulse per second, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pps: Option<Pulse>,
    /// The maximum delay between the start of a second and the receiver's message for it.
    pub latency: Millis,
    /// NTP servers used to cross-check the receiver and as a fallback.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// The networks to serve NTP to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub serve_ntp: Vec<IpNet>,
    /// The interface on which the node is a grandmaster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serve_ptp: Option<Ptp>,
}

/// The serial port of a GNSS receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GpsReceiver {
    /// The path of the device.
    pub device: String,
    /// The baud rate.
    pub baud: u32,
    /// True if gpsd reads the line wherever it is installed. Otherwise the agent does.
    pub gpsd: bool,
}

/// The source of a pulse per second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Pulse {
    /// A control pin of the receiver's serial port, which gpsd watches.
    Serial,
    /// A device of the kernel, such as `/dev/pps0`.
    Device(String),
}

impl Spec {
    /// Returns the source of a node's time, if its base declares one.
    pub fn time_source_of(&self, node: &FleetNode<'_>) -> Option<&TimeSync> {
        self.bases.get(node.machine.base.as_ref()?)?.time.as_ref()
    }

    /// Returns the grades of clocks that services and jobs require, with repetitions.
    pub fn required_clocks(&self) -> impl Iterator<Item = Nanos> {
        let rules =
            self.services.values().map(|service| &service.rules).chain(self.jobs.values().map(|job| &job.rules));
        rules.filter_map(|rules| rules.require.get(CLOCK_LABEL)?.at_most?.try_into().ok()).map(Nanos::new)
    }
}
