//! A starting replica's right to its exclusive network volumes.

use std::sync::Arc;

use icefield_runtime::time::Uptime;
use icefield_spec::Name;
use parking_lot::Mutex;

/// The identity and the lease under which a replica takes over a volume.
#[derive(Debug)]
pub(crate) struct VolumeClaim {
    /// The names of the cluster and of the service or job, such as `prod/shop/db`.
    pub(crate) workload: String,
    pub(crate) node: Name,
    /// The term in which the replica began to start.
    pub(crate) lease: LeaseTerm,
}

/// An uninterrupted period of the node's singleton lease. While it lasts, no other node can have been given a singleton that runs here.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseTerm(Arc<Mutex<Uptime>>);

impl LeaseTerm {
    /// Extends the term and its clones to `until`. After an expiry, this begins a new term and the clones stay expired: their singletons
    /// may have moved in between.
    pub(crate) fn extend(&mut self, until: Uptime) {
        if self.is_expired() {
            *self = Self::default();
        }
        *self.0.lock() = until;
    }

    pub(super) fn is_expired(&self) -> bool {
        Uptime::now() >= *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_lease_does_not_revive_an_expired_term() {
        let forever = Uptime::from_millis(u64::MAX);
        let mut lease = LeaseTerm::default();
        lease.extend(forever);
        let first = lease.clone();
        assert!(!first.is_expired());
        lease.extend(Uptime::now());
        lease.extend(forever);
        assert!(first.is_expired() && !lease.is_expired());
    }
}
