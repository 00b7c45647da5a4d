//! Selects the services whose endpoints are watched.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use icefield_spec::ServiceName;
use tokio::time::Instant;

/// The services that local processes have recently queried. In a large cluster, only these are watched.
#[derive(Debug, Default)]
pub(super) struct QueriedServices(BTreeMap<ServiceName, Instant>);

impl QueriedServices {
    /// The time for which a service is watched after its last query, and the maximum number of services.
    const TTL: Duration = Duration::from_secs(600);
    const MAX_SERVICES: usize = 256;

    /// Adds the services that were just `queried`, and returns all services to watch.
    pub(super) fn update(&mut self, queried: Vec<ServiceName>, now: Instant) -> BTreeSet<ServiceName> {
        self.0.extend(queried.into_iter().map(|service| (service, now)));
        let mut recent: Vec<_> =
            std::mem::take(&mut self.0).into_iter().filter(|(_, at)| now - *at < Self::TTL).collect();
        recent.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
        self.0 = recent.into_iter().take(Self::MAX_SERVICES).collect();
        self.0.keys().cloned().collect()
    }
}
