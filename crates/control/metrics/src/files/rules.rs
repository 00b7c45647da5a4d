//! SLOs as Prometheus rules and as OpenSLO. Both match the computation in `indicators`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use icefield_api::Severity;
use icefield_openmetrics::namespace_of;
use icefield_spec::{Name, Objective, Service, ServiceName, Spec};

use super::{NamedText, quoted};
use crate::indicators::burn_rules;
use crate::queries::{Requests, of_service};

/// An SLO with its cluster and service.
struct DeclaredSlo<'a> {
    cluster: &'a Name,
    service: (&'a ServiceName, &'a Service),
    name: &'a Name,
    objective: &'a Objective,
}

fn objectives(spec: &Spec) -> impl Iterator<Item = DeclaredSlo<'_>> {
    spec.services.iter().flat_map(move |service| {
        service.1.objectives.iter().map(move |(name, objective)| DeclaredSlo {
            cluster: &spec.cluster,
            service,
            name,
            objective,
        })
    })
}

/// Writes a window. Prometheus needs some scrapes within one, so it has at least a minute.
fn window(seconds: u32) -> String {
    let seconds = seconds.max(60);
    let (size, unit) = [(86_400, 'd'), (3_600, 'h'), (60, 'm')]
        .into_iter()
        .find(|(size, _)| seconds.is_multiple_of(*size))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

impl DeclaredSlo<'_> {
    fn path(&self) -> String {
        format!("{}.{}.yaml", self.service.0.file_name(), self.name)
    }

    fn whole_window(&self) -> String {
        window((self.objective.window.get() / 1_000) as u32)
    }

    fn requests(&self) -> Option<Requests> {
        self.service.1.metrics.as_ref().map(|metrics| Requests::of(self.cluster, self.service.0, metrics))
    }

    fn down(&self) -> String {
        format!("max(icefield_service_down{{{}}})", of_service(self.cluster, self.service.0))
    }

    /// Returns the query for the error ratio of a window. `down` is the query for the fraction of time without a healthy replica.
    fn error_ratio(&self, down: &str, window: &str) -> String {
        match self.requests() {
            None => down.to_owned(),
            Some(requests) => {
                let good = requests.good(self.objective.latency, window);
                let all = requests.all(window);
                format!("1 - (1 - {down}) * ({good} / ({all} > 0) or vector(1))")
            }
        }
    }

    fn rules(&self) -> String {
        let Self { cluster, service: (service, _), name, objective } = self;
        let own = format!(r#"{{{},slo="{name}"}}"#, of_service(cluster, service));
        let labels = format!(
            "cluster: '{cluster}', namespace: '{}', service: '{}', slo: '{name}'",
            namespace_of(service),
            service.name()
        );
        let mut text = format!(
            "# The objective {name} of {service}, by `icefield compile`.\ngroups:\n  - name: icefield {service} {name}\n    rules:\n"
        );
        let mut record = |name: &str, query: &str| {
            let _ = write!(
                text,
                "      - record: icefield:{name}\n        labels: {{{labels}}}\n        expr: {}\n",
                quoted(query)
            );
        };
        record("slo_down", &self.down());
        let rules = burn_rules(objective);
        let budget = objective.budget();
        let windows: BTreeSet<u32> =
            rules.iter().flat_map(|rule| rule.windows.map(|seconds| seconds.max(60))).collect();
        for window in windows.into_iter().map(window).chain([self.whole_window()]) {
            record(
                &format!("slo_bad:ratio_{window}"),
                &self.error_ratio(&format!("max(avg_over_time(icefield:slo_down{own}[{window}]))"), &window),
            );
        }
        record("slo_burn_rate", &format!("icefield:slo_bad:ratio_{}{own} / {budget}", window(rules[0].windows[0])));
        record("slo_budget_left", &format!("1 - icefield:slo_bad:ratio_{}{own} / {budget}", self.whole_window()));
        for severity in [Severity::Page, Severity::Ticket] {
            let conditions = rules.iter().filter(|rule| rule.severity == severity).map(|rule| {
                let burns =
                    |seconds| format!("icefield:slo_bad:ratio_{}{own} > {} * {budget}", window(seconds), rule.rate);
                format!("({})", rule.windows.map(burns).join(" and "))
            });
            let _ = write!(
                text,
                "      - alert: ErrorBudgetBurn\n        labels: {{severity: {severity}, {labels}}}\n        annotations: {{summary: {}}}\n        expr: {}\n",
                quoted(&format!("{service} is about to miss its SLO {name} of {}", objective.objective)),
                quoted(&conditions.collect::<Vec<_>>().join(" or ")),
            );
        }
        text
    }

    fn openslo(&self) -> String {
        let Self { service: (service, _), name, objective, .. } = self;
        let id = service.file_name().replace('.', "--");
        let source = |query: String| {
            format!(
                "\n          metricSource:\n            type: Prometheus\n            spec: {{query: {}}}",
                quoted(&query)
            )
        };
        let (good, total) = match self.requests() {
            Some(requests) => (requests.good(objective.latency, "5m"), requests.all("5m")),
            None => (format!("1 - {}", self.down()), "vector(1)".to_owned()),
        };
        format!(
            "apiVersion: openslo/v1
kind: SLO
metadata:
  name: {id}--{name}
spec:
  service: {id}
  indicator:
    metadata:
      name: {id}--{name}
    spec:
      ratioMetric:
        counter: false
        good:{}
        total:{}
  timeWindow:
    - {{duration: {}, isRolling: true}}
  budgetingMethod: Occurrences
  objectives:
    - {{displayName: '{name}', target: {}}}
",
            source(good),
            source(total),
            window((objective.window.get() / 60_000 * 60) as u32),
            objective.objective.fraction(),
        )
    }
}

/// Returns a file of recording and alerting rules for each SLO.
pub fn prometheus_rules(spec: &Spec) -> Vec<NamedText> {
    objectives(spec).map(|declared| (declared.path(), declared.rules())).collect()
}

/// Returns a file in OpenSLO v1 for each SLO.
pub fn openslo(spec: &Spec) -> Vec<NamedText> {
    objectives(spec).map(|declared| (declared.path(), declared.openslo())).collect()
}
