//! CPU recommendations from one day of usage.
//!
//! CPU is a reservation, not a limit, so replicas whose peaks do not coincide can share headroom. A node needs the means of its replicas,
//! plus a margin times the standard deviation of their sum. Each replica gets a part of that, in proportion to its own standard deviation.
//!
//! The margin assumes no distribution. It is a quantile of the standardized usage of all nodes, which [`crate::Calibration`] chooses.

use icefield_spec::Cpu;

use crate::overload::{Load, LoadedNode};
use crate::size::millicores;

/// The utilization at which a node counts as overloaded. Measured usage cannot exceed the CPUs that a machine has.
const SATURATION: f64 = 0.95;
/// The last 1/N of a day counts as recent usage.
const RECENT_PARTS: usize = 24;
/// A replica's headroom is at most this multiple of its highest excess over its mean. In a small cluster, one spike sets the margin, and
/// would otherwise inflate every steady service.
const MAX_EXTRAPOLATION: f32 = 2.0;
/// The minimum CPU of a replica, in cores.
const MIN_CPU: f32 = 0.01;

/// The CPU usage of the last day, and the present placement.
#[derive(Debug, Clone, Copy)]
pub struct FleetDay<'a> {
    /// The cores used by one replica of each service, in aligned intervals, oldest first. NaN and negative values count as missing.
    pub cores: &'a [Vec<f32>],
    /// The nodes, whose services are indexes of `cores`.
    pub nodes: &'a [LoadedNode],
}

/// The CPU that one replica of a service uses and needs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CpuEstimate {
    /// The mean usage of the day.
    pub used: Cpu,
    /// The recommended request.
    pub size: Cpu,
    /// The load that it adds to a node.
    pub load: Load,
}

impl FleetDay<'_> {
    /// Returns the estimate for each service; `None` for those without measurements. The margin covers all but the fraction `miscoverage`
    /// of the day.
    pub fn estimate(self, miscoverage: f64) -> Vec<Option<CpuEstimate>> {
        let usage: Vec<Option<Summary>> = self.cores.iter().map(|cores| Summary::of(cores)).collect();
        let mut scores = Vec::new();
        // For each service, the sum of its replicas' sharing factors, and their number.
        let mut sharing = vec![(0.0, 0.0); usage.len()];
        for node in self.nodes {
            let excess = self.sum(node, 0, |service| usage[service].map_or(0.0, |usage| usage.mean));
            let Some(Summary { deviation, .. }) = Summary::around_zero(&excess) else { continue };
            let unshared: f32 = node.services.iter().filter_map(|service| Some(usage[*service]?.deviation)).sum();
            if deviation > 0.0 {
                scores.extend(excess.iter().filter(|cores| !cores.is_nan()).map(|cores| cores / deviation));
            }
            for service in &node.services {
                let (factors, replicas) = &mut sharing[*service];
                *factors += (deviation / unshared).min(1.0);
                *replicas += 1.0;
            }
        }
        let margin = upper_quantile(scores, miscoverage).max(0.0);
        let estimate = |service: usize| {
            let Summary { mean, deviation, peak } = usage[service]?;
            let cores = &self.cores[service];
            let recent = Summary::of(&cores[cores.len() - cores.len().div_ceil(RECENT_PARTS)..]);
            let level = recent.map_or(mean, |recent| recent.mean.max(mean));
            let headroom = (margin * deviation).min(MAX_EXTRAPOLATION * (peak - mean)).max(0.0);
            let (factors, replicas) = sharing[service];
            let share = if replicas > 0.0 { factors / replicas } else { 1.0 };
            Some(CpuEstimate {
                used: Cpu::from_millis((mean * 1e3).round() as u64),
                size: millicores((level + share * headroom).max(MIN_CPU)),
                load: Load::new(level, headroom),
            })
        };
        (0..usage.len()).map(estimate).collect()
    }

    /// Returns the fraction of the day in which nodes were saturated, given the present placement.
    pub fn overload(self) -> f64 {
        self.fraction_above(usize::MAX, |node| SATURATION * node.cores())
    }

    /// Returns the fraction of the last `intervals` in which nodes were saturated, or used more than the `sizes` of their replicas.
    ///
    /// The latter would have been overload on a full node. If it did not count, a half-empty cluster would learn to do without margins.
    /// A node with a replica of unknown size counts only when it is saturated.
    pub fn shortfall(self, intervals: usize, sizes: &[Option<Cpu>]) -> f64 {
        self.fraction_above(intervals, |node| {
            let size = |service: &usize| sizes[*service].map_or(f64::INFINITY, |size| size.millis() as f64 / 1e3);
            node.services.iter().map(size).sum::<f64>().min(SATURATION * node.cores())
        })
    }

    fn fraction_above(self, intervals: usize, limit: impl Fn(&LoadedNode) -> f64) -> f64 {
        let first = self.intervals().saturating_sub(intervals);
        let above = |node: &LoadedNode| {
            let limit = limit(node);
            self.sum(node, first, |_| 0.0).into_iter().filter(|cores| f64::from(*cores) > limit).count()
        };
        let total = self.nodes.len() * (self.intervals() - first);
        self.nodes.iter().map(above).sum::<usize>() as f64 / total.max(1) as f64
    }

    fn intervals(self) -> usize {
        self.cores.first().map_or(0, Vec::len)
    }

    /// Returns a node's usage above the `baseline` of each service, from the interval `first` on; NaN where nothing was measured.
    fn sum(self, node: &LoadedNode, first: usize, baseline: impl Fn(usize) -> f32) -> Vec<f32> {
        let mut totals = vec![f32::NAN; self.intervals() - first];
        for service in &node.services {
            let baseline = baseline(*service);
            for (total, cores) in totals.iter_mut().zip(self.cores[*service].iter().skip(first)) {
                if let Some(cores) = plausible(*cores) {
                    *total = cores - baseline + if total.is_nan() { 0.0 } else { *total };
                }
            }
        }
        totals
    }
}

/// The statistics of a series, in cores.
#[derive(Debug, Clone, Copy)]
struct Summary {
    mean: f32,
    deviation: f32,
    peak: f32,
}

impl Summary {
    /// Summarizes the usage of a replica; `None` without measurements.
    fn of(cores: &[f32]) -> Option<Self> {
        Self::of_values(cores.iter().copied().filter_map(plausible))
    }

    /// Summarizes deviations from a mean, which may be negative; `None` without measurements.
    fn around_zero(cores: &[f32]) -> Option<Self> {
        Self::of_values(cores.iter().copied().filter(|cores| !cores.is_nan()))
    }

    fn of_values(values: impl Iterator<Item = f32>) -> Option<Self> {
        let [mut count, mut sum, mut squares] = [0.0_f64; 3];
        let mut peak = f32::MIN;
        for value in values {
            count += 1.0;
            sum += f64::from(value);
            squares += f64::from(value) * f64::from(value);
            peak = peak.max(value);
        }
        let mean = sum / count;
        let deviation = (squares / count - mean * mean).max(0.0).sqrt();
        (count > 0.0).then_some(Self { mean: mean as f32, deviation: deviation as f32, peak })
    }
}

/// Returns a replica's usage unless it is missing. Nodes are untrusted, so it is capped at a thousand cores.
fn plausible(cores: f32) -> Option<f32> {
    (cores >= 0.0).then(|| cores.min(1_000.0))
}

/// Returns the lowest score that at most `fraction` of the scores exceed; 0 if there are none.
fn upper_quantile(mut scores: Vec<f32>, fraction: f64) -> f32 {
    let Some(last) = scores.len().checked_sub(1) else { return 0.0 };
    let rank = ((scores.len() as f64 * fraction) as usize).min(last);
    *scores.select_nth_unstable_by(rank, |one, other| other.total_cmp(one)).1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a day with one core, and three in the six hours from `from` on.
    fn shift(from: usize) -> Vec<f32> {
        (0..288).map(|at| if (from..from + 6).contains(&(at / 12)) { 3.0 } else { 1.0 }).collect()
    }

    fn nodes(services: &[&[usize]]) -> Vec<LoadedNode> {
        services.iter().map(|services| LoadedNode::new(Cpu::from_millis(4_000), services.to_vec())).collect()
    }

    /// Returns the recommended sizes, in tenths of a core.
    fn sizes(cores: &[Vec<f32>], services: &[&[usize]], miscoverage: f64) -> Vec<Option<u64>> {
        let estimates = FleetDay { cores, nodes: &nodes(services) }.estimate(miscoverage);
        estimates.into_iter().map(|estimate| Some((estimate?.size.millis() + 50) / 100)).collect()
    }

    #[test]
    fn peaks_share_capacity_only_on_one_node_and_at_different_times() {
        let day = [shift(0), shift(12), shift(0), vec![f32::NAN; 288]];
        assert_eq!(sizes(&day, &[&[0, 1, 3], &[2]], 0.0), [Some(24), Some(24), Some(30), None]);
        assert_eq!(sizes(&day, &[&[0, 2], &[1]], 0.0), [Some(30), Some(30), Some(30), None]);
    }

    #[test]
    fn a_size_covers_all_but_the_miscoverage() {
        let falling = [(0..288).map(|at| 2.88 - at as f32 / 100.0).collect()];
        assert_eq!([0.0, 0.1, 0.3].map(|miscoverage| sizes(&falling, &[&[0]], miscoverage)[0]), [29, 26, 20].map(Some));
    }

    #[test]
    fn one_spike_does_not_inflate_the_other_services() {
        let spike = (0..288).map(|at| if at == 9 { 1.0 } else { 0.0 }).collect();
        assert_eq!(sizes(&[spike, [0.9, 1.1].repeat(144)], &[&[0], &[1]], 0.0), [Some(10), Some(12)]);
    }

    #[test]
    fn a_size_follows_a_rise_within_an_hour() {
        let risen = [[vec![1.0; 276], vec![2.0; 12]].concat()];
        assert_eq!(sizes(&risen, &[&[0]], 0.1), [Some(20)]);
    }

    #[test]
    fn usage_above_the_sizes_is_a_shortfall_even_on_a_node_with_spare_cpu() {
        let day = FleetDay { cores: &[shift(18), shift(18)], nodes: &nodes(&[&[0], &[1, 1]]) };
        let size = |millis| [Some(Cpu::from_millis(millis)), None];
        assert_eq!(day.overload(), 0.125);
        assert_eq!([3_000, 2_000].map(|millis| day.shortfall(6, &size(millis))), [0.5, 1.0]);
    }

    proptest! {
        #[test]
        fn any_measurements_give_bounded_sizes(
            cores in prop::collection::vec(prop::collection::vec(prop_oneof![0.0..2.0_f32, prop::num::f32::ANY], 5), 3),
            miscoverage in 0.0..1.0,
        ) {
            let day = FleetDay { cores: &cores, nodes: &nodes(&[&[0, 0, 1], &[1], &[]]) };
            for estimate in day.estimate(miscoverage).into_iter().flatten() {
                prop_assert!((10..=3_000_000).contains(&estimate.size.millis()) && estimate.size >= estimate.used);
            }
            prop_assert!((0.0..=1.0).contains(&day.overload()));
        }
    }
}
