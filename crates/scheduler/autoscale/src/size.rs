//! Vertical autoscaling: memory recommendations, and the steps in which sizes change. For CPU recommendations, see [`crate::FleetDay`].
//!
//! Memory is a limit, so each replica gets its own peak.

use icefield_spec::{Bytes, Cpu, Size};

/// The minimum and maximum memory margin.
const MEMORY_MARGINS: [f32; 2] = [1.2, 1.5];
/// The margin for memory that is near its limit. It must be close enough to the minimum margin that the next recommendation does not undo
/// the increase.
const NEAR_LIMIT_MARGIN: f32 = 1.375;
/// The minimum memory of a replica. Its start is rarely measured, and needs some too.
const MIN_MEMORY: Bytes = Bytes::new(32 << 20);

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

/// Rounds `cores` up to a round number of millicores.
pub(crate) fn millicores(cores: f32) -> Cpu {
    Cpu::from_millis(rounded(cores * 1e3))
}

/// Rounds up to a whole number with at most three significant digits.
fn rounded(amount: f32) -> u64 {
    let amount = amount.clamp(0.0, 1e9).ceil() as u64;
    amount.next_multiple_of(10_u64.pow(amount.max(100).ilog10() - 2))
}

#[cfg(test)]
mod tests {
    use super::*;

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
