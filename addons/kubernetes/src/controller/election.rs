//! The election of one instance by a Lease.
//!
//! No clocks are compared: a Lease has expired when this instance has not seen it change for [`EXPIRY`]. The leader stops a
//! second earlier, counted from before its last renewal. If two act nevertheless, a gate can still be lifted only once.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

use super::Bridge;
use crate::install::{NAME, NAMESPACE};
use crate::manifests::{Object, ObjectId};
use crate::{ApiError, Kubernetes};

const RENEWAL: Duration = Duration::from_secs(1);
const TERM: Duration = Duration::from_secs(4);
const EXPIRY: Duration = Duration::from_secs(5);

/// The view that one instance has of the Lease.
pub(super) struct Election {
    identity: String,
    view: Mutex<LeaseView>,
}

struct LeaseView {
    /// The version that was seen last, and the time at which it was first seen.
    version: (String, Instant),
    /// The time at which a holder was last seen to renew it.
    alive: Option<Instant>,
    /// The time before this instance's last renewal.
    renewed: Option<Instant>,
}

fn lease() -> ObjectId {
    ObjectId::new("Lease", NAMESPACE, NAME)
}

/// True if an instance of the bridge has renewed its Lease lately, as far as this user can tell.
pub async fn has_leader(api: &Kubernetes) -> bool {
    let (Ok(Some(lease)), Ok(now)) = (api.get(&lease()).await, api.now().await) else { return false };
    let renewed = lease.text("/spec/renewTime").parse::<jiff::Timestamp>();
    !lease.text("/spec/holderIdentity").is_empty() && renewed.is_ok_and(|renewed| now - renewed.as_second() < 30)
}

impl Election {
    pub(super) fn new(identity: String) -> Self {
        Self {
            identity,
            view: Mutex::new(LeaseView { version: (String::new(), Instant::now()), alive: None, renewed: None }),
        }
    }

    fn view(&self) -> MutexGuard<'_, LeaseView> {
        self.view.lock()
    }

    /// True while this instance may act as the leader.
    pub(super) fn leads(&self) -> bool {
        self.view().renewed.is_some_and(|renewed| renewed.elapsed() < TERM)
    }

    /// True while some instance leads.
    pub(super) fn is_led(&self) -> bool {
        self.leads() || self.view().alive.is_some_and(|alive| alive.elapsed() < TERM)
    }

    /// Takes note of the Lease. Returns true if this instance may write its name into it.
    fn observe(&self, lease: &Object) -> bool {
        let holder = lease.text("/spec/holderIdentity");
        let version = lease.text("/metadata/resourceVersion");
        let mut view = self.view();
        if view.version.0 != version {
            view.alive = (!view.version.0.is_empty() && !holder.is_empty()).then(Instant::now);
            view.version = (version.to_owned(), Instant::now());
        }
        holder.is_empty() || holder == self.identity || view.version.1.elapsed() >= EXPIRY
    }
}

impl Bridge {
    /// Takes or renews the Lease whenever that is possible, once the cluster is known.
    pub(super) async fn campaign(&self) {
        while !self.cache.is_complete() {
            tokio::time::sleep(RENEWAL / 50).await;
        }
        loop {
            let start = Instant::now();
            let led = self.election.leads();
            match tokio::time::timeout(TERM, self.hold_lease(Some(&self.election.identity))).await {
                Ok(Ok(true)) => self.election.view().renewed = Some(start),
                Ok(Err(error)) if !error.is(409) => drop(self.report(&error, 0)),
                _ => {}
            }
            let leads = self.election.leads();
            if leads != led {
                tracing::info!("this instance {}", if leads { "leads" } else { "no longer leads" });
                self.cache.gated.notify_one();
            }
            self.metrics.leads.set(leads.into());
            tokio::time::sleep_until((start + RENEWAL).into()).await;
        }
    }

    /// Gives up the Lease, so that another instance need not wait for it to expire. Returns true if this one had it.
    pub(super) async fn resign(&self) -> bool {
        self.election.leads() && self.hold_lease(None).await.is_ok()
    }

    /// Writes the holder of the Lease, if this instance may. Returns true if it did.
    async fn hold_lease(&self, holder: Option<&str>) -> Result<bool, ApiError> {
        let missing = || ApiError::Refused { status: 404, message: format!("{} is missing", lease()) };
        let lease = self.api.get(&lease()).await?.ok_or_else(missing)?;
        if !self.election.observe(&lease) {
            return Ok(false);
        }
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string();
        let spec = json!({ "holderIdentity": holder, "renewTime": now, "leaseDurationSeconds": EXPIRY.as_secs() });
        let patch = json!({ "metadata": { "resourceVersion": lease.text("/metadata/resourceVersion") }, "spec": spec });
        self.api.patch(&lease.id(), &patch).await.map(|_| true)
    }
}
