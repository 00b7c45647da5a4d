use std::collections::BTreeSet;

use super::Check;
use crate::{Rules, Service, Spread};

impl Check<'_> {
    pub(super) fn rules(&mut self, path: &str, service: &Service) {
        let Rules { require, prefer, tolerate, move_cost, .. } = &service.rules;
        for (label, condition) in require {
            if label == crate::CLOCK_LABEL {
                self.clock_condition(path, condition);
                continue;
            }
            // A condition that nodes without the label satisfy is not a typo: the last node with the label may have been removed.
            if !condition.admits(None) {
                self.label(path, "require", label);
            }
            self.condition(path, label, condition);
        }
        for rule in prefer {
            self.label(path, "prefer", &rule.label);
            if !(-100..=100).contains(&rule.weight) {
                self.report(
                    format!("{path}.prefer"),
                    format!("weight {} is out of range: must be from -100 to 100", rule.weight),
                );
            }
        }
        self.spreads(path, service);
        if service.rules.gang && service.daemon {
            self.report(format!("{path}.gang"), "a daemon runs on every eligible node, so it cannot be a gang");
        }
        for taint in tolerate {
            if self.declared.any && !self.declared.taints.contains(taint.as_str()) {
                let help = self.unknown_help(taint, "taints", self.declared.taints.iter().copied());
                self.report(format!("{path}.tolerate"), format!("no node has the taint {taint:?}")).help = help;
            }
        }
        if let Some(cost) = move_cost.filter(|cost| *cost > Rules::MAX_MOVE_COST) {
            let message = format!("move_cost {cost} is too high; the limit is {}", Rules::MAX_MOVE_COST);
            self.report(format!("{path}.move_cost"), message);
        }
    }

    /// Reports a label that no node has.
    pub(super) fn label(&mut self, path: &str, rule: &str, label: &str) {
        if self.declared.any && !self.declared.labels.contains(label) {
            let help = match label {
                "clock" => Some("for the error of a clock, write require = {\"clock\": at_most(\"1ms\")}".into()),
                _ => self.unknown_help(label, "labels", self.declared.labels.iter().copied()),
            };
            self.report(format!("{path}.{rule}"), format!("no node has the label {label:?}")).help = help;
        }
    }

    fn spreads(&mut self, path: &str, service: &Service) {
        let at = format!("{path}.spread");
        let mut seen = BTreeSet::new();
        for (number, rule) in service.rules.spread.iter().enumerate() {
            let this = format!("{at}.{number}");
            self.label(path, "spread", &rule.label);
            if !seen.insert(&rule.label) {
                self.report(&at, format!("duplicate spread over {:?}", rule.label));
            }
            if rule.max == Some(0) {
                self.report(
                    &at,
                    format!("the spread over {:?} has max = 0, so no replica could be placed", rule.label),
                );
            }
            if rule.max_skew == Some(0) {
                self.report(&this, "max_skew is 0, so not even a first replica could be placed");
            }
            if rule.min_domains == Some(0) {
                self.report(&this, "min_domains must be at least 1");
            }
            let replicas = service.replicas;
            if !service.daemon && replicas > 0 && rule.min_domains.is_some_and(|min| min > replicas) {
                let min = rule.min_domains.unwrap_or_default();
                let message = format!("min_domains is {min}, but there are only {replicas} replicas");
                self.report(&this, message).help = Some(format!("lower min_domains, or run at least {min} replicas"));
            }
            if let Some(weight) = rule.weight.filter(|weight| *weight > Spread::MAX_WEIGHT) {
                self.report(&this, format!("weight {weight} is too high; the limit is {}", Spread::MAX_WEIGHT));
            }
        }
    }
}
