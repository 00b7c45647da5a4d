/// A service's required replica count as an evenly sampled time series.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trace {
    /// The timestamp of the first sample, in Unix seconds.
    pub start: u32,
    /// The sampling interval in seconds; must not be 0.
    pub step: u32,
    /// The required replica counts; NaN for missing samples.
    pub needs: Vec<f32>,
}

impl Trace {
    /// The maximum number of samples. Longer periods are downsampled.
    const MAX_SAMPLES: u32 = 100_000;

    /// Resamples chronological `((start, duration), value)` rows into a trace, taking the maximum within each step.
    pub fn of(rows: &[((u32, u32), f32)], step: u32) -> Self {
        let (Some(((start, _), _)), Some(((last, seconds), _))) = (rows.first(), rows.last()) else {
            return Self { step: step.max(1), ..Self::default() };
        };
        let length = last.saturating_add(*seconds).saturating_sub(*start);
        let step = step.max(length.div_ceil(Self::MAX_SAMPLES)).max(1);
        let mut needs = vec![f32::NAN; length.div_ceil(step) as usize];
        for ((time, seconds), need) in rows {
            let from = time.saturating_sub(*start);
            let slots = needs
                .iter_mut()
                .take(from.saturating_add(*seconds).div_ceil(step) as usize)
                .skip((from / step) as usize);
            slots.for_each(|slot| *slot = slot.max(*need));
        }
        Self { start: *start, step, needs }
    }

    /// Returns the timestamp of the sample at index `at`.
    pub fn time(&self, at: usize) -> u32 {
        self.start.saturating_add(self.step.saturating_mul(at as u32))
    }

    /// Returns the exclusive end timestamp.
    pub fn end(&self) -> u32 {
        self.time(self.needs.len())
    }

    /// Returns the samples with timestamps in `from..to`.
    pub fn between(&self, from: u32, to: u32) -> Self {
        let at = |time: u32| (time.saturating_sub(self.start).div_ceil(self.step) as usize).min(self.needs.len());
        Self { start: self.time(at(from)), step: self.step, needs: self.needs[at(from)..at(to.max(from))].to_vec() }
    }

    /// Iterates over the samples, skipping gaps.
    pub fn measured(&self) -> impl Iterator<Item = f32> {
        self.needs.iter().copied().filter(|need| !need.is_nan())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_rows_fill_their_steps_and_gaps_stay_unknown() {
        let trace = Trace::of(&[((100, 20), 1.0), ((130, 5), 7.0), ((135, 5), 2.0)], 10);
        assert_eq!(format!("{:?}", trace.needs), "[1.0, 1.0, NaN, 7.0]");
        assert_eq!(trace.between(125, 999), Trace { start: 130, step: 10, needs: vec![7.0] });
        assert!(Trace::of(&[((0, 1), 1.0), ((u32::MAX, 9), 1.0)], 1).needs.len() <= 100_000);
    }
}
