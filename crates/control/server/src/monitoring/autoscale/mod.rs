//! Horizontal autoscaling on the leader. It decides after each step of the history, and trains on the history in between.
//!
//! Only its changes are replicated. A new leader retrains, and does not scale down before it has measured for a whole scale-down delay.

mod autoscaler;
mod load;
mod view;
mod warm_up;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{EventKind, Risk, ServiceStatus};
use icefield_autoscale::LearnedPolicy;
use icefield_cluster::state::{ReplicaChange, SizeChange};
use icefield_cluster::view::services;
use icefield_cluster::{Command, State};
use icefield_metrics::history::Interval;
use icefield_metrics::recorder::{Frame, Subject};
use icefield_spec::{Name, ServiceName, Spec};

pub(super) use self::autoscaler::Autoscaler;
use self::load::LoadHistory;
pub(super) use self::view::max_replicas;
pub(crate) use self::view::{forecast, replay};
use super::{Monitoring, now};

/// The maximum number of informational events per step.
const MAX_INFO_EVENTS: usize = 20;

/// The autoscaling decisions of one sampling interval.
#[derive(Default)]
pub(super) struct ScalingDecisions {
    changes: Vec<ReplicaChange>,
    notes: Vec<(EventKind, String, String)>,
    pub(super) sizes: Vec<SizeChange>,
    pub(super) risks: BTreeMap<Name, Option<Risk>>,
    pub(super) traffic: Vec<icefield_spec::Flow>,
}

/// Returns the status of the autoscaled services with their replicas; `None` if this server is not the leader.
pub(super) async fn statuses(monitoring: &Monitoring, state: &Arc<State>, spec: &Spec) -> Option<Vec<ServiceStatus>> {
    let autoscaled = spec.services.iter().filter(|(_, service)| service.autoscale.is_some());
    let names: Vec<ServiceName> = autoscaled.map(|(name, _)| name.clone()).collect();
    if names.is_empty() {
        return Some(Vec::new());
    }
    monitoring
        .context
        .inspect_snapshot(Arc::clone(state), move |state, seen| Some(services(state, seen?, &names)))
        .await
        .ok()?
}

/// Computes the replica counts of all autoscaled services from the latest sampling interval.
pub(super) fn decide(
    monitoring: &Monitoring,
    time: Interval,
    (spec, statuses): (&Spec, &[ServiceStatus]),
    frame: &Frame,
) -> ScalingDecisions {
    let mut autoscalers = monitoring.autoscalers.lock();
    let mut decided = ScalingDecisions::default();
    let step = monitoring.step.load(Ordering::Relaxed);
    autoscalers
        .retain(|name, autoscaler| spec.services.get(name).is_some_and(|service| autoscaler.matches_service(service)));
    for status in statuses {
        let Some(service) = spec.services.get(&status.name) else { continue };
        let (Some(auto), Some(row)) = (&service.autoscale, frame.rows.get(&Subject::Service(&status.name).key()))
        else {
            continue;
        };
        let autoscaler = autoscalers.entry(status.name.clone()).or_insert_with(|| Autoscaler::new(service, auto));
        // There is no load to measure, and only the reconciler wakes a service.
        if service.is_asleep() {
            continue;
        }
        let (change, note) = autoscaler.step(service, status, (time.0.saturating_add(time.1), step), row, frame);
        decided.changes.extend(change);
        let note = if decided.notes.len() < MAX_INFO_EVENTS { note } else { None };
        decided.notes.extend(note.map(|note| (EventKind::Scale, format!("service {}", status.name), note)));
    }
    decided
}

impl ScalingDecisions {
    /// Proposes the changes and the events. A change that is lost is decided again after the next step.
    pub(super) async fn propose(self, monitoring: &Monitoring) {
        let Self { changes, notes, sizes, risks, traffic } = self;
        let at = monitoring.context.clock.now();
        let commands = [
            (!changes.is_empty()).then_some(Command::Autoscale { at, changes }),
            (!sizes.is_empty()).then_some(Command::Resize { at, changes: sizes }),
            (!risks.is_empty()).then_some(Command::Risks { at, changes: risks }),
            (!traffic.is_empty()).then_some(Command::Traffic { changes: traffic }),
            (!notes.is_empty()).then_some(Command::Note { at, notes }),
        ];
        for command in commands.into_iter().flatten() {
            if let Err(error) = monitoring.context.group.propose(command).await {
                tracing::warn!(throttled = true, %error, "cannot commit an autoscaling decision");
            }
        }
    }
}

/// Retrains the policies of all services with `auto()` when they are due. It uses at most a fifth of a CPU.
#[tracing::instrument(name = "autoscaler_training", skip_all)]
pub(super) async fn learn(monitoring: &Arc<Monitoring>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let due: Vec<ServiceName> = {
            let autoscalers = monitoring.autoscalers.lock();
            let time = now(&monitoring.context);
            autoscalers.iter().filter(|(_, autoscaler)| autoscaler.is_due(time)).map(|(name, _)| name.clone()).collect()
        };
        for name in due {
            let started = Instant::now();
            train_service(monitoring, name).await;
            tokio::time::sleep(started.elapsed() * 4).await;
        }
    }
}

async fn train_service(monitoring: &Monitoring, name: ServiceName) -> Option<()> {
    let service = monitoring.context.group.state().await.spec.as_ref()?.services.get(&name)?.clone();
    let auto = service.autoscale.clone()?;
    let time = now(&monitoring.context);
    let step = monitoring.step.load(Ordering::Relaxed);
    let learned = monitoring.history.with(move |history| {
        let past = LoadHistory::read(history, (&name, &service, &auto), LearnedPolicy::DAYS, (time, step))?;
        Ok((LearnedPolicy::learn(&past.needs, &auto, past.start, service.error_budget()), name, service))
    });
    let (lessons, name, service) = learned.await?;
    monitoring
        .autoscalers
        .lock()
        .get_mut(&name)
        .filter(|autoscaler| autoscaler.matches_service(&service))?
        .set_policy(lessons, time);
    Some(())
}
