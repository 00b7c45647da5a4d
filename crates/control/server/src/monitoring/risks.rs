//! Tracks signals that nodes are about to fail. The leader scores them after each step.

use std::collections::BTreeMap;

use icefield_api::{FailureSignal, Hardware, NodeState, NodeStatus, Risk};
use icefield_autoscale::{Member, Risks};
use icefield_cluster::State;
use icefield_spec::{Name, Timestamp};

/// The tolerated clock offset from the fleet median, in milliseconds. It allows for sample delivery latency.
const CLOCK_TOLERANCE: u64 = 10_000;

/// The leader's scores for the risks of nodes during one term.
#[derive(Debug, Default)]
pub struct RiskTracker {
    /// The failure risk scores of the nodes; `None` before the first sampling interval.
    risks: Option<Risks>,
    /// The state of each node in the previous sampling interval.
    before: BTreeMap<Name, LastSeen>,
}

/// The newest report of each node's hardware since the last step, with the milliseconds by which its clock was ahead. It has a lock
/// of its own, so that no sample waits while a large fleet is judged.
#[derive(Debug, Default)]
pub struct HardwareReports(BTreeMap<Name, (Hardware, i64)>);

#[derive(Debug, Clone, Copy)]
struct LastSeen {
    is_lost: bool,
    started: Option<Timestamp>,
    hardware: Option<Hardware>,
}

impl HardwareReports {
    /// Notes the report of a node, which has arrived `now`.
    pub fn add(&mut self, node: &Name, hardware: Hardware, now: Timestamp) {
        let ahead = hardware.clock.millis().checked_signed_diff(now.millis()).unwrap_or(i64::MAX);
        self.0.insert(node.clone(), (hardware, ahead));
    }
}

impl RiskTracker {
    /// Rescores node failure risks after a sampling interval, and returns those that changed. `late` is the sorted list of nodes with late
    /// heartbeats; `now` is in seconds.
    pub fn step(
        &mut self,
        state: &State,
        nodes: &[NodeStatus],
        reports: &HardwareReports,
        late: &[Name],
        now: u32,
    ) -> BTreeMap<Name, Option<Risk>> {
        let risks = if state.risk_policy().is_some() {
            self.evaluate(state, nodes, reports, late, now)
        } else {
            *self = Self::default();
            BTreeMap::new()
        };
        let changed = risks.keys().chain(state.risks.keys()).filter(|node| risks.get(*node) != state.risks.get(*node));
        changed.map(|node| (node.clone(), risks.get(node).copied())).collect()
    }

    fn evaluate(
        &mut self,
        state: &State,
        nodes: &[NodeStatus],
        HardwareReports(reports): &HardwareReports,
        late: &[Name],
        now: u32,
    ) -> BTreeMap<Name, Risk> {
        let nodes: Vec<&NodeStatus> =
            nodes.iter().filter(|node| !matches!(node.state, NodeState::Joining | NodeState::Undeclared)).collect();
        let before = std::mem::take(&mut self.before);
        // The 0 is the clock of this server, which counts as one more.
        let mut offsets: Vec<i64> = reports.values().map(|(_, ahead)| *ahead).chain([0]).collect();
        offsets.sort_unstable();
        let usual = offsets[offsets.len() / 2];
        let mut signals = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            let report = reports.get(&node.name);
            let before = before.get(&node.name);
            let hardware = report.map(|(hardware, _)| *hardware).or(before.and_then(|before| before.hardware));
            let seen = LastSeen { is_lost: node.state == NodeState::Lost, started: node.started, hardware };
            self.before.insert(node.name.clone(), seen);
            let Some(before) = before else { continue };
            let has_more = |count: fn(Hardware) -> u64| {
                before.hardware.zip(hardware).is_some_and(|(then, now)| count(now) > count(then))
            };
            let found = [
                (FailureSignal::MemoryErrors, has_more(|hardware| hardware.memory_errors)),
                (FailureSignal::DiskErrors, has_more(|hardware| hardware.disk_errors)),
                (
                    FailureSignal::LateHeartbeats,
                    node.state == NodeState::Suspect || late.binary_search(&node.name).is_ok(),
                ),
                (FailureSignal::Restarts, seen.started != before.started),
                (FailureSignal::BadClock, report.is_some_and(|(_, ahead)| ahead.abs_diff(usual) > CLOCK_TOLERANCE)),
                // A drained node was switched off on purpose.
                (
                    FailureSignal::Lost,
                    seen.is_lost
                        && !before.is_lost
                        && state.nodes.get(&node.name).is_some_and(|record| !record.draining),
                ),
            ];
            signals.extend(found.into_iter().filter(|(_, is_seen)| *is_seen).map(|(signal, _)| (at, signal)));
        }
        let fleet: Vec<Member<'_>> = nodes.iter().map(|node| member(node)).collect();
        let risks = self.risks.get_or_insert_with(|| Risks::resume(&state.risks, now));
        risks.note(&fleet, &signals, now);
        // A lost node must keep its risk for when it returns, but must not count against the limit on nodes that can still be avoided.
        let (lost, present): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.state == NodeState::Lost);
        let mut judged = risks.evaluate(
            &present.into_iter().map(|node: &&NodeStatus| member(node)).collect::<Vec<_>>(),
            &state.risks,
            now,
        );
        judged.extend(lost.into_iter().flat_map(|node| risks.evaluate(&[member(node)], &state.risks, now)));
        judged
    }
}

fn member(node: &NodeStatus) -> Member<'_> {
    let label = |name: &str| node.labels.get(name).map(String::as_str);
    Member { name: &node.name, rack: label("rack"), zone: label("zone") }
}
