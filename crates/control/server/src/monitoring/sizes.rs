//! Vertical autoscaling, and size recommendations for other services. The leader derives them from the history every half hour.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{Condition, ConditionKind, ResizeReason, Severity, Sizing};
use icefield_autoscale::overload::{Load, LoadedNode};
use icefield_autoscale::{Calibration, FleetDay, seconds, size};
use icefield_cluster::observe::FindingSource;
use icefield_cluster::state::SizeChange;
use icefield_cluster::{Command, State, view};
use icefield_metrics::history::{DAY, History, HistoryError, Points};
use icefield_metrics::recorder::{Frame, Subject};
use icefield_raft::blocking;
use icefield_spec::{Millis, Name, ServiceName, Size, Spec, Unit};

use super::{Monitoring, now};
use crate::context::set_findings;

/// The maximum number of intervals of a day.
const INTERVALS: u32 = 288;
/// The lookback for memory peaks, in days. Memory added after an OOM kill is retained for as long.
const MEMORY_DAYS: u32 = 7;
/// The number of times per day that CPU and memory recommendations are recomputed.
const PASSES_PER_DAY: u32 = 48;
/// The seconds from a change of the services to the next pass.
const RESCAN_DELAY_SECONDS: u32 = 60;

/// The measured usage of a service's replicas.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeasuredUsage {
    pub(super) used: Size,
    proposed: Size,
    load: Load,
    /// The measurement coverage of the last day, in seconds.
    measured: u32,
    was_oom_killed: bool,
}

impl MeasuredUsage {
    /// True if at least an hour of a `day` was measured. Less may cover only startup.
    const fn has_enough_data(&self, day: u32) -> bool {
        self.measured >= day / 24
    }
}

/// The usage history of one service.
#[derive(Debug, Default)]
struct UsageHistory {
    /// Per-replica CPU usage in cores for each interval of the last day, oldest first.
    cores: Vec<f32>,
    /// A replica's peak memory on each day, oldest first.
    peaks: Vec<f32>,
}

/// The feedback loop of the services that have one length of day. It starts again with each leader term.
#[derive(Debug, Clone, Copy, Default)]
struct Feedback {
    calibration: Calibration,
    /// The time of the last pass, in Unix seconds.
    updated: Option<u32>,
}

fn day_of(unit: &Unit) -> u32 {
    unit.autosize.map_or(DAY, |auto| seconds(auto.day))
}

/// True if the measured memory tells what the program needs. A virtual machine fills all that it gets with caches.
fn has_reliable_memory_usage(unit: &Unit) -> bool {
    unit.run.vm().is_none()
}

/// True if a replica of the service was OOM-killed in the days whose peaks count.
fn was_oom_killed(state: &State, service: &ServiceName, day: u32, now: u32) -> bool {
    let killed = state.services.get(service).and_then(|record| record.sizes.as_ref()?.killed);
    killed.is_some_and(|at| (at.millis() / 1_000).abs_diff(now.into()) < u64::from(day * MEMORY_DAYS))
}

/// Returns the recommended size for replicas of `unit` that have `present`. The peak that causes an OOM kill is rarely sampled.
fn proposal(unit: &Unit, known: &MeasuredUsage, present: Size) -> Size {
    let memory = match known.proposed.memory {
        _ if !has_reliable_memory_usage(unit) => present.memory,
        memory if known.was_oom_killed => memory.max(present.memory),
        memory => memory,
    };
    Size { memory, ..known.proposed }
}

impl Monitoring {
    /// Returns the size of a service with `unit` beside its usage; `None` if it is fixed and there is nothing to propose yet.
    pub(crate) fn sizing(&self, state: &State, service: &ServiceName, unit: &Unit) -> Option<Sizing> {
        let known = self.uses.lock().get(service).copied();
        let proven = known.filter(|known| known.has_enough_data(day_of(unit)));
        let sizing = (proven.is_some() || unit.autosize.is_some()).then(|| view::sizing(state, service, unit))?;
        Some(Sizing {
            used: known.map(|known| known.used),
            killed: known.is_some_and(|known| known.was_oom_killed),
            proposed: proven.map(|known| proposal(unit, &known, sizing.requested)),
            measured: Millis::new(known.map_or(0, |known| u64::from(known.measured) * 1_000)),
            ..sizing
        })
    }
}

/// Returns more memory for the services with a replica that came near its limit in the step of `frame`.
pub(super) fn near_limits(state: &State, frame: &Frame) -> Vec<SizeChange> {
    let change = |name: &ServiceName, unit: &Unit| {
        if unit.auto_memory().is_none() || !has_reliable_memory_usage(unit) {
            return None;
        }
        let used = *frame.rows.get(&Subject::Service(name).key())?.columns.get("memory_max")?.first()?;
        let from = state.services.get(name)?.desired_size(unit);
        let to = unit.nearest_size(Size { memory: size::memory_near_limit(used, from.memory)?, ..from });
        // Replicas that wait for memory have another limit.
        let is_due = to != from && !state.waits_for_memory(name);
        is_due.then(|| SizeChange {
            service: name.clone(),
            from,
            to,
            reason: ResizeReason::NearLimit(size::mebibytes(used)),
        })
    };
    state.services.iter().filter_map(|(name, record)| change(name, record.target_unit()?)).collect()
}

/// Updates size recommendations for one leader term, using at most a fifth of a CPU.
#[tracing::instrument(name = "right_sizing", skip_all)]
pub(super) async fn learn(monitoring: &Arc<Monitoring>) {
    let mut last = Instant::now();
    let mut learned = Vec::new();
    let mut feedback = BTreeMap::new();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(spec) = monitoring.context.group.state().await.spec.clone() else { continue };
        let shortest = spec.services.values().map(|service| day_of(&service.unit)).min().unwrap_or(DAY);
        let delay = if spec.services.keys().eq(&learned) {
            shortest / PASSES_PER_DAY
        } else {
            RESCAN_DELAY_SECONDS.min(shortest / PASSES_PER_DAY)
        };
        if last.elapsed().as_secs() >= u64::from(delay) {
            learned = spec.services.keys().cloned().collect();
            pass(monitoring, &mut feedback).await;
            last = Instant::now();
        }
    }
}

/// Updates all recommendations. `feedback` is keyed by the length of a day.
async fn pass(monitoring: &Monitoring, feedback: &mut BTreeMap<u32, Feedback>) -> Option<()> {
    let spec = monitoring.context.group.state().await.spec.clone()?;
    let time = now(&monitoring.context);
    let step = monitoring.step.load(Ordering::Relaxed).max(1);
    let mut groups: BTreeMap<u32, Vec<(ServiceName, UsageHistory)>> = BTreeMap::new();
    let mut owed = Duration::ZERO;
    for (name, service) in &spec.services {
        let started = Instant::now();
        let key = Subject::Service(name).key();
        let day = day_of(&service.unit);
        let past = monitoring.history.with(move |history| UsageHistory::read(history, &key, day, (time, step))).await?;
        groups.entry(day).or_default().push((name.clone(), past));
        owed += started.elapsed() * 4;
        if owed > Duration::from_millis(50) {
            tokio::time::sleep(std::mem::take(&mut owed)).await;
        }
    }
    let state = monitoring.context.group.state().await;
    let shortest = Millis::new(u64::from(*groups.keys().next().unwrap_or(&DAY)) * 1_000);
    let before = monitoring.uses.lock().clone();
    let mut next: BTreeMap<u32, Feedback> =
        groups.keys().map(|day| (*day, feedback.get(day).copied().unwrap_or_default())).collect();
    let evaluated = blocking(move || {
        let mut uses = BTreeMap::new();
        let mut loads = BTreeMap::new();
        let mut conditions = Vec::new();
        for ((day, services), feedback) in groups.into_iter().zip(next.values_mut()) {
            let group = Group::new(&state, &spec, day, services);
            conditions.extend(group.overload_condition());
            for (name, usage) in group.evaluate(feedback, &before, time) {
                if usage.has_enough_data(day) {
                    loads.insert(name.clone(), usage.load);
                }
                uses.insert(name, usage);
            }
        }
        // They all have the same subject.
        conditions.truncate(1);
        let changes: Vec<SizeChange> = uses.iter().filter_map(|(name, used)| change(&state, name, used)).collect();
        (uses, loads, changes, conditions, next)
    });
    let (uses, loads, changes, conditions, next) = evaluated.await.ok()?;
    *feedback = next;
    *monitoring.uses.lock() = uses;
    set_findings(&monitoring.context, FindingSource::Sizing, conditions).await;
    monitoring.context.leader_state.hold().await.as_mut()?.loads.set(loads, shortest, monitoring.context.clock.now());
    if !changes.is_empty() {
        monitoring.context.group.propose(Command::Resize { at: monitoring.context.clock.now(), changes }).await.ok()?;
    }
    Some(())
}

/// The services that have the same length of day, and so the same intervals. All vectors but `nodes` are indexed by service.
struct Group<'a> {
    state: &'a State,
    spec: &'a Spec,
    day: u32,
    names: Vec<ServiceName>,
    cores: Vec<Vec<f32>>,
    memory_peaks: Vec<Vec<f32>>,
    nodes: Vec<LoadedNode>,
}

impl<'a> Group<'a> {
    fn new(state: &'a State, spec: &'a Spec, day: u32, services: Vec<(ServiceName, UsageHistory)>) -> Self {
        let mut by_node: BTreeMap<&Name, Vec<usize>> = BTreeMap::new();
        for (at, (name, _)) in services.iter().enumerate() {
            for (_, placed) in state.placed.placement().service(name.as_str()) {
                by_node.entry(&placed.node).or_default().push(at);
            }
        }
        let loaded = |(node, services): (&Name, Vec<usize>)| {
            Some(LoadedNode::new(state.node_size(&spec.fleet_node(node.as_str())?).cpu, services))
        };
        let nodes = by_node.into_iter().filter_map(loaded).collect();
        let (names, (cores, memory_peaks)) =
            services.into_iter().map(|(name, past)| (name, (past.cores, past.peaks))).unzip();
        Self { state, spec, day, names, cores, memory_peaks, nodes }
    }

    fn fleet_day(&self) -> FleetDay<'_> {
        FleetDay { cores: &self.cores, nodes: &self.nodes }
    }

    /// Feeds back how well the recommendations `before` have held since the last pass, and returns new ones.
    fn evaluate(
        &self,
        feedback: &mut Feedback,
        before: &BTreeMap<ServiceName, MeasuredUsage>,
        now: u32,
    ) -> Vec<(ServiceName, MeasuredUsage)> {
        let target = self.spec.policy.overload_target();
        let intervals = self.cores.first().map_or(1, Vec::len);
        if let Some(updated) = feedback.updated.replace(now) {
            let days = f64::from(now.saturating_sub(updated).min(self.day)) / f64::from(self.day);
            let size = |name| Some(before.get(name).filter(|usage| usage.has_enough_data(self.day))?.proposed.cpu);
            let sizes: Vec<_> = self.names.iter().map(size).collect();
            let shortfall = self.fleet_day().shortfall((days * intervals as f64).ceil() as usize, &sizes);
            feedback.calibration.observe(target, shortfall, days);
        }
        let estimates = self.fleet_day().estimate(feedback.calibration.miscoverage(target));
        let usage = |(at, name): (usize, &ServiceName)| {
            let cpu = estimates[at]?;
            let peaks = &self.memory_peaks[at];
            let measured = self.cores[at].iter().filter(|cores| !cores.is_nan()).count();
            let usage = MeasuredUsage {
                used: Size { cpu: cpu.used, memory: size::mebibytes(peaks.iter().copied().fold(0.0, f32::max)) },
                proposed: Size { cpu: cpu.size, memory: size::proposed_memory(peaks)? },
                load: cpu.load,
                measured: self.day * measured as u32 / intervals as u32,
                was_oom_killed: was_oom_killed(self.state, name, self.day, now),
            };
            Some((name.clone(), usage))
        };
        self.names.iter().enumerate().filter_map(usage).collect()
    }

    /// Returns a condition if right-sizing is in use and misses its target: margins cannot add capacity.
    fn overload_condition(&self) -> Option<Condition> {
        self.names.iter().find_map(|name| self.spec.services.get(name)?.unit.auto_cpu())?;
        let [overload, target] = [self.fleet_day().overload(), self.spec.policy.overload_target()];
        let message = format!(
            "with their present replicas, nodes were short of CPU for {:.2}% of the last day; max_overload is {}%",
            overload * 100.0,
            (target * 1e6).round() / 1e4
        );
        let condition = Condition::new(ConditionKind::CpuOverload, Severity::Ticket, "cluster".into(), message);
        (overload > target).then(|| condition.hint("add a node, or raise placement(max_overload)"))
    }
}

/// Returns the resize that a service's usage calls for. It shrinks only after nine tenths of a day were measured.
fn change(state: &State, name: &ServiceName, known: &MeasuredUsage) -> Option<SizeChange> {
    let record = state.services.get(name)?;
    let unit = record.target_unit()?;
    // Without replicas the measured day only gets shorter, and its last values would decide.
    state.placed.placement().service(name.as_str()).next()?;
    let from = record.desired_size(unit);
    let day = day_of(unit);
    // The usage of the next revision is not known yet.
    let is_known = known.measured >= day * 9 / 10 && record.rollout.is_over();
    let to = unit.nearest_size(size::next_size(from, proposal(unit, known, from), is_known));
    (to != from).then(|| SizeChange { service: name.clone(), from, to, reason: ResizeReason::Use(known.used) })
}

impl UsageHistory {
    fn read(history: &History, key: &str, day: u32, (now, step): (u32, u32)) -> Result<Self, HistoryError> {
        let length = day * MEMORY_DAYS;
        let fine = history.read(key, length.min(DAY), now)?;
        let coarse = if length > DAY { history.read(key, length, now)? } else { Points::default() };
        Ok(Self::of(&coarse, &fine, day, (now, step)))
    }

    /// Divides measurements into intervals. Times without a healthy replica say nothing about the CPU that one needs.
    fn of(coarse: &Points, fine: &Points, day: u32, (now, step): (u32, u32)) -> Self {
        let intervals = (day / step).clamp(1, INTERVALS);
        let mut sums = vec![(0.0, 0.0); intervals as usize];
        let mut peaks = vec![f32::NAN; MEMORY_DAYS as usize];
        for (points, end) in [(coarse, fine.times.first().map_or(now, |(time, _)| *time)), (fine, now)] {
            let [cpu, healthy, memory] = ["cpu", "healthy", "memory_max"].map(|column| points.columns.get(column));
            for (row, &(time, seconds)) in points.times.iter().enumerate().filter(|(_, (time, _))| *time < end) {
                let value =
                    |column: Option<&Vec<f32>>| column.and_then(|values| values.get(row)).copied().unwrap_or(f32::NAN);
                let age = |time: u32| now.saturating_sub(time).saturating_sub(1);
                if let Some(peak) = peaks.get_mut((age(time) / day) as usize) {
                    *peak = peak.max(value(memory));
                }
                let interval = |time: u32| (u64::from(age(time)) * u64::from(intervals) / u64::from(day)) as usize;
                let cores = value(cpu) / value(healthy);
                let last = time.saturating_add(seconds.max(1) - 1).min(end);
                if cores.is_finite() {
                    for sum in sums.iter_mut().take(interval(time) + 1).skip(interval(last)) {
                        *sum = (sum.0 + cores, sum.1 + 1.0);
                    }
                }
            }
        }
        peaks.reverse();
        Self { cores: sums.into_iter().rev().map(|(sum, count)| sum / count).collect(), peaks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_past_is_divided_into_days_without_what_is_from_tomorrow_or_was_never_healthy() {
        let row = |time, seconds, [cpu, healthy, memory]: [f32; 3]| {
            let values = [("cpu", cpu), ("healthy", healthy), ("memory_max", memory)];
            Points::one((time, seconds), values.map(|(name, value)| (name.to_owned(), value)).to_vec())
        };
        let fine = [
            row(970, 10, [4.0, 2.0, 5.0]),
            row(980, 10, [9.0, 0.0, 7.0]),
            row(990, 10, [3.0, 1.0, 6.0]),
            row(2_000, 10, [1e6; 3]),
        ];
        let past = UsageHistory::of(&row(940, 20, [1.0, 1.0, 9.0]), &Points::union(&fine), 30, (1_000, 10));
        assert_eq!(format!("{:?} {:?}", past.cores, &past.peaks[4..]), "[2.0, NaN, 3.0] [NaN, 9.0, 7.0]");
    }
}
