use std::collections::BTreeSet;

use super::Check;
use super::cycles::{cycles, format_cycle};
use crate::{Rules, ServiceName};

impl<'a> Check<'a> {
    /// Checks the rules `affinity`, `anti_affinity` and `talks_to` of a service or a job.
    pub(super) fn affinity(&mut self, path: &str, name: &ServiceName, rules: &Rules) {
        for (rule, affinities) in [("affinity", &rules.affinity), ("anti_affinity", &rules.anti_affinity)] {
            for affinity in affinities {
                self.find_or_report(&format!("{path}.{rule}"), &affinity.service.clone().into());
                self.label(path, rule, &affinity.label);
            }
        }
        self.traffic(&format!("{path}.talks_to"), name, rules);
        let name = name.as_str();
        for affinity in &rules.affinity {
            let Some(other) = self.find(&affinity.service.clone().into()).map(ServiceName::as_str) else { continue };
            let label = affinity.label.as_str();
            let help = Some("remove one of the two rules".to_owned());
            if self.declared.anti_affinity.contains(&(name, other, label)) {
                let message = format!("{other:?} is also in affinity, with the same label {label:?}");
                self.report(format!("{path}.anti_affinity"), message).help = help;
            } else if self.declared.anti_affinity.contains(&(other, name, label)) {
                let message = format!("{other:?} has {name:?} in its anti_affinity, by the same label {label:?}");
                self.report(format!("{path}.affinity"), message).help = help;
            }
        }
    }

    fn traffic(&mut self, path: &str, name: &ServiceName, rules: &Rules) {
        for (other, traffic) in &rules.talks_to {
            if self.find_or_report(path, &other.clone().into()) == Some(name) {
                self.report(path, format!("{:?} is the service itself", other.as_str())).help =
                    Some("to co-locate its replicas, add it to its own affinity".into());
            }
            if traffic.get() == 0 || *traffic > Rules::MAX_TRAFFIC {
                let other = other.as_str();
                let max = Rules::MAX_TRAFFIC;
                self.report(
                    path,
                    format!("the traffic with {other:?} must be more than 0 and at most {max} per second"),
                );
            }
        }
    }

    /// Reports affinity cycles, one per group of overlapping cycles. Self-affinity is fine, because the first replica can go anywhere.
    pub(super) fn affinity_cycles(&mut self) {
        for cycle in cycles(self.spec.services.keys(), |name| self.affinity_targets(name)) {
            let (Some(first), Some(second)) = (cycle.first(), cycle.get(1)) else { continue };
            let shown = format_cycle(cycle.iter().map(|name| name.as_str()));
            let message = format!("affinity to {:?} forms a cycle: {shown}", second.as_str());
            self.report(format!("services.{first}.affinity"), message).help =
                Some("one service must be placed first: remove its affinity to the others".into());
        }
    }

    /// Returns the other services in `affinity` of the service `name`, in reverse order and without duplicates.
    fn affinity_targets(&self, name: &ServiceName) -> Vec<&'a ServiceName> {
        let Some(service) = self.spec.services.get(name) else { return Vec::new() };
        let mut seen = BTreeSet::new();
        let mut others = Vec::new();
        for affinity in service.rules.affinity.iter().rev() {
            let found = self.services.find(&affinity.service.clone().into(), name.namespace());
            let Ok(other) = found else { continue };
            if other != name && seen.insert(other) {
                others.push(other);
            }
        }
        others
    }
}
