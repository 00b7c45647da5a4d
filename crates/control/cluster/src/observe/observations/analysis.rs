//! The results of canary analysis. A new leader has none, so it promotes no canary before it has run the checks itself.

use icefield_spec::{ServiceName, Timestamp};

use super::Observations;
use crate::State;
use crate::state::Rollout;

/// The outcome of running all checks of a canary once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckOutcome {
    /// All results were within their bounds.
    Passed,
    /// A result was out of bounds; the text says which.
    Violated(String),
    /// A query had no usable result; the text says why.
    Inconclusive(String),
}

/// The analysis of one rollout's canaries.
#[derive(Debug, Clone)]
pub(crate) struct Analysis {
    /// The start of the bake time, which identifies the rollout.
    baking_since: Timestamp,
    /// The latest outcome, and when its queries were sent.
    pub(crate) outcome: CheckOutcome,
    pub(crate) checked: Timestamp,
    violations: u32,
}

impl Analysis {
    /// The number of violations that fail a rollout. A single one can be a ratio of very few requests.
    const FAILURE_LIMIT: u32 = 3;

    /// Returns the last violation if the canaries have failed.
    pub(crate) fn failure(&self) -> Option<&str> {
        match &self.outcome {
            CheckOutcome::Violated(violation) if self.violations >= Self::FAILURE_LIMIT => Some(violation),
            _ => None,
        }
    }
}

impl Observations {
    /// Records the outcome of checks that were started at `checked`, when the cluster had this `state`.
    pub fn record_analysis(&mut self, state: &State, service: &ServiceName, outcome: CheckOutcome, checked: Timestamp) {
        self.analyses.retain(|name, _| state.services.get(name).is_some_and(|record| record.rollout.is_in_progress()));
        let Some(record) = state.services.get(service) else { return };
        let before = self.analysis(service, &record.rollout);
        if before.is_some_and(|before| before.failure().is_some()) {
            return;
        }
        let is_violated = matches!(outcome, CheckOutcome::Violated(_));
        let violations = before.map_or(0, |before| before.violations) + u32::from(is_violated);
        let analysis = Analysis { baking_since: record.rollout.since, outcome, checked, violations };
        self.analyses.insert(service.clone(), analysis);
        self.bump_index(checked);
    }

    /// Returns the analysis of a rollout in its present phase.
    pub(crate) fn analysis(&self, service: &ServiceName, rollout: &Rollout) -> Option<&Analysis> {
        self.analyses.get(service).filter(|analysis| analysis.baking_since == rollout.since)
    }
}
