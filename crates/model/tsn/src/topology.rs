//! Network validation, and routing on the resulting graph.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use icefield_spec::{Name, Nanos, is_interface};

use crate::{Link, Network, Part, PeriodicFlow, PortName, Reason, Rejection, Switch};

pub(crate) const SECOND: u64 = 1_000_000_000;
/// The maximum number of periods of a flow in one cycle.
const MAX_PERIODS: u64 = 10_000;
const MAX_LINKS: usize = 4_096;
const LAST_VLAN: usize = 4_094;

/// One direction of a link: twice the link's index, plus the index of the end that sends.
pub(crate) type Egress = usize;

/// A switch or a station.
#[derive(Debug)]
struct Vertex<'a> {
    switch: Option<&'a Switch>,
    ports: Vec<Egress>,
}

/// A validated network.
#[derive(Debug)]
pub(crate) struct Topology<'a> {
    pub(crate) network: &'a Network,
    /// The hyperperiod of all flows, in nanoseconds.
    pub(crate) cycle: u64,
    vertices: Vec<Vertex<'a>>,
    by_name: BTreeMap<&'a Name, usize>,
    /// The vertex that sends on each port.
    owners: Vec<usize>,
}

pub(crate) fn gcd(one: u64, other: u64) -> u64 {
    if other == 0 { one } else { gcd(other, one % other) }
}

/// Returns the least common multiple of two periods of at most a second.
pub(crate) fn lcm(one: u64, other: u64) -> u64 {
    one / gcd(one, other) * other
}

/// Returns an error for the first out-of-range setting.
fn check<const N: usize>(part: Part, settings: [(bool, &'static str, &'static str); N]) -> Result<(), Rejection> {
    match settings.into_iter().find(|(is_within, ..)| !is_within) {
        Some((_, setting, range)) => part.reject(Reason::OutOfRange { setting, range }),
        None => Ok(()),
    }
}

fn at_most_a_second(time: Nanos, setting: &'static str) -> (bool, &'static str, &'static str) {
    (time.get() <= SECOND, setting, "at most 1s")
}

impl<'a> Topology<'a> {
    /// Validates a network. `is_node` returns true for the names of cluster nodes.
    pub(crate) fn new(network: &'a Network, is_node: impl Fn(&Name) -> bool) -> Result<Self, Rejection> {
        let settings = &network.settings;
        let vlan = ((2..=LAST_VLAN).contains(&settings.first_vlan.into()), "first_vlan", "from 2 to 4094");
        let is_unicast = matches!(settings.subnet.network().octets()[0], 1..=126 | 128..=223);
        check(
            Part::Settings,
            [
                at_most_a_second(settings.precision, "precision"),
                at_most_a_second(settings.jitter, "jitter"),
                vlan,
                (is_unicast, "subnet", "a network of unicast addresses, like 10.254.0.0/18"),
            ],
        )?;
        let mut topology =
            Self { network, cycle: 1, vertices: Vec::new(), by_name: BTreeMap::new(), owners: Vec::new() };
        let switches =
            network.switches.iter().enumerate().map(|(at, switch)| (Part::Switch(at), &switch.name, Some(switch)));
        let devices = network.devices.iter().enumerate().map(|(at, device)| (Part::Device(at), device, None));
        for (part, name, switch) in switches.chain(devices) {
            if is_node(name) || topology.by_name.contains_key(name) {
                return part.reject(Reason::DuplicateName(name.clone()));
            }
            if let Some(switch) = switch {
                let ports: BTreeSet<&String> =
                    switch.ports.iter().filter(|port| (1..=64).contains(&port.len())).collect();
                let are_named = ports.len() == switch.ports.len() && ports.len() <= 1_024;
                check(
                    part,
                    [
                        (name.as_str().len() <= 32, "the name of a switch", "at most 32 characters long"),
                        (are_named, "ports", "at most 1,024 different names of up to 64 characters"),
                        at_most_a_second(switch.latency, "latency"),
                    ],
                )?;
            }
            topology.add(name, switch);
        }
        let mut used = BTreeSet::new();
        for (at, link) in network.links.iter().enumerate() {
            check(
                Part::Link(at),
                [
                    (at < MAX_LINKS, "the number of links", "at most 4,096"),
                    ((10..=400_000).contains(&link.megabits), "speed", "from 10Mbit to 400Gbit"),
                    ((2..=7).contains(&link.queues), "queues", "from 2 to 7"),
                    (link.ends[0].owner != link.ends[1].owner, "the ends of a link", "on different machines"),
                    at_most_a_second(link.delay, "delay"),
                ],
            )?;
            for end in &link.ends {
                let is_free = !(is_node(&end.owner) && end.port.starts_with("flow"));
                check(Part::Link(at), [(is_free, "the name of an interface", "different from every flow name")])?;
                if !used.insert(end) {
                    return Part::Link(at).reject(Reason::PortInUse(end.clone()));
                }
                topology.connect(end, &is_node).or_else(|reason| Part::Link(at).reject(*reason))?;
            }
        }
        topology.check_flows()?;
        Ok(topology)
    }

    fn add(&mut self, name: &'a Name, switch: Option<&'a Switch>) -> usize {
        self.by_name.insert(name, self.vertices.len());
        self.vertices.push(Vertex { switch, ports: Vec::new() });
        self.vertices.len() - 1
    }

    fn connect(&mut self, end: &'a PortName, is_node: impl Fn(&Name) -> bool) -> Result<(), Box<Reason>> {
        let vertex = match self.by_name.get(&end.owner) {
            Some(vertex) => *vertex,
            None if is_node(&end.owner) => self.add(&end.owner, None),
            None => return Err(Reason::UnknownOwner(end.owner.clone()).into()),
        };
        let Vertex { switch, ports } = &mut self.vertices[vertex];
        if !switch.map_or_else(|| is_interface(&end.port), |switch| switch.ports.contains(&end.port)) {
            return Err(Reason::UnknownPort(end.clone()).into());
        }
        ports.push(self.owners.len());
        self.owners.push(vertex);
        Ok(())
    }

    fn check_flows(&mut self) -> Result<(), Rejection> {
        let Network { settings, flows, .. } = self.network;
        let addresses = u32::from(settings.subnet.hostmask()) as usize + 1;
        let room = (LAST_VLAN + 1 - usize::from(settings.first_vlan)).min(addresses / 4);
        let mut names = BTreeSet::new();
        let mut shortest = SECOND;
        for (at, PeriodicFlow { name, source, to, every, bytes, deadline }) in flows.iter().enumerate() {
            let part = Part::Flow(at);
            check(
                part,
                [
                    ((1_000..=SECOND).contains(&every.get()), "every", "from 1us to 1s"),
                    ((1..=PeriodicFlow::MAX_BYTES).contains(bytes), "bytes", "from 1 to 1,472, which is one frame"),
                    (deadline <= every, "deadline", "no longer than the period (`every`)"),
                    (source != to, "the sender (`source`) and the receiver (`to`)", "different stations"),
                ],
            )?;
            if !names.insert(name) {
                return part.reject(Reason::DuplicateName(name.clone()));
            }
            let is_station = |vertex: &Vertex<'_>| vertex.switch.is_none() && !vertex.ports.is_empty();
            let is_known = |name: &&Name| self.by_name.get(name).is_some_and(|at| is_station(&self.vertices[*at]));
            if let Some(unknown) = [source, to].into_iter().find(|name| !is_known(name)) {
                return part.reject(Reason::NoStation(unknown.clone()));
            }
            if at >= room {
                return part.reject(Reason::TooManyFlows(name.clone()));
            }
            self.cycle = lcm(self.cycle, every.get());
            shortest = shortest.min(every.get());
            if self.cycle > SECOND.min(shortest * MAX_PERIODS) {
                return part.reject(Reason::CycleTooLong(name.clone()));
            }
        }
        Ok(())
    }

    /// Returns the number of ports with a link.
    pub(crate) fn ports(&self) -> usize {
        self.owners.len()
    }

    pub(crate) fn link(&self, port: Egress) -> &'a Link {
        &self.network.links[port / 2]
    }

    /// Returns the egress port and its peer.
    pub(crate) fn ends(&self, port: Egress) -> [PortName; 2] {
        [port % 2, 1 - port % 2].map(|end| self.link(port).ends[end].clone())
    }

    /// Returns the switch that a port belongs to; `None` for the port of a station.
    pub(crate) fn switch(&self, port: Egress) -> Option<&'a Switch> {
        self.vertices[self.owners[port]].switch
    }

    /// Returns the nanoseconds from a frame's first bit on a port until the other end can use it or send it on.
    pub(crate) fn hop_time(&self, port: Egress, bytes: u32) -> u64 {
        let link = self.link(port);
        link.transmission_time(bytes)
            + link.delay.get()
            + self.switch(port ^ 1).map_or(0, |switch| switch.latency.get())
    }

    /// Returns the ports of a flow's cheapest route, by Dijkstra's algorithm. `cost` is `None` for ports that may not be used.
    pub(crate) fn route(&self, flow: &PeriodicFlow, cost: impl Fn(Egress) -> Option<u64>) -> Option<Vec<Egress>> {
        let source = *self.by_name.get(&flow.source)?;
        let target = *self.by_name.get(&flow.to)?;
        let mut reached_by: Vec<Option<Egress>> = vec![None; self.vertices.len()];
        let mut queue = BinaryHeap::new();
        let leaving = |vertex: usize, so_far: u64| {
            let cost = &cost;
            self.vertices[vertex].ports.iter().filter_map(move |port| Some(Reverse((so_far + cost(*port)?, *port))))
        };
        queue.extend(leaving(source, 0));
        while let Some(Reverse((so_far, port))) = queue.pop() {
            let vertex = self.owners[port ^ 1];
            if vertex == target {
                let mut route: Vec<Egress> =
                    std::iter::successors(Some(port), |port| reached_by[self.owners[*port]]).collect();
                route.reverse();
                return Some(route);
            }
            // Stations forward nothing.
            if self.vertices[vertex].switch.is_some() && reached_by[vertex].is_none() {
                reached_by[vertex] = Some(port);
                queue.extend(leaving(vertex, so_far));
            }
        }
        None
    }
}
