use std::collections::VecDeque;

/// The number of consecutive bad forecasts that disable forecasting, or good ones that re-enable it.
const STREAK_LENGTH: u32 = 5;
/// The maximum number of forecasts pending evaluation.
const MAX_PENDING: usize = 64;

/// Tracks the accuracy of scale-up forecasts. Tracking continues while forecasts are disabled, so that they can be re-enabled.
#[derive(Debug, Clone, Default)]
pub struct ForecastAccuracy {
    /// The pending forecasts: due time, predicted need, and highest need observed since.
    pending: VecDeque<(u32, f32, f32)>,
    /// The number of consecutive forecasts that contradict [`Self::is_disabled`].
    streak: u32,
    /// True while forecasts are disabled after a streak of bad ones.
    pub is_disabled: bool,
    /// The number of forecasts evaluated.
    pub judged: u32,
    /// The number of forecasts that overshot by 25% and one replica.
    pub too_high: u32,
}

impl ForecastAccuracy {
    pub(crate) fn expect(&mut self, until: u32, need: f32) {
        if self.pending.len() < MAX_PENDING {
            self.pending.push_back((until, need, 0.0));
        }
    }

    pub(crate) fn clear_pending(&mut self) {
        self.pending.clear();
    }

    /// Evaluates the pending forecasts against the load observed at `now`.
    pub(crate) fn observe(&mut self, now: u32, need: f32) {
        self.pending.iter_mut().for_each(|(_, _, highest)| *highest = highest.max(need));
        while let Some(&(_, expected, highest)) = self.pending.front().filter(|(until, ..)| *until <= now) {
            self.pending.pop_front();
            let is_bad = expected > highest * 1.25 + 1.0;
            self.judged = self.judged.saturating_add(1);
            self.too_high = self.too_high.saturating_add(is_bad.into());
            self.streak = if is_bad == self.is_disabled { 0 } else { self.streak + 1 };
            if self.streak == STREAK_LENGTH {
                self.is_disabled = is_bad;
                self.streak = 0;
            }
        }
    }
}
