//! A reinforcement-learning policy for spare replicas.
//!
//! Once per period, the agent looks at how the load has behaved, and picks the headroom for the next period. Replicas take time to start
//! and stay for the scale-down delay, so a choice also affects later costs. The policy is a table, trained on replays by fitted Q
//! iteration (Ernst, Geurts and Wehenkel, "Tree-Based Batch Mode Reinforcement Learning", JMLR 2005).

use std::mem;

use crate::{LearnedPolicy, Observation, Replayer, Scaler, seconds};

/// The actions: replicas beyond the need, in percent of it.
const PERCENTS: [u32; ACTIONS] = [0, 10, 25, 50];
const ACTIONS: usize = 4;
/// Falling, flat or rising, each with or without bursts.
const PATTERNS: usize = 6;
/// A state is the pattern of the last period, and the action taken in it.
const STATES: usize = PATTERNS * ACTIONS;
/// The relative change that counts as a rise, a fall or a burst. It is the autoscaler's tolerance.
const NOTICEABLE: f32 = 1.0 + crate::scaler::TOLERANCE;
const DISCOUNT: f64 = 0.9;
/// After so many iterations, the discounted error is below 1 %.
const ITERATIONS: usize = 50;

/// The learned headroom for each state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadroomPolicy {
    /// The time between two actions, in seconds.
    period: u32,
    actions: [u8; STATES],
}

impl HeadroomPolicy {
    /// Trains a policy that adds to `base`, on the trace of `replayer`.
    pub(crate) fn train(replayer: Replayer<'_>, base: &LearnedPolicy) -> Self {
        let period = seconds(replayer.auto.scale_down_delay).max(base.lead(replayer.trace.step));
        let mut experience = vec![[Experience::default(); ACTIONS]; STATES];
        // Each episode alternates between two actions. Together they try every action after every other at every moment of the trace, so
        // a rare burst counts equally for all of them.
        for episode in 0..ACTIONS * ACTIONS {
            let mut actions = [episode / ACTIONS, episode % ACTIONS];
            let mut observer = LoadObserver::default();
            let mut scaler = Scaler::default();
            let mut state: Option<usize> = None;
            let mut cost = 0.0;
            replayer.episode(|seen, step_cost| {
                cost += step_cost;
                if let Some(pattern) = observer.step(period, seen) {
                    let cost = mem::take(&mut cost);
                    if let Some(before) = state.replace(state_of(pattern, actions[0])) {
                        experience[before][actions[0]].record(cost, pattern);
                    }
                    actions.reverse();
                }
                scaler.decide_with_headroom(replayer.auto, base, seen, PERCENTS[actions[0]]).0
            });
        }
        Self { period, actions: best_actions(&experience) }
    }
}

/// Applies a [`HeadroomPolicy`] to the load of one service.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeadroomAgent {
    observer: LoadObserver,
    action: usize,
}

impl HeadroomAgent {
    /// Observes a step, and returns the headroom in percent; 0 without a policy.
    pub(crate) fn step(&mut self, policy: Option<&HeadroomPolicy>, seen: Observation) -> u32 {
        match policy {
            None => *self = Self::default(),
            Some(policy) => {
                if let Some(pattern) = self.observer.step(policy.period, seen) {
                    self.action = policy.actions[state_of(pattern, self.action)].into();
                }
            }
        }
        self.percent()
    }

    pub(crate) const fn percent(&self) -> u32 {
        PERCENTS[self.action]
    }
}

const fn state_of(pattern: usize, action: usize) -> usize {
    pattern * ACTIONS + action
}

/// Classifies the load of each period.
#[derive(Debug, Clone, Copy, Default)]
struct LoadObserver {
    samples: u32,
    sum: f32,
    peak: f32,
    previous_mean: Option<f32>,
}

impl LoadObserver {
    /// Adds a sample. Returns the index of the pattern if it completes a period.
    fn step(&mut self, period: u32, seen: Observation) -> Option<usize> {
        let need = seen.need.filter(|need| *need >= 0.0)?;
        self.samples += 1;
        self.sum += need;
        self.peak = self.peak.max(need);
        if self.samples.saturating_mul(seen.step) < period {
            return None;
        }
        let mean = self.sum / self.samples as f32;
        let trend = match self.previous_mean {
            Some(before) if mean * NOTICEABLE < before => 0,
            Some(before) if mean > before * NOTICEABLE => 2,
            _ => 1,
        };
        let has_burst = self.peak > mean * NOTICEABLE;
        *self = Self { previous_mean: Some(mean), ..Self::default() };
        Some(2 * trend + usize::from(has_burst))
    }
}

/// The outcomes of one action in one state.
#[derive(Debug, Clone, Copy, Default)]
struct Experience {
    total_cost: f64,
    /// The number of times that each pattern has followed.
    next: [u32; PATTERNS],
}

impl Experience {
    fn record(&mut self, cost: f64, pattern: usize) {
        self.total_cost += cost;
        self.next[pattern] += 1;
    }

    /// Returns the expected discounted cost of `action`, given that of each state; `None` if it was never tried.
    fn q_value(&self, action: usize, values: &[f64; STATES]) -> Option<f64> {
        let tries: u32 = self.next.iter().sum();
        let later = |(pattern, count): (usize, &u32)| f64::from(*count) * values[state_of(pattern, action)];
        let later: f64 = self.next.iter().enumerate().map(later).sum();
        (tries > 0).then(|| (self.total_cost + DISCOUNT * later) / f64::from(tries))
    }
}

/// Returns the cheapest action of each state. On a tie, or without experience, that is the least headroom.
fn best_actions(experience: &[[Experience; ACTIONS]]) -> [u8; STATES] {
    let mut best = [(0, 0.0); STATES];
    for _ in 0..ITERATIONS {
        let values = best.map(|(_, value)| value);
        for (best, tried) in best.iter_mut().zip(experience) {
            let q_values = (0..ACTIONS).filter_map(|action| Some((action, tried[action].q_value(action, &values)?)));
            *best = q_values.min_by(|one, other| one.1.total_cmp(&other.1)).unwrap_or_default();
        }
    }
    best.map(|(action, _)| action as u8)
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Autoscale, Millis};

    use super::*;
    use crate::Trace;

    const DAY: u32 = 3_000;

    fn auto() -> Autoscale {
        Autoscale { scale_down_delay: Millis::new(10_000), day: Millis::new(3_000_000), ..Autoscale::new(1, 100) }
    }

    fn learn(auto: &Autoscale, need: impl Fn(u32) -> f32) -> LearnedPolicy {
        LearnedPolicy::learn(&Trace { start: 0, step: 1, needs: (0..DAY).map(need).collect() }, auto, 3, 0.001)
    }

    /// A steady load. In every 200 s, a dip precedes a burst that is over before a replica can start.
    fn announced_bursts(time: u32) -> f32 {
        match time % 200 {
            100..110 => 16.0,
            116..119 => 29.0,
            _ => 20.0,
        }
    }

    #[test]
    fn learns_to_hold_headroom_only_after_the_sign_of_a_burst() {
        let policy = learn(&auto(), announced_bursts);
        let mut scaler = Scaler::default();
        let mut replicas = 20;
        let mut step = |now| {
            let need = Some(announced_bursts(now));
            let seen = Observation { now, step: 1, replicas, unhealthy: 0, need, may_shrink: true };
            replicas = scaler.decide(&auto(), &policy, seen).0;
            replicas
        };
        let replicas: Vec<u32> = (0..400).map(&mut step).collect();
        assert!(replicas[290] <= 22 && replicas[312] >= 24, "{replicas:?}");
    }

    #[test]
    fn is_not_used_if_it_loses_on_the_history_after_its_training() {
        // The dips go on, but the bursts after them have stopped. Another burst comes unannounced.
        let changed = |time: u32| match announced_bursts(time) {
            _ if time == 2_850 => 26.0,
            need if time >= 2_000 => need.min(20.0),
            need => need,
        };
        assert!(learn(&auto(), announced_bursts).headroom.is_some());
        assert_eq!(learn(&auto(), changed).headroom, None);
        assert_eq!(learn(&auto(), |_| 20.0).headroom, None);
    }

    #[test]
    fn is_not_used_without_learning_or_with_a_latency_target() {
        assert_eq!(learn(&Autoscale { learn: false, ..auto() }, announced_bursts).headroom, None);
        let mut by_latency = auto();
        by_latency.target.latency = Some(Millis::new(100));
        assert_eq!(learn(&by_latency, announced_bursts).headroom, None);
    }
}
