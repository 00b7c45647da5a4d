//! The CPU recommender of the Kubernetes VPA, as a baseline for replays.

/// The exponential histogram's bucket growth factor, and the upper bound of its first bucket.
const BUCKET_GROWTH_AND_FIRST_BOUND: (f64, f64) = (1.05, 0.01);
/// The quantile that is proposed, and the margin above it.
const TARGET_QUANTILE_AND_MARGIN: (f64, f64) = (0.9, 1.15);

/// A histogram with a half-life of one day.
pub(crate) struct DecayingHistogram {
    weights: [f64; 512],
}

impl DecayingHistogram {
    pub(crate) const fn new() -> Self {
        Self { weights: [0.0; 512] }
    }

    /// Adds a value that was measured `days` after the first one.
    pub(crate) fn add(&mut self, value: f64, days: f64) {
        let bucket = (value / BUCKET_GROWTH_AND_FIRST_BOUND.1).log(BUCKET_GROWTH_AND_FIRST_BOUND.0).ceil() as usize;
        self.weights[bucket.min(self.weights.len() - 1)] += days.min(1_000.0).exp2();
    }

    /// Returns the recommended size; `None` if the histogram is empty.
    pub(crate) fn proposal(&self) -> Option<f64> {
        let mut left = self.weights.iter().sum::<f64>() * TARGET_QUANTILE_AND_MARGIN.0;
        let is_reached = |weight: &f64| {
            left -= weight;
            left < 0.0
        };
        let bucket = self.weights.iter().position(is_reached)?;
        Some(
            BUCKET_GROWTH_AND_FIRST_BOUND.1
                * BUCKET_GROWTH_AND_FIRST_BOUND.0.powi(bucket as i32)
                * TARGET_QUANTILE_AND_MARGIN.1,
        )
    }
}

/// Returns the VPA's CPU recommendation, in cores, after one day of evenly spaced samples.
pub fn vertical_proposal(day: &[f32]) -> Option<f64> {
    let mut histogram = DecayingHistogram::new();
    day.iter().enumerate().for_each(|(at, cores)| histogram.add(f64::from(*cores), at as f64 / day.len() as f64));
    histogram.proposal()
}
