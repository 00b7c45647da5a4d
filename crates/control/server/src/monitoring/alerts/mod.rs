//! Sends conditions to the receivers of alerts.
//!
//! The leader compares the conditions that fire with those that each receiver knows, and sends the difference in one notification.
//! It records that only after the delivery, so an election may repeat an alert, but loses none. A lost quorum has no leader to
//! report it, so each server does. A cluster that is gone altogether is noticed by its dead man's switch.

mod debounce;
mod deliver;
mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Alert, Condition, ConditionKind, EventKind, SCHEMA, Silence};
use icefield_backoff::Backoff;
use icefield_cluster::observe::FindingSource;
use icefield_cluster::view;
use icefield_raft::Leader;
use icefield_spec::{AlertReceiver, Revision};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::debounce::{AlertDiff, Debounce};
use self::deliver::{describe, send};
use self::ledger::AlertLedger;
use crate::context::{add_event, set_findings};
use crate::monitoring::Monitoring;

/// The minimum time between two evaluations of the conditions.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time without a leader after which a server reports a lost quorum. An election takes far less.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum and maximum backoff for retrying a failed delivery.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));
/// The time between two requests to the dead man's switch.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Sends alert notifications for as long as this server is the leader.
#[tracing::instrument(name = "alerting", skip_all)]
pub(super) async fn notify(monitoring: &Arc<Monitoring>) {
    // The state has what earlier leaders have sent only once this one is confirmed.
    let state = loop {
        match monitoring.context.state().await {
            Ok(state) => break state,
            Err(_) => sleep(INTERVAL).await,
        }
    };
    let inherited = state.notified.values().flat_map(|firing| firing.iter().cloned());
    let mut debounce = Debounce::new(inherited, Instant::now());
    drop(state);
    let firing = watch::Sender::new(debounce.firing());
    let mut deliveries = Deliveries::default();
    loop {
        let start = Instant::now();
        let receivers = receivers(monitoring).await;
        if !receivers.is_empty()
            && let Ok(state) = monitoring.context.state().await
            && let Ok(mut conditions) =
                monitoring.context.overview_with_conditions().await.map(|(_, conditions)| conditions)
        {
            // Receivers would take the other conditions of a standby for those of the original.
            if conditions.iter().any(|condition| condition.kind == ConditionKind::Standby) {
                conditions.retain(|condition| condition.kind == ConditionKind::Standby);
            }
            let is_measured =
                monitoring.context.leader_state.inspect(|seen| seen.has_findings(FindingSource::Metrics)).await
                    == Ok(true);
            let silences: Vec<&Silence> = state.silences_at(monitoring.context.clock.now()).collect();
            let is_silenced = |condition: &Condition| silences.iter().any(|silence| silence.covers(condition));
            debounce.update(conditions, is_silenced, is_measured, Instant::now());
            firing.send_replace(debounce.firing());
        }
        deliveries.follow(monitoring, receivers, &firing, AlertLedger::Replicated);
        set_findings(&monitoring.context, FindingSource::Alerts, Vec::from_iter(deliveries.failure())).await;
        // Many changes in a large fleet take a while.
        sleep(INTERVAL.max(start.elapsed() * 10).min(NO_LEADER_TIMEOUT * 4)).await;
    }
}

/// Reports a lost quorum and its return until cancelled. Every server does this.
#[tracing::instrument(name = "quorum_watch", skip_all)]
pub(super) async fn watch_quorum(monitoring: &Arc<Monitoring>) {
    let firing = watch::Sender::new(Vec::new());
    let mut deliveries = Deliveries::default();
    let mut led = Instant::now();
    loop {
        sleep(Duration::from_secs(1)).await;
        let leader = monitoring.context.group.leader().borrow().clone();
        let has_leader = match leader {
            Leader::Unknown => false,
            Leader::Other(_) => true,
            Leader::Me(_) => monitoring.context.group.since_quorum_ack().is_some_and(|ago| ago < NO_LEADER_TIMEOUT / 3),
        };
        if has_leader {
            led = Instant::now();
        }
        let is_lost = led.elapsed() >= NO_LEADER_TIMEOUT && monitoring.context.group.state().await.standby.is_none();
        if is_lost == firing.borrow().is_empty() {
            let condition = is_lost.then(|| view::quorum_lost(&format!("server {}", monitoring.context.group.name())));
            firing.send_replace(condition.into_iter().collect());
        }
        // After a restart, an earlier alert stands until one of the two is certain.
        if has_leader || is_lost {
            deliveries.follow(monitoring, receivers(monitoring).await, &firing, AlertLedger::Local);
        }
    }
}

/// Tells the dead man's switch during one term that the cluster has a leader with a quorum.
#[tracing::instrument(name = "dead_mans_switch", skip_all)]
pub(super) async fn ping(monitoring: &Arc<Monitoring>) {
    let mut is_failing = false;
    loop {
        let switch = monitoring
            .context
            .group
            .state()
            .await
            .spec_unless_standby()
            .and_then(|spec| spec.telemetry().dead_mans_switch);
        let Some(switch) = switch else {
            sleep(INTERVAL).await;
            continue;
        };
        if monitoring.context.state().await.is_ok() {
            let sent = monitoring.context.outside.post(&monitoring.context, &switch, &switch.url, b"{}".to_vec()).await;
            if !is_failing && let Err(error) = &sent {
                add_event(
                    &monitoring.context,
                    EventKind::Alert,
                    "alerts".into(),
                    format!("cannot ping the dead man's switch: {error}"),
                )
                .await;
            }
            is_failing = sent.is_err();
        }
        sleep(PING_INTERVAL).await;
    }
}

async fn receivers(monitoring: &Monitoring) -> BTreeMap<Revision, AlertReceiver> {
    let state = monitoring.context.group.state().await;
    let declared = state.spec.iter().flat_map(|spec| spec.telemetry().alerts);
    declared.map(|receiver| (Revision::of(&receiver), receiver)).collect()
}

/// A task for each receiver, so that one that fails delays no other. Dropping this ends them.
#[derive(Default)]
struct Deliveries(BTreeMap<Revision, Delivery>);

struct Delivery {
    _task: JoinSet<()>,
    /// The reason why the last attempt has failed, while a notification is pending.
    failure: watch::Receiver<Option<String>>,
}

impl Deliveries {
    /// Starts and ends tasks so that exactly `receivers` have one.
    fn follow(
        &mut self,
        monitoring: &Arc<Monitoring>,
        receivers: BTreeMap<Revision, AlertReceiver>,
        firing: &watch::Sender<Vec<Condition>>,
        ledger: AlertLedger,
    ) {
        self.0.retain(|hash, _| receivers.contains_key(hash));
        for (hash, receiver) in receivers {
            self.0.entry(hash).or_insert_with(|| {
                let mut task = JoinSet::new();
                let (report, failure) = watch::channel(None);
                task.spawn(deliver(Arc::clone(monitoring), receiver, firing.subscribe(), ledger, report));
                Delivery { _task: task, failure }
            });
        }
    }

    /// Returns the condition for a receiver that fails, which the others then get.
    fn failure(&self) -> Option<Condition> {
        let message = self.0.values().find_map(|delivery| delivery.failure.borrow().clone())?;
        Some(Condition::new(
            ConditionKind::AlertDeliveryFailing,
            icefield_api::Severity::Ticket,
            "cluster/alerts".into(),
            message,
        ))
    }
}

/// Keeps one receiver up to date. A failed delivery is repeated with the conditions of that later time.
#[tracing::instrument(name = "alert_delivery", skip_all)]
async fn deliver(
    monitoring: Arc<Monitoring>,
    receiver: AlertReceiver,
    mut firing: watch::Receiver<Vec<Condition>>,
    ledger: AlertLedger,
    failure: watch::Sender<Option<String>>,
) {
    let state = monitoring.context.group.state().await;
    let Some(cluster) = state.spec.as_ref().map(|spec| spec.cluster.clone()) else { return };
    drop(state);
    let hash = Revision::of(&receiver);
    let mut known = ledger.read(&monitoring, hash).await;
    let mut retries = 0;
    loop {
        let difference = AlertDiff::between(&known, &firing.borrow_and_update());
        let Some(AlertDiff { firing: begun, resolved, known: next }) = difference else {
            failure.send_replace(None);
            if firing.changed().await.is_err() {
                return;
            }
            continue;
        };
        let text = text(&begun, &resolved);
        let alert = Alert {
            schema: SCHEMA,
            at: monitoring.context.clock.now(),
            cluster: cluster.clone(),
            firing: begun,
            resolved,
            text,
        };
        if let Err(error) = send(&monitoring, &receiver, &alert).await {
            let message = format!("cannot deliver an alert via {}, retrying: {error}", describe(&receiver));
            tracing::warn!("{message}");
            failure.send_replace(Some(message.clone()));
            if retries == 0 && ledger == AlertLedger::Replicated {
                add_event(&monitoring.context, EventKind::Alert, "alerts".into(), message).await;
            }
            sleep(BACKOFF.delay(retries)).await;
            retries += 1;
            continue;
        }
        known = next;
        retries = 0;
        ledger.write(&monitoring, hash, known.clone()).await;
    }
}

fn text(firing: &[Condition], resolved: &[Condition]) -> String {
    let firing = firing.iter().map(|condition| format!("{}: {condition}", condition.severity));
    let resolved = resolved.iter().map(|condition| format!("resolved: {}", condition.message));
    firing.chain(resolved).collect::<Vec<_>>().join("\n")
}

/// Returns the kinds of a notification's conditions, for the subject of an e-mail.
fn kinds(conditions: &[Condition]) -> String {
    let kinds: BTreeSet<ConditionKind> = conditions.iter().map(|condition| condition.kind).collect();
    kinds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
