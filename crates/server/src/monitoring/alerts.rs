//! Raises and ends the alerts of objectives.
//!
//! An alert is stored in the history once all receivers have it or were given up. A new leader goes on from there, so an election
//! may repeat an alert, but does not lose it.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{Alert, EventKind, ObjectiveStatus, SCHEMA, Severity};
use icefield_metrics::history::Points;
use icefield_metrics::indicators::{ServiceHistory, alert_column};
use icefield_metrics::recorder::Subject;
use icefield_spec::{Millis, Name, ServiceName, Spec};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::deliver::deliver;
use super::{add_event, now};
use crate::http::App;

/// The alerts of all objectives, during one term.
#[derive(Default)]
pub(super) struct Alerts {
    objectives: BTreeMap<(ServiceName, Name), Told>,
    /// Limits the attempts at a time for each receiver, by its place in the list.
    turns: Vec<Arc<Semaphore>>,
}

/// The state of an objective that receivers were told last.
struct Told {
    status: ObjectiveStatus,
    /// The deliveries of that state. Dropping them ends them, so an older state never arrives after a newer one was sent.
    deliveries: JoinSet<()>,
}

impl Alerts {
    /// Adds the alerts that are delivered to the rows of their services.
    pub(super) fn store_in(&mut self, rows: &mut BTreeMap<String, Points>) {
        for ((service, name), told) in &mut self.objectives {
            while told.deliveries.try_join_next().is_some() {}
            if let Some(row) = rows.get_mut(&Subject::Service(service).key()).filter(|_| told.deliveries.is_empty()) {
                let (column, value) = alert_column(name, told.status.alert);
                row.columns.insert(column, vec![value]);
            }
        }
    }

    /// Judges all objectives, and tells what has changed. Returns the most urgent alert of each service.
    pub(super) async fn judge(&mut self, app: &Arc<App>, spec: Arc<Spec>) -> BTreeMap<ServiceName, Severity> {
        let (declared, time) = (Arc::clone(&spec), now(app));
        let judged = app.monitoring.history.with(move |history| {
            let mut judged = Vec::new();
            for (name, service) in declared.services.iter().filter(|(_, service)| !service.objectives.is_empty()) {
                let past = ServiceHistory::read(history, (name, service), 0, time)?;
                let each = service
                    .objectives
                    .iter()
                    .map(|(own, objective)| (name.clone(), past.judge(own, objective), past.last_alert(own)));
                judged.extend(each);
            }
            Ok(judged)
        });
        for (service, status, stored) in judged.await.unwrap_or_default() {
            let key = (service, status.name.clone());
            let told = self.objectives.get(&key).map_or(stored, |told| told.status.alert);
            if told != status.alert {
                let text = describe(&key.0, &status);
                self.tell(app, &spec, key, status, text).await;
            } else {
                self.objectives.entry(key).or_insert(Told { status, deliveries: JoinSet::new() });
            }
        }
        let is_declared = |(service, name): &(ServiceName, Name)| {
            spec.services.get(service).is_some_and(|own| own.objectives.contains_key(name))
        };
        let gone = self.objectives.extract_if(.., |key, told| {
            !is_declared(key) && (told.status.alert.is_some() || told.deliveries.is_empty())
        });
        for (key, told) in gone.filter(|(_, told)| told.status.alert.is_some()).collect::<Vec<_>>() {
            let text = format!("the objective {} of {} is no longer declared", key.1, key.0);
            self.tell(app, &spec, key, ObjectiveStatus { alert: None, ..told.status }, text).await;
        }
        let mut urgent = BTreeMap::new();
        for ((service, _), alert) in self.objectives.iter().filter_map(|(key, told)| Some((key, told.status.alert?))) {
            urgent.entry(service.clone()).and_modify(|most| *most = alert.max(*most)).or_insert(alert);
        }
        urgent
    }

    async fn tell(
        &mut self,
        app: &Arc<App>,
        spec: &Spec,
        key: (ServiceName, Name),
        status: ObjectiveStatus,
        text: String,
    ) {
        add_event(app, EventKind::Objective, format!("service {}", key.0), text.clone()).await;
        let (cluster, service) = (spec.cluster.clone(), key.0.clone());
        let alert =
            Arc::new(Alert { schema: SCHEMA, at: app.clock.now(), cluster, service, objective: status.clone(), text });
        let (receivers, mut deliveries) = (spec.telemetry().alerts, JoinSet::new());
        self.turns.resize_with(receivers.len().max(self.turns.len()), || Arc::new(Semaphore::new(2)));
        for (receiver, turn) in receivers.into_iter().zip(&self.turns) {
            deliveries.spawn(deliver(Arc::clone(app), receiver, Arc::clone(&alert), Arc::clone(turn)));
        }
        self.objectives.insert(key, Told { status, deliveries });
    }
}

fn describe(service: &ServiceName, status: &ObjectiveStatus) -> String {
    let ObjectiveStatus { name, declared, budget_left, burn_rate, lasts, alert, .. } = status;
    let goal = format!("its objective {name} ({})", declared.objective);
    let left = match *budget_left > 0.0 {
        true => format!("{:.0}% of its error budget is left", budget_left * 100.0),
        false => "its error budget is used up".to_owned(),
    };
    match (alert, lasts) {
        (None, _) => format!("{service} is back on course for {goal}; {left}"),
        (Some(alert), Some(lasts)) => {
            format!(
                "{alert}: {service} is about to miss {goal}; {left}, and lasts {} at {burn_rate:.1} times the allowed pace",
                roughly(*lasts)
            )
        }
        (Some(alert), None) => {
            format!("{alert}: {service} misses {goal}, at {burn_rate:.1} times the allowed pace; {left}")
        }
    }
}

/// Rounds a time down to whole hours, minutes or seconds.
fn roughly(time: Millis) -> Millis {
    let unit = [3_600_000, 60_000].into_iter().find(|unit| time.get() >= 2 * unit).unwrap_or(1_000);
    Millis::new(time.get() / unit * unit)
}
