//! Vertical autoscaling, and size recommendations for other services. The leader derives them from the history every half hour.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{ResizeReason, Sizing};
use icefield_autoscale::overload::Load;
use icefield_autoscale::seconds;
use icefield_autoscale::size::{self, FleetDay};
use icefield_cluster::state::SizeChange;
use icefield_cluster::{Command, State, view};
use icefield_metrics::history::{DAY, History, HistoryError, Points};
use icefield_metrics::recorder::{Frame, Subject};
use icefield_raft::blocking;
use icefield_spec::{Cpu, Millis, Name, ServiceName, Size, Unit};

use super::{Monitoring, now};
use crate::http::App;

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
    /// Per-replica CPU usage in cores for each interval of the last two days, oldest first.
    cores: [Vec<f32>; 2],
    /// A replica's peak memory on each day, oldest first.
    peaks: Vec<f32>,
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
pub(super) async fn learn(app: &Arc<App>) {
    let mut last = Instant::now();
    let mut learned = Vec::new();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(spec) = app.group.state().await.spec.clone() else { continue };
        let shortest = spec.services.values().map(|service| day_of(&service.unit)).min().unwrap_or(DAY);
        let delay = if spec.services.keys().eq(&learned) {
            shortest / PASSES_PER_DAY
        } else {
            RESCAN_DELAY_SECONDS.min(shortest / PASSES_PER_DAY)
        };
        if last.elapsed().as_secs() >= u64::from(delay) {
            learned = spec.services.keys().cloned().collect();
            pass(app).await;
            last = Instant::now();
        }
    }
}

async fn pass(app: &App) -> Option<()> {
    let spec = app.group.state().await.spec.clone()?;
    let time = now(app);
    let step = app.monitoring.step.load(Ordering::Relaxed).max(1);
    // Only services with the same day have the same intervals.
    let mut groups: BTreeMap<u32, Vec<(ServiceName, UsageHistory)>> = BTreeMap::new();
    let mut owed = Duration::ZERO;
    for (name, service) in &spec.services {
        let started = Instant::now();
        let key = Subject::Service(name).key();
        let day = day_of(&service.unit);
        let past =
            app.monitoring.history.with(move |history| UsageHistory::read(history, &key, day, (time, step))).await?;
        groups.entry(day).or_default().push((name.clone(), past));
        owed += started.elapsed() * 4;
        if owed > Duration::from_millis(50) {
            tokio::time::sleep(std::mem::take(&mut owed)).await;
        }
    }
    let state = app.group.state().await;
    let shortest = Millis::new(u64::from(*groups.keys().next().unwrap_or(&DAY)) * 1_000);
    let judged = blocking(move || {
        let mut uses = BTreeMap::new();
        let mut loads = BTreeMap::new();
        for (day, services) in groups {
            let judged = evaluate(&state, (day, time), services);
            let proven = judged.iter().filter(|(_, known)| known.has_enough_data(day));
            loads.extend(proven.map(|(name, known)| (name.clone(), known.load)));
            uses.extend(judged);
        }
        let changes: Vec<SizeChange> = uses.iter().filter_map(|(name, used)| change(&state, name, used)).collect();
        (uses, loads, changes)
    });
    let (uses, loads, changes) = judged.await.ok()?;
    *app.monitoring.uses.lock() = uses;
    app.leader_state.hold().await.as_mut()?.loads.set(loads, shortest, app.clock.now());
    if !changes.is_empty() {
        app.group.propose(Command::Resize { at: app.clock.now(), changes }).await.ok()?;
    }
    Some(())
}

/// Computes the usage of services that share the same `day` length.
fn evaluate(
    state: &State,
    (day, now): (u32, u32),
    services: Vec<(ServiceName, UsageHistory)>,
) -> Vec<(ServiceName, MeasuredUsage)> {
    let mut by_node: BTreeMap<&Name, Vec<usize>> = BTreeMap::new();
    let mut before = Vec::new();
    let mut last = Vec::new();
    let mut rest = Vec::new();
    for (at, (name, UsageHistory { cores: [earlier, later], peaks })) in services.into_iter().enumerate() {
        state
            .placed
            .placement()
            .service(name.as_str())
            .for_each(|(_, placed)| by_node.entry(&placed.node).or_default().push(at));
        before.push(earlier);
        last.push(later);
        rest.push((name, peaks));
    }
    let nodes: Vec<Vec<usize>> = by_node.into_values().collect();
    let margin = size::cpu_margin(FleetDay(&last).utilization(&nodes, &FleetDay(&before).shares(&nodes)));
    let shares = FleetDay(&last).shares(&nodes);
    let recent = FleetDay(&last).recent();
    let measured = |(at, (name, peaks)): (usize, (ServiceName, Vec<f32>))| {
        let cpu = Cpu::from_millis((size::mean(&last[at])? * 1e3).round() as u64);
        let used = Size { cpu, memory: size::mebibytes(peaks.iter().copied().fold(0.0, f32::max)) };
        let proposed =
            Size { cpu: size::proposed_cpu(shares[at]?, margin, recent[at]), memory: size::proposed_memory(&peaks)? };
        let measured = day * last[at].iter().filter(|cores| !cores.is_nan()).count() as u32 / last[at].len() as u32;
        let was_oom_killed = was_oom_killed(state, &name, day, now);
        Some((
            name,
            MeasuredUsage { used, proposed, load: Load::from_cpu_samples(&last[at]), measured, was_oom_killed },
        ))
    };
    rest.into_iter().enumerate().filter_map(measured).collect()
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
        let mut sums = vec![(0.0, 0.0); 2 * intervals as usize];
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
        let mut earlier: Vec<f32> = sums.into_iter().rev().map(|(sum, count)| sum / count).collect();
        let later = earlier.split_off(intervals as usize);
        peaks.reverse();
        Self { cores: [earlier, later], peaks }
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
        assert_eq!(
            format!("{:?} {:?}", past.cores, &past.peaks[4..]),
            "[[1.0, 1.0, NaN], [2.0, NaN, 3.0]] [NaN, 9.0, 7.0]"
        );
    }
}
