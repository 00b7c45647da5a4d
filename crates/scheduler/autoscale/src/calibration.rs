//! Keeps the overload target as usage changes, by adaptive conformal inference (Gibbs and Candès, "Adaptive Conformal Inference Under
//! Distribution Shift", NeurIPS 2021).

/// The correction of the quantile that CPU margins are taken from.
///
/// Margins that cover all but the target fraction of the last day miss more or less than that afterwards. So the fraction that they may
/// miss moves against the observed error. The step size is such that a day of error shifts it by the error itself.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Calibration {
    /// The miscoverage minus the target.
    offset: f64,
}

impl Calibration {
    /// Records that nodes were overloaded for the fraction `overload` of the last `days`.
    pub fn observe(&mut self, target: f64, overload: f64, days: f64) {
        // The margin is at its maximum from a miscoverage of 0 down, and gone at the median. Without bounds, one long incident would keep
        // it at the maximum for months.
        self.offset = (self.offset + days * (target - overload)).clamp(-2.0 * target, 0.5);
    }

    /// Returns the fraction of the last day that margins may fail to cover: α in the paper.
    pub fn miscoverage(self, target: f64) -> f64 {
        (target + self.offset).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converges_to_the_target_whatever_the_bias_of_the_past() {
        for bias in [0.5, 1.0, 4.0] {
            let mut calibration = Calibration::default();
            let overload = |calibration: Calibration| bias * calibration.miscoverage(0.001);
            for _ in 0..20 * 48 {
                calibration.observe(0.001, overload(calibration), 1.0 / 48.0);
            }
            assert!((overload(calibration) - 0.001).abs() < 1e-6, "{bias}: {calibration:?}");
        }
    }

    #[test]
    fn recovers_from_a_long_incident_in_two_days() {
        let mut calibration = Calibration::default();
        calibration.observe(0.001, 1.0, 30.0);
        assert_eq!(calibration.miscoverage(0.001), 0.0);
        calibration.observe(0.001, 0.0, 2.0);
        assert_eq!(calibration.miscoverage(0.001), 0.001);
    }
}
