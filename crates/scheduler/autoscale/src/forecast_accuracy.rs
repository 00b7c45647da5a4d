use std::collections::VecDeque;

/// The number of consecutive bad forecasts that disable forecasting, or good ones that re-enable it.
const STREAK_LENGTH: u32 = 5;
/// The maximum number of forecasts pending evaluation.
const MAX_PENDING: usize = 64;

/// Tracks the accuracy of scale-up forecasts. Tracking continues while forecasts are disabled, so that they can be re-enabled.
#[derive(Debug, Clone, Default)]
pub struct ForecastAccuracy {
    /// The pending forecasts: due time, predicted need, and highest need observed since.
    open: VecDeque<(u32, f32, f32)>,
    /// The number of consecutive forecasts that contradict [`Self::is_lost`].
    run: u32,
    /// True while forecasts are disabled after a streak of bad ones.
    pub is_lost: bool,
    /// The number of forecasts evaluated.
    pub judged: u32,
    /// The number of forecasts that overshot by 25% and one replica.
    pub too_high: u32,
}

impl ForecastAccuracy {
    pub(crate) fn expect(&mut self, until: u32, need: f32) {
        if self.open.len() < MAX_PENDING {
            self.open.push_back((until, need, 0.0));
        }
    }

    pub(crate) fn clear_pending(&mut self) {
        self.open.clear();
    }

    /// Evaluates the pending forecasts against the load observed at `now`.
    pub(crate) fn observe(&mut self, now: u32, need: f32) {
        self.open.iter_mut().for_each(|(_, _, highest)| *highest = highest.max(need));
        while let Some(&(_, expected, highest)) = self.open.front().filter(|(until, ..)| *until <= now) {
            self.open.pop_front();
            let is_bad = expected > highest * 1.25 + 1.0;
            self.judged = self.judged.saturating_add(1);
            self.too_high = self.too_high.saturating_add(is_bad.into());
            self.run = if is_bad == self.is_lost { 0 } else { self.run + 1 };
            if self.run == STREAK_LENGTH {
                self.is_lost = is_bad;
                self.run = 0;
            }
        }
    }
}
