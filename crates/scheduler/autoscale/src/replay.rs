//! Backtests a scaling rule against a recorded trace, without lookahead.

use std::collections::VecDeque;

use icefield_api::{RuleOutcome, ScalingRule};
use icefield_spec::Autoscale;

use crate::vertical::DecayingHistogram;
use crate::{LearnedPolicy, Observation, Profile, Scaler, Trace, seconds};

/// The price of a missed SLO: dropping the whole error budget costs as much as leaving this fraction of the demand in unused capacity.
const BUDGET_PRICE: f64 = 0.1;

/// A trace and the service settings to replay scaling rules against.
#[derive(Debug, Clone, Copy)]
pub struct Replayer<'a> {
    /// The recorded load.
    pub trace: &'a Trace,
    /// The autoscaling bounds and target.
    pub auto: &'a Autoscale,
    /// The startup time of a replica, in seconds.
    pub start: u32,
    /// The replica count for [`ScalingRule::Fixed`].
    pub fixed: u32,
    /// The error budget: the fraction of the demand that may be dropped, above 0.
    pub budget: f64,
}

impl Replayer<'_> {
    /// Returns the cost of a rule, and the demand that it would have dropped.
    pub fn run(&self, rule: ScalingRule) -> RuleOutcome {
        let auto = &Autoscale { learn: true, ..self.auto.clone() };
        let day = seconds(self.auto.day);
        let mut scaler = Scaler::default();
        let mut policy = LearnedPolicy::default();
        let mut due = 0;
        let mut is_due = |now: u32, pause: u32| (now >= due).then(|| due = now.saturating_add(pause)).is_some();
        let past = |now: u32| self.trace.between(now.saturating_sub(LearnedPolicy::DAYS * day), now);
        match rule {
            ScalingRule::Fixed => self.simulate(rule, self.fixed.into(), |_, capacity, _| capacity),
            ScalingRule::Hpa => self.with_policy(&policy),
            ScalingRule::Icefield => self.simulate(rule, self.first(), |seen, _, _| {
                if is_due(seen.now, LearnedPolicy::lifetime(auto)) {
                    policy = LearnedPolicy::learn(&past(seen.now), auto, self.start, self.budget);
                }
                scaler.decide(auto, &policy, seen).0.into()
            }),
            ScalingRule::Predictive => {
                let mut profile = None;
                self.simulate(rule, self.first(), |seen, _, _| {
                    if is_due(seen.now, day / 4) {
                        profile = Profile::fit(&past(seen.now), auto);
                    }
                    let hour = |profile: &Profile| {
                        let lookahead_offsets = profile.lookahead_offsets((day / 24).saturating_add(self.start));
                        lookahead_offsets
                            .map(|ahead| profile.baseline(seen.now.saturating_add(ahead)))
                            .fold(0.0, f32::max)
                    };
                    let least = profile.as_ref().map_or(0.0, hour).ceil() as u32;
                    auto.clamp(scaler.decide(auto, &policy, seen).0.max(least)).into()
                })
            }
            ScalingRule::Vpa => {
                let mut used = DecayingHistogram::new();
                self.simulate(rule, self.fixed.into(), |seen, capacity, _| {
                    let days = f64::from(seen.now - self.trace.start) / f64::from(day);
                    seen.need.into_iter().for_each(|need| used.add(self.busy(need), days));
                    let proposal =
                        (days >= 1.0 / 24.0 && is_due(seen.now, day / 24)).then(|| used.proposal()).flatten();
                    // The VPA updater ignores a recommendation within 10% of the current size.
                    proposal.filter(|size| (size - capacity).abs() > capacity / 10.0).unwrap_or(capacity)
                })
            }
        }
    }

    /// Returns the outcome of a scaler with a fixed policy.
    pub fn with_policy(&self, policy: &LearnedPolicy) -> RuleOutcome {
        let mut scaler = Scaler::default();
        self.simulate(ScalingRule::Hpa, self.first(), |seen, _, _| scaler.decide(self.auto, policy, seen).0.into())
    }

    /// Returns the cost of a fixed policy, in steps of one unused replica. Dropped demand counts at the price of the error budget.
    pub fn cost(&self, policy: &LearnedPolicy) -> f64 {
        let mut scaler = Scaler::default();
        let mut total = 0.0;
        self.episode(|seen, cost| {
            total += cost;
            scaler.decide(self.auto, policy, seen).0
        });
        total
    }

    /// Replays the trace. `decide` gets each step with its cost, and returns the next replica count.
    pub(crate) fn episode(&self, mut decide: impl FnMut(Observation, f64) -> u32) {
        self.simulate(ScalingRule::Icefield, self.first(), |seen, _, cost| decide(seen, cost).into());
    }

    fn first(&self) -> f64 {
        self.auto.clamp(self.trace.measured().next().unwrap_or(0.0).ceil() as u32).into()
    }

    /// Returns the number of replicas that a need keeps fully busy. A target other than CPU is taken to leave a fifth of a replica free.
    fn busy(&self, need: f32) -> f64 {
        f64::from(need) * f64::from(self.auto.target.cpu.unwrap_or(Autoscale::CPU))
    }

    /// Simulates the trace, calling `decide` with the capacity and the cost of each step for the next capacity. Added capacity is billed
    /// immediately, but serves only after the startup time.
    fn simulate(
        &self,
        rule: ScalingRule,
        mut capacity: f64,
        mut decide: impl FnMut(Observation, f64, f64) -> f64,
    ) -> RuleOutcome {
        let step = self.trace.step;
        let delay = self.start.div_ceil(self.trace.step) as usize;
        // A monotonic queue for the sliding minimum of the capacity. Its front is the capacity that is ready.
        let mut lows = VecDeque::<(usize, f64)>::new();
        let mut steps = 0.0;
        let mut paid = 0.0;
        let mut demand = 0.0;
        let mut lost = 0.0;
        let mut changes = 0;
        for (at, need) in self.trace.needs.iter().map(|need| Some(*need).filter(|need| need.is_finite())).enumerate() {
            while lows.back().is_some_and(|(_, low)| *low >= capacity) {
                lows.pop_back();
            }
            lows.push_back((at, capacity));
            while lows.front().is_some_and(|(since, _)| at - since > delay) {
                lows.pop_front();
            }
            let mut cost = 0.0;
            if let Some(busy) = need.map(|need| self.busy(need)) {
                let ready = lows.front().map_or(capacity, |(_, low)| *low);
                steps += 1.0;
                paid += capacity;
                demand += busy;
                let dropped = (busy - ready).max(0.0);
                lost += dropped;
                cost = capacity - (busy - dropped) + dropped * BUDGET_PRICE / self.budget;
            }
            let now = self.trace.time(at + 1);
            let next = decide(
                Observation { now, step, replicas: capacity as u32, unhealthy: 0, need, may_shrink: true },
                capacity,
                cost,
            );
            changes += u32::from((next - capacity).abs() > f64::EPSILON);
            capacity = next;
        }
        let share = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
        RuleOutcome {
            rule,
            replicas: share(paid, steps),
            unused: share(paid - demand + lost, paid),
            lost: share(lost, demand),
            changes,
        }
    }
}

/// Returns the cheapest rule that dropped at most the fraction `budget` of demand, or else the one that dropped least. Only configurable
/// rules are proposed.
pub fn propose(outcomes: &[RuleOutcome], budget: f64) -> ScalingRule {
    let own = outcomes.iter().filter(|outcome| !matches!(outcome.rule, ScalingRule::Vpa | ScalingRule::Predictive));
    // On a tie, prefer the later rule, which is more adaptive.
    let best = own.rev().min_by(|one, other| {
        one.lost.max(budget).total_cmp(&other.lost.max(budget)).then(one.replicas.total_cmp(&other.replicas))
    });
    best.map_or(ScalingRule::Fixed, |outcome| outcome.rule)
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;

    use super::*;

    fn outcomes(needs: impl Iterator<Item = f32>, fixed: u32) -> [RuleOutcome; 5] {
        let trace = Trace { start: 7_000, step: 1, needs: needs.collect() };
        let auto =
            Autoscale { scale_down_delay: Millis::new(5_000), day: Millis::new(120_000), ..Autoscale::new(1, 40) };
        ScalingRule::ALL.map(|rule| Replayer { trace: &trace, auto: &auto, start: 5, fixed, budget: 0.001 }.run(rule))
    }

    #[test]
    fn a_replica_is_paid_for_at_once_and_serves_after_its_start() {
        let [fixed, reactive, ..] = outcomes([[5.0; 10], [10.0; 10]].concat().into_iter(), 6);
        // Four and then eight replicas are busy. The step that shows it and the five of the start lose three each.
        assert!((reactive.lost - 18.0 / 120.0).abs() < 1e-9 && (fixed.lost - 20.0 / 120.0).abs() < 1e-9);
        assert!((reactive.replicas - 7.25).abs() < 1e-9 && reactive.changes == 1);
    }

    #[test]
    fn a_daily_rush_is_met_by_forecasts_at_half_the_cost_of_a_fixed_number() {
        let all = outcomes((0..15 * 120).map(|time| if time % 120 >= 90 { 20.0 } else { 4.0 }), 20);
        let [fixed, reactive, vertical, _, own] = all;
        assert!(
            own.lost < reactive.lost / 5.0 && own.replicas < fixed.replicas * 0.55 && vertical.replicas > 17.0,
            "{all:#?}"
        );
        assert_eq!(
            [0.0, 0.05, 0.5].map(|budget| propose(&all, budget)),
            [ScalingRule::Fixed, ScalingRule::Icefield, ScalingRule::Hpa]
        );
    }

    #[test]
    fn a_trace_without_measurements_has_no_result_but_no_error() {
        for needs in [vec![], vec![f32::NAN; 500], vec![f32::MAX; 500]] {
            assert!(outcomes(needs.into_iter(), 0).iter().all(|outcome| (outcome.lost + outcome.unused).is_finite()));
        }
    }
}
