//! The daily seasonality of load.

use icefield_spec::Autoscale;

use crate::{Trace, seconds};

/// The maximum number of buckets per day, five minutes each.
const MAX_BUCKETS: u32 = 288;
/// The maximum number of days of history used.
pub(crate) const DAYS: u32 = 7;
/// The share of the variance that the time of day must explain. Hyndman's `nsdiffs` uses the same limit.
const MIN_SEASONAL_STRENGTH: f64 = 0.64;

/// The expected load by time of day, from seasonal decomposition (STL; Cleveland et al., 1990).
#[derive(Debug, Clone, PartialEq)]
pub struct Profile {
    day: u32,
    /// The start time of the first bucket on some day.
    origin: u32,
    /// The required replica count in each bucket.
    parts: Vec<f32>,
    /// The 10th and 90th percentiles of the residuals.
    pub band: [f32; 2],
}

impl Profile {
    /// Fits a profile to the last days of `trace`; `None` if it has fewer than two days, large gaps, or weak seasonality.
    pub fn fit(trace: &Trace, auto: &Autoscale) -> Option<Self> {
        let day = seconds(auto.day);
        let count = (day / trace.step).min(MAX_BUCKETS) as usize;
        let days = ((trace.end() - trace.start) / day).min(DAYS);
        if count < 4 || days < 2 {
            return None;
        }
        let origin = trace.end() - days * day;
        let mut sums = vec![(0.0_f32, 0_u32); count * days as usize];
        for (at, need) in trace.needs.iter().enumerate().filter(|(_, need)| !need.is_nan()) {
            let Some(since) = trace.time(at).checked_sub(origin) else { continue };
            if let Some((sum, values)) = sums.get_mut((u64::from(since) * count as u64 / u64::from(day)) as usize) {
                // Clamp, so that one bogus sample cannot outweigh all other days.
                *sum += need.min(2.0 * auto.max as f32);
                *values += 1;
            }
        }
        let mut known = sums.iter().filter(|(_, values)| *values > 0).map(|(sum, values)| sum / *values as f32);
        let mut last = known.next()?;
        if known.count() * 4 < sums.len() * 3 {
            return None;
        }
        let mean = |(sum, values): &(f32, u32)| {
            last = if *values > 0 { sum / *values as f32 } else { last };
            last
        };
        let series: Vec<f32> = sums.iter().map(mean).collect();
        // With two days, neither can be told to be the outlier.
        let robust_passes = if days > 2 { 3 } else { 0 };
        let fit = stlrs::params()
            .seasonal_length(2 * DAYS as usize + 1)
            .outer_loops(robust_passes)
            .fit(&series, count)
            .ok()?;
        let level = fit.trend()[series.len() - count..].iter().sum::<f32>() / count as f32;
        let parts: Vec<f32> = fit.seasonal()[series.len() - count..].iter().map(|part| level + part).collect();
        let mut errors = fit.remainder().to_vec();
        errors.sort_by(f32::total_cmp);
        let band = [errors[errors.len() / 10].min(0.0), errors[errors.len() * 9 / 10].max(0.0)];
        let is_pattern = fit.seasonal_strength() >= MIN_SEASONAL_STRENGTH && parts.iter().all(|part| part.is_finite());
        is_pattern.then_some(Self { day, origin, parts, band })
    }

    /// Returns the seasonal baseline at `time`, in replicas.
    pub fn baseline(&self, time: u32) -> f32 {
        let since = (i64::from(time) - i64::from(self.origin)).rem_euclid(self.day.into());
        self.parts[(since * self.parts.len() as i64 / i64::from(self.day)) as usize].max(0.0)
    }

    /// Forecasts the load `ahead` seconds after `now`, given the current `need`. The deviation from the baseline decays within an eighth of
    /// a day.
    pub fn expected(&self, (now, need): (u32, f32), ahead: u32) -> f32 {
        let kept = (-8.0 * ahead as f32 / self.day as f32).exp();
        (self.baseline(now.saturating_add(ahead)) + (need - self.baseline(now)) * kept).max(0.0)
    }

    /// Returns the offsets within the next `lead` seconds at which to check for a peak.
    pub fn lookahead_offsets(&self, lead: u32) -> impl Iterator<Item = u32> {
        (1..=lead.min(self.day)).rev().step_by((self.day as usize / self.parts.len()).max(1))
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;

    use super::*;

    fn fit(seconds: u32, need: impl Fn(u32) -> f32) -> Option<Profile> {
        let auto = Autoscale { day: Millis::new(100_000), ..Autoscale::new(1, 20) };
        Profile::fit(&Trace { start: 1_030, step: 1, needs: (1_030..1_030 + seconds).map(need).collect() }, &auto)
    }

    fn noise(time: u32) -> f32 {
        (time.wrapping_mul(time).wrapping_mul(2_654_435_761) >> 16) as f32 / 65_536.0
    }

    fn rush(time: u32) -> f32 {
        noise(time) + if (40..60).contains(&(time % 100)) { 10.0 } else { 2.0 }
    }

    #[test]
    fn two_days_that_are_alike_make_a_profile_and_noise_makes_none() {
        let profile = fit(230, rush).unwrap();
        assert_eq!([38, 41, 58, 61].map(|time| profile.baseline(5_000 + time) > 6.0), [false, true, true, false]);
        assert!((9.0..12.0).contains(&profile.expected((5_035, 2.5), 6)));
        assert_eq!(fit(199, rush), None);
        assert_eq!([200, 300, 700].map(|seconds| fit(seconds, noise)), [None, None, None]);
        assert_eq!(fit(700, |time| if time % 100 < 50 { f32::NAN } else { rush(time) }), None);
    }

    #[test]
    fn single_outlier_does_not_become_seasonal() {
        let profile = fit(700, |time| if time == 1_610 { 1e30 } else { rush(time) }).unwrap();
        assert!(profile.baseline(5_010) < 4.0);
    }
}
