use icefield_spec::{Name, Nanos};

use crate::PortName;

/// The reason why a network cannot be scheduled, and the element that causes it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Rejection {
    /// The offending element.
    pub part: Part,
    /// The cause of the rejection.
    pub reason: Box<Reason>,
}

/// An element of the [`Network`](crate::Network), by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    /// The settings.
    Settings,
    /// A switch.
    Switch(usize),
    /// A device.
    Device(usize),
    /// A link.
    Link(usize),
    /// A flow.
    Flow(usize),
}

impl Part {
    pub(crate) fn reject<T>(self, reason: Reason) -> Result<T, Rejection> {
        Err(Rejection { part: self, reason: Box::new(reason) })
    }
}

/// The reason why a network has no schedule. Links are given in the direction of the frames.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its variant and its fields")]
pub enum Reason {
    #[error("{setting} must be {range}")]
    OutOfRange { setting: &'static str, range: &'static str },
    #[error("the name {0} is already in use")]
    DuplicateName(Name),
    #[error("{0} is not a node, device or switch")]
    UnknownOwner(Name),
    #[error("{0} is not a port")]
    UnknownPort(PortName),
    #[error("{0} already has a link")]
    PortInUse(PortName),
    #[error("{0} is not a node or a device with a link")]
    NoStation(Name),
    #[error("no route from {from} to {to}")]
    NoRoute { from: Name, to: Name },
    #[error("there are no VLANs or addresses left for flow {0}")]
    TooManyFlows(Name),
    #[error("the period of flow {0} makes the cycle too long: the limit is 1s, or 10,000 times the shortest period")]
    CycleTooLong(Name),
    #[error("flow {flow} needs {} on its fastest route, more than its deadline; the link {} → {} takes longest", needs.rounded(), link[0], link[1])]
    TooSlow { flow: Name, needs: Nanos, link: [PortName; 2] },
    #[error("flow {flow} needs {} up to the end of the link {} → {}, more than its period", needs.rounded(), link[0], link[1])]
    PeriodTooShort { flow: Name, needs: Nanos, link: [PortName; 2] },
    #[error("flow {flow} does not fit: the link {} → {} would be busy for {percent}% of the time", link[0], link[1])]
    Overloaded { flow: Name, link: [PortName; 2], percent: u64 },
    #[error("flows {flow} and {other} collide on the link {} → {} at any offset", link[0], link[1])]
    Incompatible { flow: Name, other: Name, link: [PortName; 2] },
    #[error("no schedule was found with flow {flow}: the link {} → {} would be busy for {percent}% of the time", link[0], link[1])]
    NotFound { flow: Name, link: [PortName; 2], percent: u64 },
    #[error("the schedule is too large: the search reached its limit at flow {0}")]
    TooLarge(Name),
    #[error("the link {} → {} needs {needs} entries in its gate list, but the limit is {has}", link[0], link[1])]
    GateListTooLong { link: [PortName; 2], needs: usize, has: u32 },
    #[error("no queue is left for flow {flow} on the link {} → {}", link[0], link[1])]
    NoQueue { flow: Name, link: [PortName; 2] },
    #[error("a best-effort frame can delay flow {flow} by {} on the link {} → {}, which has no gates", delay.rounded(), link[0], link[1])]
    Blocked { flow: Name, delay: Nanos, link: [PortName; 2] },
}

impl Reason {
    /// Returns a hint for making the network schedulable.
    pub fn help(&self) -> Option<&'static str> {
        Some(match self {
            Self::UnknownOwner(_) => "declare it with node(), device() or switch()",
            Self::UnknownPort(_) => "name one of the switch's ports, or a network interface like eth1",
            Self::NoQueue { .. } => "give link() more queues, or shaper = \"launch-time\", with which flows share one",
            Self::GateListTooLong { .. } => {
                "equal periods need the fewest entries; a node with shaper = \"launch-time\" needs none"
            }
            Self::Blocked { .. } => {
                "raise jitter in tsn() to at least the reported delay, or set shaper = \"gates\" on the link"
            }
            Self::TooManyFlows(_) => "adjust first_vlan or subnet in tsn()",
            Self::CycleTooLong(_) | Self::Incompatible { .. } | Self::TooLarge(_) => {
                "periods that are equal, or small multiples of each other, fit together best"
            }
            Self::TooSlow { .. } | Self::PeriodTooShort { .. } | Self::Overloaded { .. } | Self::NotFound { .. } => {
                "a faster link, fewer bytes, or less jitter in tsn() make windows shorter"
            }
            _ => return None,
        })
    }
}
