use std::collections::VecDeque;

/// The number of forecasts in a row that end the trust, or restore it.
const STREAK_LENGTH: u32 = 5;
/// The most forecasts that wait for their time.
const MAX_PENDING: usize = 64;

/// The record of the forecasts that have asked for more replicas. It goes on while they are not used, so that they can earn trust again.
#[derive(Debug, Clone, Default)]
pub struct ForecastAccuracy {
    /// The forecasts whose time has not come: that time, the expected need, and the highest need since.
    open: VecDeque<(u32, f32, f32)>,
    /// The number of forecasts in a row that speak against [`Self::is_lost`].
    run: u32,
    /// True after a run of bad forecasts.
    pub is_lost: bool,
    /// The number of forecasts whose time has come.
    pub judged: u32,
    /// The number of those that were too high by a quarter and a replica.
    pub too_high: u32,
}

impl ForecastAccuracy {
    pub(crate) fn expect(&mut self, until: u32, need: f32) {
        if self.open.len() < MAX_PENDING {
            self.open.push_back((until, need, 0.0));
        }
    }

    pub(crate) fn forget_open(&mut self) {
        self.open.clear();
    }

    /// Compares the open forecasts with the need at `now`.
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
