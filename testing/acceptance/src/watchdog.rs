//! Checks that the cluster reports an outage while it lasts.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Shell;
use crate::client::Client;
use crate::status::{Alert, Condition, Status};
use crate::wait::{Periodic, wait_for};

/// The port on the laptop that receives alerts.
pub(crate) const WEBHOOK_PORT: u16 = 9093;
const ALERT_LOG: &str = "/root/alerts.jsonl";

/// A longer outage must be reported.
const REPORT_WITHIN: Duration = Duration::from_secs(30);

/// The status and the alerts when the client had failed for [`REPORT_WITHIN`].
#[derive(Debug)]
pub(crate) struct Outage {
    start: Instant,
    status: Result<Status, String>,
    firing: Vec<Condition>,
}

impl Outage {
    pub(crate) fn was_reported(&self) -> bool {
        let is_urgent = |conditions: &[Condition]| conditions.iter().any(|condition| condition.severity == "page");
        self.status.as_ref().map_or(true, |status| is_urgent(&status.conditions)) && is_urgent(&self.firing)
    }
}

/// Receives alerts, and records each long outage of the client.
pub(crate) struct Watchdog {
    operator: Shell,
    outages: Arc<Mutex<Vec<Outage>>>,
    _task: Periodic,
}

impl Watchdog {
    pub(crate) fn start(operator: Shell, client: Arc<Client>) -> Self {
        fs::write(operator.host_path("/root/webhook.py"), include_str!("webhook.py")).unwrap();
        operator.run(&format!("touch {ALERT_LOG}; systemd-run python3 /root/webhook.py {WEBHOOK_PORT} {ALERT_LOG}"));
        let outages = Arc::<Mutex<Vec<Outage>>>::default();
        let recorded = Arc::clone(&outages);
        let task = Periodic::spawn(Duration::from_millis(250), move || {
            let Some(start) = client.failing_since() else { return };
            let mut outages = recorded.lock();
            if start.elapsed() < REPORT_WITHIN || outages.last().is_some_and(|outage| outage.start == start) {
                return;
            }
            let outage = Outage { start, firing: firing_alerts(operator), status: operator.query("status") };
            // A healthy status is the truth if the outage has just ended.
            if outage.was_reported() || client.request("GET", "/orders").is_err() {
                outages.push(outage);
            }
        });
        Self { operator, outages, _task: task }
    }

    /// Waits until all urgent alerts are resolved.
    pub(crate) fn wait_for_no_alerts(&self) {
        wait_for("the alerts to be resolved", || {
            let urgent = firing_alerts(self.operator).into_iter().find(|condition| condition.severity == "page");
            urgent.map_or(Ok(()), |condition| Err(condition.message))
        });
    }

    /// Waits until no alert of these kinds fires.
    pub(crate) fn wait_for_resolution(&self, kinds: &[&str]) {
        wait_for("the alerts to be resolved", || {
            let firing = firing_alerts(self.operator).into_iter().find(|condition| kinds.contains(&&*condition.kind));
            firing.map_or(Ok(()), |condition| Err(condition.message))
        });
    }

    /// Waits until an alert of this kind fires.
    pub(crate) fn wait_for_alert(&self, kind: &str) {
        wait_for(&format!("the alert {kind}"), || {
            let firing = firing_alerts(self.operator);
            if firing.iter().any(|condition| condition.kind == kind) { Ok(()) } else { Err(format!("{firing:?}")) }
        });
    }

    /// Waits until [`Self::take_outages`] has one to return.
    pub(crate) fn wait_for_outage(&self) {
        wait_for("a long outage", || self.outages.lock().first().map(drop).ok_or("writes succeed".into()));
    }

    pub(crate) fn take_outages(&self) -> Vec<Outage> {
        std::mem::take(&mut self.outages.lock())
    }
}

/// Returns the conditions of the alerts that have arrived, and have not been resolved since.
fn firing_alerts(operator: Shell) -> Vec<Condition> {
    let log = fs::read_to_string(operator.host_path(ALERT_LOG)).unwrap();
    let mut firing = BTreeMap::new();
    // The last line may be incomplete.
    for line in log.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        let alert: Alert = serde_json::from_str(line).unwrap();
        for condition in alert.resolved {
            firing.remove(&(condition.kind, condition.subject));
        }
        for condition in alert.firing {
            firing.insert((condition.kind.clone(), condition.subject.clone()), condition);
        }
    }
    firing.into_values().collect()
}
