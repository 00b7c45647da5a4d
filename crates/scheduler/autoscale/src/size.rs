//! Vertical autoscaling: right-sizes the CPU and memory of replicas.
//!
//! CPU is a reservation, not a limit, so replicas whose peaks do not coincide can share headroom. A replica gets its mean usage, plus a
//! share of its node's peak above the means, proportional to its own standard deviation. Memory is a limit, so each replica gets its own
//! peak.

use icefield_spec::{Bytes, Cpu, Size};

/// The standard deviations above its mean use that count as a node's peak: the 99th percentile of a normal distribution. The measured
/// percentile rests on three values of a day, and says less about the next one.
const PEAK_Z_SCORE: f32 = 2.33;
/// The fraction of time for which the margin should have given full nodes enough CPU.
const TARGET_COVERAGE: f32 = 0.996;
/// The minimum and maximum CPU margin, and the default without history.
const CPU_MARGINS: [f32; 3] = [1.05, 2.0, 1.3];
/// The minimum and maximum memory margin.
const MEMORY_MARGINS: [f32; 2] = [1.2, 1.5];
/// The margin for memory that is near its limit. It must be close enough to the minimum margin that the next recommendation does not undo
/// the increase.
const NEAR_LIMIT_MARGIN: f32 = 1.375;
/// The last 1/N of a day counts as recent usage.
const RECENT_PARTS: usize = 24;
/// The minimum CPU of a replica, in cores.
const MIN_CPU: f32 = 0.01;
/// The minimum memory of a replica. Its start is rarely measured, and needs some too.
const MIN_MEMORY: Bytes = Bytes::new(32 << 20);

/// A day of aligned CPU samples for one replica of each service, in cores; NaN for missing samples.
#[derive(Debug, Clone, Copy)]
pub struct FleetDay<'a>(pub &'a [Vec<f32>]);

/// The CPU utilization of one node in one interval.
#[derive(Debug, Clone, Copy)]
pub struct Utilization {
    /// The CPU usage as a multiple of `size`.
    factor: f32,
    /// The sum of the shares of its replicas, in cores.
    size: f32,
}

impl FleetDay<'_> {
    /// Returns the cores that a replica of each service needs without a margin; `None` for those without measurements. `nodes` lists the
    /// service of each replica on each node.
    pub fn shares(self, nodes: &[Vec<usize>]) -> Vec<Option<f32>> {
        let means: Vec<Option<f32>> = self.0.iter().map(|values| mean(values)).collect();
        let mut extras = vec![(0.0, 0.0); self.0.len()];
        for node in nodes {
            let deviations = |service: usize| {
                let mean = means[service].unwrap_or(0.0);
                self.0[service].iter().map(move |value| if value.is_nan() { 0.0 } else { value - mean })
            };
            let total = sum_series(node.iter().map(|service| deviations(*service)));
            let weights: Vec<f32> = node.iter().map(|service| root_mean_square(deviations(*service))).collect();
            let highest = total.iter().copied().fold(0.0, f32::max);
            let peak = highest.min(PEAK_Z_SCORE * root_mean_square(total.into_iter()));
            let scale = peak / weights.iter().sum::<f32>().max(1e-12);
            for (service, weight) in node.iter().zip(weights) {
                extras[*service] = (extras[*service].0 + weight * scale, extras[*service].1 + 1.0);
            }
        }
        let share = |(mean, (extra, replicas)): (Option<f32>, (f32, f32))| {
            Some((mean? + extra / replicas.max(1.0)).max(MIN_CPU))
        };
        means.into_iter().zip(extras).map(share).collect()
    }

    /// Returns the use of each node in each interval, alongside the `shares` of its replicas, which are those of an earlier day.
    pub fn utilization(self, nodes: &[Vec<usize>], shares: &[Option<f32>]) -> Vec<Utilization> {
        let of_node = |node: &Vec<usize>| {
            let known = || node.iter().filter_map(|service| Some((&self.0[*service], shares[*service]?)));
            let size: f32 = known().map(|(_, share)| share).sum();
            let used = sum_series(known().map(|(values, _)| values.iter().map(|value| value.max(0.0))));
            used.into_iter().map(move |used| Utilization { factor: used / size, size })
        };
        nodes.iter().flat_map(of_node).collect()
    }

    /// Returns the mean cores of a replica of each service in the last hour.
    pub fn recent(self) -> Vec<f32> {
        let of = |values: &Vec<f32>| mean(&values[values.len() - values.len().div_ceil(RECENT_PARTS)..]).unwrap_or(0.0);
        self.0.iter().map(of).collect()
    }
}

/// Returns the safety margin with which past CPU shares would have covered the following day's usage; see [`FleetDay::utilization`].
///
/// Each node counts by its size. One with a single small replica is often at a multiple of its share, and far from being overloaded.
pub fn cpu_margin(mut utilization: Vec<Utilization>) -> f32 {
    let [least, most, usual] = CPU_MARGINS;
    if utilization.is_empty() {
        return usual;
    }
    let mut uncovered =
        utilization.iter().map(|one| f64::from(one.size)).sum::<f64>() * f64::from(1.0 - TARGET_COVERAGE);
    utilization.retain(|one| one.factor > least);
    utilization.sort_unstable_by(|one, other| other.factor.total_cmp(&one.factor));
    let is_covered = |one: &&Utilization| {
        uncovered -= f64::from(one.size);
        uncovered < 0.0
    };
    utilization.iter().find(is_covered).map_or(least, |one| one.factor.min(most))
}

/// Returns a replica's CPU recommendation: its share times the margin, raised if `recent` usage is higher.
pub fn proposed_cpu(share: f32, margin: f32, recent: f32) -> Cpu {
    Cpu::from_millis(rounded((share * margin).max(recent) * 1e3))
}

/// Returns the memory recommendation for daily `peaks` in bytes, oldest first. The margin is the largest growth of a peak over all earlier
/// ones.
pub fn proposed_memory(peaks: &[f32]) -> Option<Bytes> {
    let [least, most] = MEMORY_MARGINS;
    let with_margin = peaks.iter().filter(|peak| **peak > 0.0).map(|peak| (*peak, least));
    let (peak, margin) =
        with_margin.reduce(|(highest, margin), (peak, _)| (highest.max(peak), margin.max(peak / highest)))?;
    Some(mebibytes(peak * margin.min(most)).max(MIN_MEMORY))
}

/// Returns a higher memory limit for a replica that has `used` 90% of its `limit`. Usage above the limit is treated as implausible.
pub fn memory_near_limit(used: f32, limit: Bytes) -> Option<Bytes> {
    let limit = limit.get() as f32;
    (used > 0.9 * limit).then(|| mebibytes(used.min(limit) * NEAR_LIMIT_MARGIN))
}

/// Returns the size to change to. Small differences change nothing, and a size at most quadruples in one step.
///
/// `may_shrink` is true if there is enough data to scale down.
pub fn next_size(present: Size, proposed: Size, may_shrink: bool) -> Size {
    let next = |present: u64, proposed: u64| match proposed as f64 / present as f64 {
        ratio if ratio > 1.15 => proposed.min(present.saturating_mul(4)),
        ratio if ratio < 0.85 && may_shrink => proposed,
        _ => present,
    };
    Size {
        cpu: Cpu::from_millis(next(present.cpu.millis(), proposed.cpu.millis())),
        memory: Bytes::new(next(present.memory.get(), proposed.memory.get())),
    }
}

/// Rounds `bytes` up to a round number of MiB.
pub fn mebibytes(bytes: f32) -> Bytes {
    Bytes::new(rounded(bytes / 1_048_576.0).saturating_mul(1 << 20)).min(Bytes::MAX)
}

/// Rounds up to a whole number with at most three significant digits.
fn rounded(amount: f32) -> u64 {
    let amount = amount.clamp(0.0, 1e9).ceil() as u64;
    amount.next_multiple_of(10_u64.pow(amount.max(100).ilog10() - 2))
}

/// Returns the mean, ignoring missing samples.
pub fn mean(values: &[f32]) -> Option<f32> {
    let (sum, count) = values
        .iter()
        .filter(|value| !value.is_nan())
        .fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

fn root_mean_square(values: impl ExactSizeIterator<Item = f32>) -> f32 {
    let count = values.len().max(1) as f32;
    (values.map(|value| value * value).sum::<f32>() / count).sqrt()
}

/// Sums series element-wise.
fn sum_series(series: impl Iterator<Item = impl ExactSizeIterator<Item = f32>>) -> Vec<f32> {
    let mut total = Vec::new();
    for values in series {
        total.resize(total.len().max(values.len()), 0.0);
        total.iter_mut().zip(values).for_each(|(total, value)| *total += value);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a day with one core, and three in the hours from `from` on for six.
    fn shift(from: usize) -> Vec<f32> {
        (0..288).map(|at| if (from..from + 6).contains(&(at / 12)) { 3.0 } else { 1.0 }).collect()
    }

    #[test]
    fn peaks_share_capacity_only_on_one_node_and_at_different_times() {
        let day = [shift(0), shift(12), shift(0), vec![f32::NAN; 288]];
        let shares = |nodes: &[Vec<usize>]| {
            FleetDay(&day).shares(nodes).into_iter().map(|share| share.map(f32::round)).collect::<Vec<_>>()
        };
        assert_eq!(shares(&[vec![0, 1, 3], vec![2]]), [Some(2.0), Some(2.0), Some(3.0), None]);
        assert_eq!(shares(&[vec![0, 2], vec![1]]), [Some(3.0), Some(3.0), Some(3.0), None]);
    }

    #[test]
    fn the_margin_is_what_the_next_day_needed_within_bounds() {
        let nodes = [vec![0]];
        let first = [shift(0)];
        let margin = |factor: f32| {
            let next = [shift(3).iter().map(|cores| cores * factor).collect()];
            cpu_margin(FleetDay(&next).utilization(&nodes, &FleetDay(&first).shares(&nodes)))
        };
        assert_eq!([0.1, 1.5, 1_000.0].map(margin), [1.05, 1.5, 2.0]);
        assert_eq!(cpu_margin(FleetDay(&first).utilization(&nodes, &[None])), 1.3);
    }

    #[test]
    fn a_nearly_empty_node_does_not_set_the_margin_of_a_fleet() {
        let nodes = [vec![0], vec![1]];
        let day = [vec![11.0; 288], vec![0.05; 288]];
        assert_eq!(cpu_margin(FleetDay(&day).utilization(&nodes, &[Some(10.0), Some(0.01)])), 1.1);
    }

    #[test]
    fn memory_that_has_grown_from_day_to_day_gets_a_wider_margin() {
        let proposed = |peaks: &[f32]| {
            proposed_memory(&peaks.iter().map(|peak| peak * 1_048_576.0).collect::<Vec<_>>())
                .map(|memory| memory.get() >> 20)
        };
        assert_eq!(proposed(&[999.0, f32::NAN, 900.0]), Some(1_200));
        assert_eq!(proposed(&[800.0, 1_000.0]), Some(1_250));
        assert_eq!(proposed(&[1.0, 1_000.0]), Some(1_500));
        assert_eq!(proposed(&[f32::NAN, -5.0]), None);
    }

    #[test]
    fn a_measurement_that_leaps_changes_a_size_by_a_bounded_step() {
        let size = |cpu, memory| Size { cpu: Cpu::from_millis(cpu), memory: Bytes::new(memory) };
        assert_eq!(next_size(size(100, 100), size(100_000, 110), true), size(400, 100));
        assert_eq!(next_size(size(100, 100), size(10, 90), true), size(10, 100));
        assert_eq!(next_size(size(100, 100), size(10, 10), false), size(100, 100));
        let limit = Bytes::new(100 << 20);
        assert_eq!(
            [8e7, f32::INFINITY, f32::NAN].map(|used| memory_near_limit(used, limit)),
            [None, Some(Bytes::new(138 << 20)), None]
        );
    }
}
