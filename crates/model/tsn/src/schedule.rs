//! The result of a search, as flows and as gate lists.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use icefield_spec::{Name, Nanos};
use serde::Serialize;

use crate::search::{Path, Window, search};
use crate::topology::{Egress, Topology, lcm};
use crate::{Link, Network, Part, PeriodicFlow, PortName, Reason, Rejection, Shaper, Switch};

/// The priority of the first flow of each station. Further ones get lower priorities.
pub(crate) const TOP_PRIORITY: u8 = 7;
/// The maximum number of entries that `tc` of iproute2 6.1 can give to `taprio`.
const TC_ENTRIES: u32 = 31;

/// The transmission windows of all flows. Cycles and periods are aligned to the TAI epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Schedule {
    /// The flows, in the order of their declaration.
    pub flows: Vec<ScheduledFlow>,
    /// The schedules of the egress ports that carry flows.
    pub ports: Vec<PortSchedule>,
    /// The switches.
    #[serde(skip)]
    pub switches: Vec<Switch>,
}

/// A flow with its route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduledFlow {
    /// The flow's definition.
    #[serde(flatten)]
    pub declared: PeriodicFlow,
    /// Its VLAN, which only the ports of its route are in.
    pub vlan: u16,
    /// Its priority code point, which is also its traffic class in switches.
    pub priority: u8,
    /// The addresses of the sender and of the receiver in that VLAN.
    pub addresses: [Ipv4Addr; 2],
    /// The time within the period that the sender must give each frame with `SO_TXTIME`. Only for [`Shaper::LaunchTime`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launch: Option<Nanos>,
    /// The worst-case end-to-end latency, measured from the start of the first window.
    pub latency: Nanos,
    /// The flow's transmission window on each link, from the sender to the receiver.
    pub hops: Vec<Hop>,
}

/// The window of a flow on one link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hop {
    /// The egress port.
    pub from: PortName,
    /// The ingress port.
    pub to: PortName,
    /// The gate opening time, as an offset into the period.
    pub opens: Nanos,
    /// The gate closing time, as an offset into the period.
    pub closes: Nanos,
}

/// The gate control list of an egress port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PortSchedule {
    /// The egress port.
    pub from: PortName,
    /// The port at the other end.
    pub to: PortName,
    /// The cycle time of the gate control list.
    pub cycle: Nanos,
    /// The gate control list. Its durations add up to the cycle time.
    pub gates: Vec<GateEntry>,
    /// The link attached to the port.
    #[serde(skip)]
    pub link: Link,
}

/// An entry of a gate list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct GateEntry {
    /// The only priority that may be sent; `None` for all traffic but the flows.
    pub priority: Option<u8>,
    /// The entry's duration.
    pub length: Nanos,
}

impl Network {
    /// Finds a schedule, in about a second at most. `is_node` returns true for the names of cluster nodes.
    ///
    /// # Errors
    /// The first error in the network, or a flow for which no windows were found.
    pub fn schedule(&self, is_node: impl Fn(&Name) -> bool) -> Result<Schedule, Rejection> {
        let topology = Topology::new(self, &is_node)?;
        let paths = search(&topology)?;
        let mut senders: BTreeMap<Egress, Vec<usize>> = BTreeMap::new();
        for (at, path) in paths.iter().enumerate() {
            path.windows.iter().for_each(|window| senders.entry(window.port).or_default().push(at));
        }
        let flow = |(at, path): (usize, &Path)| {
            let queue = senders[&path.windows[0].port].partition_point(|other| *other < at);
            scheduled(&topology, at, path, is_node(&self.flows[at].source).then_some(queue))
        };
        let flows = paths.iter().enumerate().map(flow).collect::<Result<Vec<_>, _>>()?;
        let mut ports = Vec::new();
        for (port, own) in senders {
            let list = gate_list(&topology, port, own.iter().map(|at| &flows[*at]));
            let of_node = (is_node(&list.from.owner) && list.link.shaper == Shaper::Gates).then_some(TC_ENTRIES);
            let most = topology.switch(port).map(|switch| switch.entries).or(of_node);
            if let Some(has) = most.filter(|most| list.gates.len() > *most as usize) {
                return Part::Link(port / 2).reject(Reason::GateListTooLong {
                    link: topology.ends(port),
                    needs: list.gates.len(),
                    has,
                });
            }
            ports.push(list);
        }
        Ok(Schedule { flows, ports, switches: self.switches.clone() })
    }
}

/// Describes flow number `at`. `place` is its place among the flows that leave by the same port of a node; `None` for a device,
/// which sends on time by its own means.
fn scheduled(
    topology: &Topology<'_>,
    at: usize,
    path: &Path,
    place: Option<usize>,
) -> Result<ScheduledFlow, Rejection> {
    let Network { settings, flows, .. } = topology.network;
    let first = &path.windows[0];
    let link = topology.link(first.port);
    // Programs write their frames in any order, so behind gates each flow needs its own queue. One is for other traffic.
    let queue = if link.shaper == Shaper::Gates { place.unwrap_or(0) } else { 0 };
    if queue + 1 >= link.queues.into() {
        return Part::Flow(at)
            .reject(Reason::NoQueue { flow: flows[at].name.clone(), link: topology.ends(first.port) });
    }
    let needs_launch = place.is_some() && link.shaper == Shaper::LaunchTime;
    let delay = Nanos::new(link.transmission_time(PeriodicFlow::MAX_BYTES));
    if needs_launch && settings.best_effort && delay > settings.jitter {
        let flow = flows[at].name.clone();
        let link = topology.ends(first.port);
        return Part::Flow(at).reject(Reason::Blocked { flow, delay, link });
    }
    let hop = |window: &Window| {
        let [from, to] = topology.ends(window.port);
        let opens = path.opening(window);
        Hop { from, to, opens: Nanos::new(opens), closes: Nanos::new(opens + window.length) }
    };
    let subnet = u32::from(settings.subnet.network()) + 4 * at as u32;
    // The kernel drops a frame that is still waiting at its launch time. An interface sends it exactly then.
    let launch = path.opening(first) + if link.offload { 0 } else { settings.jitter.get() };
    Ok(ScheduledFlow {
        declared: flows[at].clone(),
        vlan: settings.first_vlan + at as u16,
        priority: TOP_PRIORITY - queue as u8,
        addresses: [1, 2].map(|host| Ipv4Addr::from(subnet + host)),
        launch: needs_launch.then_some(Nanos::new(launch)),
        latency: Nanos::new(path.latency),
        hops: path.windows.iter().map(hop).collect(),
    })
}

fn gate_list<'a>(
    topology: &Topology<'_>,
    port: Egress,
    flows: impl Iterator<Item = &'a ScheduledFlow> + Clone,
) -> PortSchedule {
    let [from, to] = topology.ends(port);
    let link = topology.link(port);
    let cycle = flows.clone().map(|flow| flow.declared.every.get()).fold(1, lcm);
    let mut windows = Vec::new();
    for flow in flows {
        for hop in flow.hops.iter().filter(|hop| hop.from == from) {
            let periods = (0..cycle).step_by(flow.declared.every.get() as usize);
            windows.extend(
                periods.map(|period| (period + hop.opens.get(), period + hop.closes.get(), Some(flow.priority))),
            );
        }
    }
    windows.sort_unstable();
    // Each entry as its priority and its end.
    let mut entries: Vec<(Option<u8>, u64)> = Vec::new();
    for (opens, closes, priority) in windows.into_iter().chain([(cycle, cycle, None)]) {
        match entries.last_mut() {
            // No frame fits into such a gap, and Linux refuses the entry.
            Some((_, end)) if opens - *end < link.transmission_time(0) => *end = opens,
            None if opens < link.transmission_time(0) => {}
            _ => entries.push((None, opens)),
        }
        match entries.last_mut() {
            Some((last, end)) if *last == priority || opens == closes => *end = closes,
            _ => entries.push((priority, closes)),
        }
    }
    let mut start = 0;
    let entry = |(priority, end)| GateEntry { priority, length: Nanos::new(end - std::mem::replace(&mut start, end)) };
    PortSchedule {
        from,
        to,
        cycle: Nanos::new(cycle),
        gates: entries.into_iter().map(entry).collect(),
        link: link.clone(),
    }
}

impl PortSchedule {
    /// Returns the fraction of the cycle reserved for flows, from 0 to 1.
    pub fn load(&self) -> f64 {
        let reserved: u64 =
            self.gates.iter().filter(|gate| gate.priority.is_some()).map(|gate| gate.length.get()).sum();
        reserved as f64 / self.cycle.get() as f64
    }
}
