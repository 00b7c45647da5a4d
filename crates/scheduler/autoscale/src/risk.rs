//! Predicts node failures from warning signals on a node and in its failure domains.
//!
//! Each signal has a score from 0 to 1, which rises when the signal is observed and decays over time. The scores of a node, its rack and
//! its zone combine like independent probabilities. The constants are hand-tuned, not fitted to failure data.

use std::collections::BTreeMap;

use icefield_api::{FailureSignal, Risk, RiskLevel};
use icefield_spec::Name;

/// The score thresholds for raised and high risk.
const RAISED_RISK_THRESHOLD: f32 = 0.25;
const HIGH_RISK_THRESHOLD: f32 = 0.5;
/// A node keeps its risk level until its score falls below this fraction of the threshold.
const HYSTERESIS: f32 = 0.6;
/// Repeats of a signal from one node within this many seconds count once.
const DEDUP_WINDOW_SECS: u32 = 600;

/// A node and its failure domains.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    /// The node name.
    pub name: &'a Name,
    /// The node's rack, if known.
    pub rack: Option<&'a str>,
    /// The node's zone, if known.
    pub zone: Option<&'a str>,
}

impl<'a> Member<'a> {
    fn domains(self) -> impl Iterator<Item = (FailureSignal, &'a str)> {
        let domains = [(FailureSignal::LossInRack, self.rack), (FailureSignal::LossInZone, self.zone)];
        domains.into_iter().filter_map(|(sign, domain)| Some((sign, domain?)))
    }
}

/// The scores of all nodes, racks and zones with recent failure signals.
#[derive(Debug, Clone, Default)]
pub struct Risks {
    nodes: BTreeMap<Name, BTreeMap<FailureSignal, Score>>,
    domains: BTreeMap<FailureSignal, BTreeMap<String, Score>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Score {
    value: f32,
    at: u32,
}

/// Returns the score per observation, the maximum score, and the half-life in seconds. Only hardware errors and node losses reach high risk
/// on their own.
const fn weight(sign: FailureSignal) -> (f32, f32, f32) {
    match sign {
        FailureSignal::MemoryErrors => (0.2, 0.7, 21_600.0),
        FailureSignal::DiskErrors => (0.3, 0.8, 21_600.0),
        FailureSignal::LateHeartbeats => (0.08, 0.4, 3_600.0),
        FailureSignal::Restarts => (0.08, 0.3, 3_600.0),
        FailureSignal::BadClock => (0.1, 0.3, 3_600.0),
        FailureSignal::Lost => (0.3, 0.7, 21_600.0),
        FailureSignal::LossInRack => (0.2, 0.6, 3_600.0),
        FailureSignal::LossInZone => (0.1, 0.3, 3_600.0),
    }
}

impl Score {
    fn at(self, sign: FailureSignal, now: u32) -> f32 {
        self.value * (-(now.abs_diff(self.at) as f32) / weight(sign).2).exp2()
    }

    fn raise(&mut self, sign: FailureSignal, by: f32, now: u32) {
        *self = Self { value: (self.at(sign, now) + by).min(weight(sign).1), at: now };
    }
}

impl Risks {
    /// Seeds the scores from the `known` risks, so that they persist for a while after a leader change.
    pub fn resume(known: &BTreeMap<Name, Risk>, now: u32) -> Self {
        let scores = |risk: &Risk| {
            let value = if risk.level == RiskLevel::High { HIGH_RISK_THRESHOLD } else { RAISED_RISK_THRESHOLD };
            BTreeMap::from([(risk.signal, Score { value, at: now })])
        };
        Self { nodes: known.iter().map(|(node, risk)| (node.clone(), scores(risk))).collect(), ..Self::default() }
    }

    /// Records the current `signals`, each with the index of its node in `fleet`.
    pub fn note(&mut self, fleet: &[Member<'_>], signals: &[(usize, FailureSignal)], now: u32) {
        let mut sizes: BTreeMap<(FailureSignal, &str), f32> = BTreeMap::new();
        if signals.iter().any(|(_, sign)| *sign == FailureSignal::Lost) {
            fleet
                .iter()
                .flat_map(|member| member.domains())
                .for_each(|domain| *sizes.entry(domain).or_default() += 1.0);
        }
        for (member, sign) in signals.iter().filter_map(|(at, sign)| Some((fleet.get(*at)?, *sign))) {
            let score = self.nodes.entry(member.name.clone()).or_default().entry(sign).or_default();
            if score.value > 0.0 && now.abs_diff(score.at) < DEDUP_WINDOW_SECS {
                continue;
            }
            score.raise(sign, weight(sign).0, now);
            if sign == FailureSignal::Lost {
                for (of_domain, domain) in member.domains() {
                    // In a large domain, some node is always lost.
                    let by = weight(of_domain).0.min(4.0 / sizes.get(&(of_domain, domain)).unwrap_or(&1.0));
                    self.domains
                        .entry(of_domain)
                        .or_default()
                        .entry(domain.into())
                        .or_default()
                        .raise(of_domain, by, now);
                }
            }
        }
        let counts = |sign: FailureSignal, score: &Score| score.at(sign, now) > 0.01;
        self.nodes.values_mut().for_each(|scores| scores.retain(|sign, score| counts(*sign, score)));
        self.nodes.retain(|_, scores| !scores.is_empty());
        self.domains.iter_mut().for_each(|(sign, scores)| scores.retain(|_, score| counts(*sign, score)));
    }

    /// Returns the nodes at risk. `known` is the previous result.
    ///
    /// At most a third of the nodes are marked at risk, and at most a tenth at high risk, both rounded up. Otherwise a fleet-wide signal
    /// would leave nowhere to move replicas.
    pub fn evaluate(&self, fleet: &[Member<'_>], known: &BTreeMap<Name, Risk>, now: u32) -> BTreeMap<Name, Risk> {
        let level_of = |member: &Member<'_>| known.get(member.name).map(|risk| risk.level);
        let mut scored: Vec<(f32, FailureSignal, &Member<'_>)> = Vec::new();
        for member in fleet {
            let own = self.nodes.get(member.name).into_iter().flatten().map(|(sign, score)| (*sign, score));
            let near =
                member.domains().filter_map(|(sign, domain)| Some((sign, self.domains.get(&sign)?.get(domain)?)));
            let scores = own.chain(near).map(|(sign, score)| (score.at(sign, now), sign));
            let combined = scores.map(|(score, sign)| (score, score, sign)).reduce(|all, (score, _, sign)| {
                let total = 1.0 - (1.0 - all.0) * (1.0 - score);
                if score > all.1 { (total, score, sign) } else { (total, all.1, all.2) }
            });
            scored.extend(combined.map(|(total, _, strongest)| (total, strongest, member)));
        }
        // To avoid flapping, a node stays marked unless another is clearly worse.
        let rank = |(score, _, member): &(f32, FailureSignal, &Member<'_>)| {
            score * level_of(member).map_or(1.0, |level| 1.2 + 0.2 * f32::from(level as u8))
        };
        scored.sort_by(|a, b| rank(b).total_cmp(&rank(a)));
        let mut risks = BTreeMap::new();
        let mut high = fleet.len().div_ceil(10);
        for (score, sign, member) in scored {
            let reaches =
                |level, from: f32| score >= if level_of(member) >= Some(level) { from * HYSTERESIS } else { from };
            let level = if high > 0 && reaches(RiskLevel::High, HIGH_RISK_THRESHOLD) {
                RiskLevel::High
            } else {
                RiskLevel::Raised
            };
            if reaches(RiskLevel::Raised, RAISED_RISK_THRESHOLD) && risks.len() < fleet.len().div_ceil(3) {
                high -= usize::from(level == RiskLevel::High);
                let same = known.get(member.name).filter(|risk| risk.level == level);
                risks.insert(member.name.clone(), same.copied().unwrap_or(Risk { level, signal: sign }));
            }
        }
        risks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 40 nodes in racks of four through `hours`. Returns the numbers of nodes with a raised and a high risk, each time they change.
    fn levels(hours: u32, signals: impl Fn(u32) -> Vec<(usize, FailureSignal)>) -> Vec<(usize, usize)> {
        let names: Vec<(Name, String)> =
            (0..40).map(|at| (format!("n{at}").parse().unwrap(), (at / 4).to_string())).collect();
        let fleet: Vec<_> = names.iter().map(|(name, rack)| Member { name, rack: Some(rack), zone: None }).collect();
        let mut risks = Risks::default();
        let mut known = BTreeMap::new();
        let mut levels = Vec::new();
        for minute in 0..hours * 60 {
            risks.note(&fleet, &signals(minute), minute * 60);
            known = risks.evaluate(&fleet, &known, minute * 60);
            let high = known.values().filter(|risk| risk.level == RiskLevel::High).count();
            levels.push((known.len() - high, high));
        }
        levels.dedup();
        levels
    }

    #[test]
    fn errors_that_go_on_raise_the_risk_and_it_fades_after_them() {
        let errors =
            |until| move |minute| if minute < until { vec![(3, FailureSignal::MemoryErrors)] } else { Vec::new() };
        assert_eq!(levels(24, errors(5)), [(0, 0)]);
        assert_eq!(levels(24, errors(30)), [(0, 0), (1, 0), (0, 1), (1, 0), (0, 0)]);
    }

    #[test]
    fn two_losses_are_a_risk_for_their_rack_alone() {
        let losses = |minute| if minute < 2 { vec![(minute as usize, FailureSignal::Lost)] } else { Vec::new() };
        assert_eq!(levels(1, losses), [(1, 0), (2, 2)]);
    }

    #[test]
    fn fleet_wide_signal_marks_a_small_stable_subset() {
        let all = |_| (0..40).map(|node| (node, FailureSignal::DiskErrors)).collect();
        assert_eq!(levels(5, all), [(14, 0), (10, 4)]);
    }
}
