use icefield_spec::{Millis, Timestamp};

/// The longest recent heartbeat gap, with exponential decay.
///
/// It is a maximum rather than a mean, because it bounds the gap that is still normal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RecentGap {
    gap: Millis,
    at: Timestamp,
}

impl RecentGap {
    /// The half-life of the decay.
    const HALF_LIFE: Millis = Millis::new(30_000);

    /// Records a gap that ended `now`.
    pub(super) fn note(&mut self, gap: Millis, now: Timestamp) {
        let faded = self.longest(now);
        *self = Self { gap: gap.max(faded), at: now };
    }

    /// Returns the decayed maximum gap.
    pub(super) fn longest(&self, now: Timestamp) -> Millis {
        let age = (now - self.at).get();
        let half_life = Self::HALF_LIFE.get();
        let halves = u32::try_from(age / half_life).unwrap_or(u32::MAX);
        let whole = self.gap.get().checked_shr(halves).unwrap_or(0);
        // Interpolate linearly between half-lives, using integers so that the result is deterministic.
        Millis::new(whole - whole * (age % half_life) / (2 * half_life))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::time;

    #[test]
    fn a_long_gap_fades() {
        let mut recent_gap = RecentGap::default();
        recent_gap.note(Millis::new(1_600), time(1_000));
        recent_gap.note(Millis::new(500), time(1_500));
        let after = |millis| recent_gap.longest(time(1_500 + millis)).get();
        assert!((1_580..=1_600).contains(&after(0)), "{}", after(0));
        assert!((780..=800).contains(&after(30_000)));
        assert!((590..=600).contains(&after(45_000)));
        assert!((390..=400).contains(&after(60_000)));
        assert_eq!(after(u64::MAX / 2), 0);
        recent_gap.note(Millis::new(700), time(91_500));
        assert_eq!(recent_gap.longest(time(91_500)), Millis::new(700), "the greater one counts");
    }

    #[test]
    fn steady_signs_keep_their_gap() {
        let mut recent_gap = RecentGap::default();
        for at in (0..600_000).step_by(500) {
            recent_gap.note(Millis::new(500), time(at));
        }
        assert_eq!(recent_gap.longest(time(600_000)), Millis::new(500 - 500 * 500 / 60_000));
    }
}
