//! The search for a route and an offset for each flow.
//!
//! The problem is NP-hard. Flows are placed one after the other, each at the earliest offset at which all its windows are free.
//! A flow that fits nowhere goes further to the front, and the search starts again ("squeaky wheel", Joslin and Clements, JAIR
//! 1999). The work is counted in steps and not in time, so equal networks get equal schedules.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use icefield_spec::Nanos;

use crate::topology::{Egress, Topology, gcd};
use crate::{Part, PeriodicFlow, Reason, Rejection};

/// The step budget of a search. A step is one window lookup; the whole budget takes about a second.
const MAX_STEPS: u64 = 20_000_000;
/// The cost of storing a window, in steps. It bounds memory to a million windows.
const STEPS_PER_WINDOW: u64 = 20;
/// The maximum number of times that the search starts over.
const MAX_RESTARTS: usize = 500;
/// The maximum number of routes that are tried for a flow, beside the least loaded one and the fastest one.
const MAX_DETOURS: usize = 4;
/// The maximum number of links of a route. It limits the size of the files that are written.
const MAX_HOPS: usize = 64;

/// A flow's exclusive transmission window on a port, in nanoseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) port: Egress,
    /// The start time relative to the first window. The margin for clock skew can make it negative.
    lead: i64,
    pub(crate) length: u64,
}

/// A route with its windows.
#[derive(Debug, Clone)]
pub(crate) struct Path {
    pub(crate) windows: Vec<Window>,
    /// The worst-case end-to-end latency, measured from the start of the first window.
    pub(crate) latency: u64,
    /// The offset of the first window into the period.
    offset: u64,
    /// The maximum offset at which the last window still ends within the period, if any.
    latest: Option<u64>,
}

impl Path {
    /// Lays out the windows of a route, at the earliest offset.
    fn new(topology: &Topology<'_>, flow: &PeriodicFlow, route: &[Egress]) -> Self {
        let settings = &topology.network.settings;
        let mut windows = Vec::new();
        let mut reached = 0;
        let mut offset = 0;
        let mut end = 0;
        for &port in route {
            let link = topology.link(port);
            // The sender's own gate goes by the sender's clock. The errors do not add up, because no frame waits.
            let margin = if windows.is_empty() { 0 } else { settings.precision.get() };
            let length = link.transmission_time(flow.bytes) + settings.jitter.get() + 2 * margin;
            windows.push(Window { port, lead: reached as i64 - margin as i64, length });
            // All periods begin with the cycle, so the time before the first windows is free in each cycle.
            let free = if settings.best_effort { link.transmission_time(PeriodicFlow::MAX_BYTES) } else { 0 };
            offset = (free + margin).saturating_sub(reached).max(offset);
            end = reached + length - margin;
            reached += topology.hop_time(port, flow.bytes);
        }
        let latest = flow.every.get().checked_sub(end).filter(|latest| *latest >= offset);
        Self { windows, latency: reached + settings.jitter.get(), offset, latest }
    }

    /// Returns the offset of `window` into the period.
    pub(crate) fn opening(&self, window: &Window) -> u64 {
        self.offset.saturating_add_signed(window.lead)
    }
}

/// The windows of one port within the cycle.
#[derive(Debug, Clone, Default)]
struct Timeline {
    /// The busy intervals, as a map from start to end.
    busy: BTreeMap<u64, u64>,
    /// The total busy time.
    load: u64,
}

impl Timeline {
    /// Returns the end of the last busy interval that overlaps `start..end`.
    fn blocked_until(&self, start: u64, end: u64) -> Option<u64> {
        self.busy.range(..end).next_back().map(|(_, until)| *until).filter(|until| *until > start)
    }

    fn reserve(&mut self, start: u64, end: u64) {
        self.load += end - start;
        let end = self.busy.remove(&end).unwrap_or(end);
        let before = self.busy.range(..start).next_back().filter(|(_, until)| **until == start);
        self.busy.insert(before.map_or(start, |(from, _)| *from), end);
    }
}

struct Search<'a> {
    topology: &'a Topology<'a>,
    flows: &'a [PeriodicFlow],
    /// The fastest path of each flow.
    fastest: Vec<Path>,
    timelines: Vec<Timeline>,
    steps: u64,
}

/// Returns the path of each flow.
pub(crate) fn search(topology: &Topology<'_>) -> Result<Vec<Path>, Rejection> {
    let flows = &topology.network.flows[..];
    let mut search = Search { topology, flows, fastest: Vec::new(), timelines: Vec::new(), steps: 0 };
    for at in 0..flows.len() {
        let path = search.fastest_path(at)?;
        search.fastest.push(path);
    }
    let mut order: Vec<usize> = (0..flows.len()).collect();
    // Short periods and long paths have the fewest choices.
    order.sort_by_key(|at| (flows[*at].every, Reverse(search.fastest[*at].latency)));
    let mut first_rejection = None;
    let mut start = 0;
    loop {
        start += 1;
        search.timelines = vec![Timeline::default(); topology.ports()];
        let mut paths = vec![None; flows.len()];
        let failed = order.iter().position(|at| {
            paths[*at] = search.place(*at);
            paths[*at].is_none()
        });
        let Some(failed) = failed else { return Ok(paths.into_iter().flatten().collect()) };
        let rejection = first_rejection.get_or_insert_with(|| search.explain(order[failed], &paths));
        if search.steps > MAX_STEPS || start == MAX_RESTARTS {
            return Err(rejection.clone());
        }
        // Moves of varying length keep two flows from only swapping their places.
        order[failed * (start % 4) / 4..=failed].rotate_right(1);
    }
}

impl Search<'_> {
    /// Returns the fastest path of a flow, and refuses a flow that does not even fit an empty network.
    fn fastest_path(&mut self, at: usize) -> Result<Path, Rejection> {
        let topology = self.topology;
        let flow = &self.flows[at];
        let time = |port| topology.hop_time(port, flow.bytes);
        let route = topology.route(flow, |port| Some(time(port))).unwrap_or_default();
        self.steps += topology.ports() as u64;
        let (Some(slowest), Some(last)) = (route.iter().max_by_key(|port| time(**port)), route.last()) else {
            return Part::Flow(at).reject(Reason::NoRoute { from: flow.source.clone(), to: flow.to.clone() });
        };
        if route.len() > MAX_HOPS {
            return Part::Flow(at).reject(Reason::OutOfRange { setting: "a route", range: "at most 64 links long" });
        }
        let path = Path::new(topology, flow, &route);
        let name = flow.name.clone();
        if path.latency > flow.deadline.get() {
            let needs = Nanos::new(path.latency);
            let link = topology.ends(*slowest);
            return Part::Flow(at).reject(Reason::TooSlow { flow: name, needs, link });
        }
        if path.latest.is_none() {
            let end = path.windows.iter().map(|window| path.opening(window) + window.length).max().unwrap_or(0);
            return Part::Flow(at).reject(Reason::PeriodTooShort {
                flow: name,
                needs: Nanos::new(end),
                link: topology.ends(*last),
            });
        }
        if self.steps > MAX_STEPS { Part::Flow(at).reject(Reason::TooLarge(name)) } else { Ok(path) }
    }

    /// Finds windows for a flow, and reserves them.
    fn place(&mut self, at: usize) -> Option<Path> {
        let topology = self.topology;
        let flow = &self.flows[at];
        let fastest = self.fastest[at].clone();
        let mut busiest: Vec<Egress> = fastest.windows.iter().map(|window| window.port).collect();
        busiest.sort_by_key(|port| Reverse(self.timelines[*port].load));
        let avoided = [None].into_iter().chain(busiest.into_iter().take(MAX_DETOURS).map(Some));
        let mut tried = Vec::new();
        let found = avoided.into_iter().find_map(|avoided| {
            self.steps += topology.ports() as u64;
            // A link that is always busy costs as much as three empty ones.
            let cost = |port: Egress| 1_000 + 2_000 * self.timelines[port].load / topology.cycle;
            let route = topology.route(flow, |port| (Some(port) != avoided).then(|| cost(port)));
            let route = route.filter(|route| route.len() <= MAX_HOPS)?;
            let path = Some(Path::new(topology, flow, &route))?;
            if tried.contains(&route) {
                return None;
            }
            tried.push(route);
            self.fit(flow, path)
        });
        let path = found.or_else(|| self.fit(flow, fastest))?;
        for window in &path.windows {
            self.steps += topology.cycle / flow.every.get() * STEPS_PER_WINDOW;
            if self.steps > MAX_STEPS {
                return None;
            }
            for start in (path.opening(window)..topology.cycle).step_by(flow.every.get() as usize) {
                self.timelines[window.port].reserve(start, start + window.length);
            }
        }
        Some(path)
    }

    /// Moves a path to the earliest offset at which all its windows are free in all periods.
    fn fit(&mut self, flow: &PeriodicFlow, mut path: Path) -> Option<Path> {
        let latest = path.latest?;
        if path.latency > flow.deadline.get() {
            return None;
        }
        // The number of consecutive windows that are free at this offset.
        let mut free = 0;
        for window in path.windows.clone().iter().cycle() {
            if free == path.windows.len() {
                break;
            }
            while let Some(wait) = self.required_delay(window, path.opening(window), flow.every.get()) {
                path.offset += wait;
                free = 0;
                if path.offset > latest || self.steps > MAX_STEPS {
                    return None;
                }
            }
            free += 1;
        }
        Some(path)
    }

    /// Returns the minimum delay that a window needs to clear a conflict; `None` if it is free in all periods.
    fn required_delay(&mut self, window: &Window, opening: u64, period: u64) -> Option<u64> {
        (opening..self.topology.cycle).step_by(period as usize).find_map(|start| {
            self.steps += 1;
            Some(self.timelines[window.port].blocked_until(start, start + window.length)? - start)
        })
    }

    /// Returns the reason why a flow does not fit beside the placed `paths`, on its fastest route.
    fn explain(&self, at: usize, paths: &[Option<Path>]) -> Rejection {
        let blame = |at: usize, reason| Rejection { part: Part::Flow(at), reason: Box::new(reason) };
        let name = |at: usize| self.flows[at].name.clone();
        let own = &self.fastest[at].windows;
        let period = self.flows[at].every.get();
        let cycle = self.topology.cycle;
        let load = |window: &&Window| self.timelines[window.port].load + cycle / period * window.length;
        let Some(fullest) = own.iter().max_by_key(load) else {
            return blame(at, Reason::TooLarge(name(at)));
        };
        if self.steps > MAX_STEPS {
            return blame(at, Reason::TooLarge(name(at)));
        }
        let placed = || {
            paths
                .iter()
                .enumerate()
                .flat_map(|(other, path)| path.iter().flat_map(|path| &path.windows).map(move |window| (other, window)))
        };
        let link = self.topology.ends(fullest.port);
        let percent = (load(&fullest) * 100).div_ceil(cycle);
        // Of the flows that share the link, the one declared last was most likely added last.
        let last =
            placed().filter(|(_, window)| window.port == fullest.port).map(|(other, _)| other).fold(at, usize::max);
        if percent > 100 {
            return blame(last, Reason::Overloaded { flow: name(last), link, percent });
        }
        let lengths: BTreeMap<Egress, u64> = own.iter().map(|window| (window.port, window.length)).collect();
        // Two periodic windows can avoid each other only if both fit into the greatest common divisor of their periods.
        let meets = |(other, window): &(usize, &Window)| {
            lengths
                .get(&window.port)
                .is_some_and(|own| own + window.length > gcd(period, self.flows[*other].every.get()))
        };
        if let Some((other, window)) = placed().find(meets) {
            let first = at.min(other);
            let last = at.max(other);
            let link = self.topology.ends(window.port);
            return blame(last, Reason::Incompatible { flow: name(last), other: name(first), link });
        }
        blame(last, Reason::NotFound { flow: name(last), link, percent })
    }
}
