//! Evaluates the SLOs of services.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{Condition, ConditionKind, EventKind, ObjectiveStatus, Severity};
use icefield_metrics::history::Points;
use icefield_metrics::indicators::{ServiceHistory, alert_column};
use icefield_metrics::recorder::Subject;
use icefield_spec::{Millis, Name, ServiceName, Spec};

use super::now;
use crate::context::add_event;
use crate::monitoring::Monitoring;

/// The severity of each SLO at its last evaluation in this term; `None` if its burn rate is acceptable.
#[derive(Default)]
pub(super) struct Objectives(BTreeMap<(ServiceName, Name), Option<Severity>>);

impl Objectives {
    /// Adds the severities to the rows of their services, so that the next leader repeats no event.
    pub(super) fn store_severities(&self, rows: &mut BTreeMap<String, Points>) {
        for ((service, name), severity) in &self.0 {
            if let Some(row) = rows.get_mut(&Subject::Service(service).key()) {
                let (column, value) = alert_column(name, *severity);
                row.columns.insert(column, vec![value]);
            }
        }
    }

    /// Evaluates all SLOs, and adds an event for each change. Returns the conditions of those whose burn rate is too high.
    pub(super) async fn evaluate(&mut self, monitoring: &Monitoring, spec: Arc<Spec>) -> Vec<Condition> {
        let time = now(&monitoring.context);
        let judged = monitoring.history.with(move |history| {
            let mut judged = Vec::new();
            for (name, service) in spec.services.iter().filter(|(_, service)| !service.objectives.is_empty()) {
                let past = ServiceHistory::read(history, (name, service), 0, time)?;
                let each = service
                    .objectives
                    .iter()
                    .map(|(own, objective)| (name.clone(), past.evaluate(own, objective), past.last_alert(own)));
                judged.extend(each);
            }
            Ok(judged)
        });
        let before = std::mem::take(&mut self.0);
        let mut conditions = Vec::new();
        for (service, status, stored) in judged.await.unwrap_or_default() {
            let message = describe(&service, &status);
            let key = (service.clone(), status.name.clone());
            if before.get(&key).copied().unwrap_or(stored) != status.alert {
                let event = status.alert.map_or_else(|| message.clone(), |severity| format!("{severity}: {message}"));
                add_event(&monitoring.context, EventKind::Objective, format!("service {service}"), event).await;
            }
            if let Some(severity) = status.alert {
                let subject = format!("objective/{service}/{}", status.name);
                let condition = Condition::new(ConditionKind::ErrorBudgetBurn, severity, subject, message);
                conditions.push(condition.hint(format!("see `icefield service slo {service}`")));
            }
            self.0.insert(key, status.alert);
        }
        conditions
    }

    /// Returns the highest severity of each service's SLOs.
    pub(super) fn by_service(&self) -> BTreeMap<ServiceName, Severity> {
        let mut highest = BTreeMap::new();
        for ((service, _), severity) in self.0.iter().filter_map(|(key, severity)| Some((key, (*severity)?))) {
            highest.entry(service.clone()).and_modify(|max| *max = severity.max(*max)).or_insert(severity);
        }
        highest
    }
}

fn describe(service: &ServiceName, status: &ObjectiveStatus) -> String {
    let ObjectiveStatus { name, declared, budget_left, burn_rate, exhausted_in, alert, .. } = status;
    let goal = format!("its SLO {name} ({})", declared.objective);
    let left = match *budget_left > 0.0 {
        true => format!("{:.0}% of its error budget is left", budget_left * 100.0),
        false => "its error budget is exhausted".to_owned(),
    };
    match (alert, exhausted_in) {
        (None, _) => format!("{service} is back on track for {goal}; {left}"),
        (Some(_), Some(exhausted_in)) => format!(
            "{service} is about to miss {goal}; {left}, which lasts {} at a burn rate of {burn_rate:.1}",
            round_duration(*exhausted_in)
        ),
        (Some(_), None) => format!("{service} misses {goal}, with a burn rate of {burn_rate:.1}; {left}"),
    }
}

/// Rounds a time down to whole hours, minutes or seconds.
fn round_duration(time: Millis) -> Millis {
    let unit = [3_600_000, 60_000].into_iter().find(|unit| time.get() >= 2 * unit).unwrap_or(1_000);
    Millis::new(time.get() / unit * unit)
}
