//! Leader election by a Lease, which kube-lease-manager acquires, renews and releases.
//!
//! The library does not demote a leader that cannot reach the API server, and does not tell followers whether there is a leader.
//! So each instance also polls the Lease, and trusts it until [`RENEW_DEADLINE`] after its last renewal. If clock skew makes two
//! instances act nevertheless, a scheduling gate can still be removed only once.

use std::convert::Infallible;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube_lease_manager::{LeaseCreateMode, LeaseManager, LeaseManagerError, LeaseParams};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Controller;
use crate::install::{NAME, NAMESPACE};
use crate::manifests::ObjectId;
use crate::{ApiError, Kubernetes};

const LEASE_DURATION: Duration = Duration::from_secs(5);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter than [`LEASE_DURATION`], so that a leader stops before another instance may take over.
const RENEW_DEADLINE: SignedDuration = SignedDuration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One instance's view of the Lease.
pub(super) struct Election {
    identity: String,
    holder: Mutex<Option<LeaseHolder>>,
}

struct LeaseHolder {
    identity: String,
    renewed: Timestamp,
}

impl LeaseHolder {
    async fn fetch(api: &Kubernetes) -> Result<Option<Self>, ApiError> {
        let Some(lease) = api.get(&ObjectId::new("Lease", NAMESPACE, NAME)).await? else { return Ok(None) };
        let identity = lease.text("/spec/holderIdentity").to_owned();
        if identity.is_empty() {
            return Ok(None);
        }
        Ok(lease.text("/spec/renewTime").parse().ok().map(|renewed| Self { identity, renewed }))
    }

    fn is_live(&self) -> bool {
        Timestamp::now().duration_since(self.renewed) < RENEW_DEADLINE
    }
}

/// True if a scheduler instance has renewed the Lease recently, and this user can read it.
pub async fn has_leader(api: &Kubernetes) -> bool {
    let Ok(Some(holder)) = LeaseHolder::fetch(api).await else { return false };
    api.now().await.is_ok_and(|now| now - holder.renewed.as_second() < 30)
}

impl Election {
    pub(super) fn new(identity: String) -> Self {
        Self { identity, holder: Mutex::default() }
    }

    /// True while this instance may act as the leader.
    pub(super) fn is_leader(&self) -> bool {
        self.holder.lock().as_ref().is_some_and(|holder| holder.identity == self.identity && holder.is_live())
    }

    /// True while some instance is the leader.
    pub(super) fn has_live_leader(&self) -> bool {
        self.holder.lock().as_ref().is_some_and(LeaseHolder::is_live)
    }
}

impl Controller {
    /// Takes part in the election, once the cache has synced.
    pub(super) async fn campaign(&self) {
        while !self.cache.is_complete() {
            sleep(Duration::from_millis(20)).await;
        }
        let compete = async {
            loop {
                let Err(error) = self.hold_lease().await;
                tracing::warn!(%error, "cannot acquire or renew the Lease");
                self.metrics.errors.inc();
                sleep(RENEW_INTERVAL).await;
            }
        };
        tokio::join!(compete, self.poll_lease());
    }

    /// Releases the Lease, so that the webhooks stop gating pods for this instance. Returns true if it was the leader.
    pub(super) async fn resign(&self) -> bool {
        let release = async { self.lease_manager().await?.release().await };
        self.election.is_leader() && matches!(timeout(LEASE_DURATION, release).await, Ok(Ok(())))
    }

    async fn lease_manager(&self) -> Result<LeaseManager, LeaseManagerError> {
        let grace = LEASE_DURATION - RENEW_INTERVAL;
        let parameters = LeaseParams::new(&self.election.identity, LEASE_DURATION.as_secs(), grace.as_secs());
        // The scheduler's Role does not allow creating Leases.
        LeaseManager::new(self.api.client.clone(), NAME, NAMESPACE, parameters, LeaseCreateMode::UseExistent).await
    }

    /// Acquires the Lease when it is free and renews it, until a request fails.
    async fn hold_lease(&self) -> Result<Infallible, LeaseManagerError> {
        // The library sets no timeout on its requests. Starting over abandons one that hangs.
        let manager = loop {
            if let Ok(manager) = timeout(LEASE_DURATION, self.lease_manager()).await {
                break manager?;
            }
        };
        loop {
            if let Ok(changed) = timeout(LEASE_DURATION, manager.changed()).await {
                changed?;
            }
        }
    }

    async fn poll_lease(&self) {
        let mut was_leader = false;
        loop {
            // `campaign` logs an unreachable API server. Here, the last known holder simply expires.
            if let Ok(Ok(holder)) = timeout(LEASE_DURATION, LeaseHolder::fetch(&self.api)).await {
                *self.election.holder.lock() = holder;
            }
            let is_leader = self.election.is_leader();
            if is_leader != was_leader {
                tracing::info!("{} leadership", if is_leader { "acquired" } else { "lost" });
                self.cache.gated.notify_one();
            }
            was_leader = is_leader;
            self.metrics.is_leader.set(is_leader.into());
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_that_misses_the_renew_deadline_is_not_the_leader() {
        let view = |holder: &str, age: SignedDuration| {
            let election = Election::new("me".to_owned());
            let renewed = Timestamp::now() - age;
            *election.holder.lock() = Some(LeaseHolder { identity: holder.to_owned(), renewed });
            (election.is_leader(), election.has_live_leader())
        };
        assert_eq!(view("me", SignedDuration::ZERO), (true, true));
        assert_eq!(view("other", SignedDuration::ZERO), (false, true));
        assert_eq!(view("me", RENEW_DEADLINE), (false, false));
    }
}
