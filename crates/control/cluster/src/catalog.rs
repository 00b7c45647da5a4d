use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{EndpointChanges, EndpointCursor, Endpoints, SCHEMA, ServiceEndpoints};
use icefield_plan::Endpoint;
use icefield_spec::{Name, ServiceName, Timestamp};

/// The endpoints of every service, and the index of each one's last change, so that watching clients are sent only what has changed.
#[derive(Debug, Clone)]
pub struct EndpointCatalog {
    mark: EndpointCursor,
    cluster: Option<Name>,
    services: BTreeMap<ServiceName, Entry>,
    /// The services by the index of their last change, deleted ones included.
    by_index: BTreeMap<u64, BTreeSet<ServiceName>>,
    /// The index up to which tombstones have been pruned.
    pruned_index: u64,
}

#[derive(Debug, Clone)]
struct Entry {
    index: u64,
    /// The endpoints; `None` once the service is deleted.
    endpoints: Option<Arc<Vec<Endpoint>>>,
}

impl EndpointCatalog {
    /// The number of tombstones to keep beyond the number of live services.
    const MAX_TOMBSTONES: usize = 1_000;

    /// Creates an empty catalog for a leader whose term is `epoch`.
    pub fn new(epoch: u64) -> Self {
        Self {
            mark: EndpointCursor { epoch, index: 0 },
            cluster: None,
            services: BTreeMap::new(),
            by_index: BTreeMap::new(),
            pruned_index: 0,
        }
    }

    /// Stores the `current` endpoints of each service at the time `now`. Returns true if anything has changed.
    pub fn update(
        &mut self,
        cluster: Option<&Name>,
        current: BTreeMap<ServiceName, Vec<Endpoint>>,
        now: Timestamp,
    ) -> bool {
        let index = now.millis().max(self.mark.index + 1);
        // The first list counts as a change even if it is empty.
        let mut changed = self.mark.index == 0 || self.cluster.as_ref() != cluster;
        self.cluster = cluster.cloned();
        let is_gone =
            |(name, entry): &(&ServiceName, &Entry)| entry.endpoints.is_some() && !current.contains_key(*name);
        let gone: Vec<ServiceName> = self.services.iter().filter(is_gone).map(|(name, _)| name.clone()).collect();
        for name in gone {
            self.put(name, None, index);
            changed = true;
        }
        for (name, endpoints) in current {
            let known = self.services.get(&name).and_then(|entry| entry.endpoints.as_deref());
            if known != Some(&endpoints) {
                self.put(name, Some(Arc::new(endpoints)), index);
                changed = true;
            }
        }
        if changed {
            self.mark.index = index;
            self.prune_tombstones();
        }
        changed
    }

    fn put(&mut self, name: ServiceName, endpoints: Option<Arc<Vec<Endpoint>>>, index: u64) {
        if let Some(before) = self.services.insert(name.clone(), Entry { index, endpoints })
            && let Some(names) = self.by_index.get_mut(&before.index)
        {
            names.remove(&name);
            if names.is_empty() {
                self.by_index.remove(&before.index);
            }
        }
        self.by_index.entry(index).or_default().insert(name);
    }

    /// Prunes tombstones once there are too many.
    fn prune_tombstones(&mut self) {
        let there = self.services.values().filter(|entry| entry.endpoints.is_some()).count();
        if self.services.len() > 2 * there + Self::MAX_TOMBSTONES {
            self.services.retain(|_, entry| entry.endpoints.is_some());
            let services = &self.services;
            self.by_index.retain(|_, names| {
                names.retain(|name| services.contains_key(name));
                !names.is_empty()
            });
            self.pruned_index = self.mark.index;
        }
    }

    /// Returns true if there are changes after the client's cursor.
    pub fn has_changed(&self, known: Option<EndpointCursor>) -> bool {
        known != Some(self.mark)
    }

    /// Returns the changes after the client's cursor, or the full list if the cursor is unknown or too old.
    pub fn since(&self, known: Option<EndpointCursor>) -> EndpointChanges {
        let known = known.filter(|known| {
            known.epoch == self.mark.epoch && (self.pruned_index..=self.mark.index).contains(&known.index)
        });
        let after = known.map_or(0, |known| known.index);
        let mut services = BTreeMap::new();
        let mut gone = BTreeSet::new();
        for name in self.by_index.range(after + 1..).flat_map(|(_, names)| names) {
            match self.services.get(name).and_then(|entry| entry.endpoints.as_ref()) {
                Some(endpoints) => {
                    services.insert(name.clone(), Vec::clone(endpoints));
                }
                None if known.is_some() => {
                    gone.insert(name.clone());
                }
                None => {}
            }
        }
        let cluster = self.cluster.clone();
        EndpointChanges { schema: SCHEMA, cluster, cursor: self.mark, full: known.is_none(), services, gone }
    }

    /// Returns a service's endpoints; `None` if there is no such service.
    pub fn service(&self, name: &str) -> Option<ServiceEndpoints> {
        let entry = self.services.get(name)?;
        let endpoints = Endpoints::new(Vec::clone(entry.endpoints.as_ref()?));
        Some(ServiceEndpoints { index: entry.index, endpoints })
    }

    /// Returns the index of a service's last change, also if the service was deleted.
    pub fn index_of(&self, name: &str) -> Option<u64> {
        self.services.get(name).map(|entry| entry.index)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;

    use super::*;
    use crate::state::sample::{name, time};

    fn list(services: &[(&str, u32)]) -> BTreeMap<ServiceName, Vec<Endpoint>> {
        let endpoints = |count: u32| {
            let endpoint = |index| Endpoint {
                index,
                node: name("n1"),
                address: "10.0.0.1".into(),
                ports: BTreeMap::new(),
                protocols: BTreeMap::new(),
                zone: None,
                weight: None,
            };
            ReplicaIndex::first(count).map(endpoint).collect()
        };
        services.iter().map(|(text, count)| (name(text), endpoints(*count))).collect()
    }

    fn endpoint_counts(changes: &EndpointChanges) -> Vec<(&str, usize)> {
        changes.services.iter().map(|(name, endpoints)| (name.as_str(), endpoints.len())).collect()
    }

    #[test]
    fn clients_receive_only_the_delta() {
        let shop = name("shop");
        let mut catalog = EndpointCatalog::new(3);
        assert!(catalog.update(Some(&shop), list(&[("api", 2), ("web", 1)]), time(100)));
        let all = catalog.since(None);
        assert!(all.full && all.cursor == EndpointCursor { epoch: 3, index: 100 });
        assert_eq!(endpoint_counts(&all), [("api", 2), ("web", 1)]);
        assert!(!catalog.has_changed(Some(all.cursor)));
        assert!(!catalog.update(Some(&shop), list(&[("api", 2), ("web", 1)]), time(200)), "nothing has changed");
        assert!(catalog.update(Some(&shop), list(&[("api", 2), ("web", 0)]), time(90)), "a clock that goes back");
        let changes = catalog.since(Some(all.cursor));
        assert_eq!((changes.full, changes.cursor.index, endpoint_counts(&changes)), (false, 101, vec![("web", 0)]));
        assert!(catalog.update(Some(&shop), list(&[("web", 0)]), time(300)));
        let changes = catalog.since(Some(changes.cursor));
        assert_eq!((changes.gone, changes.services.len()), (BTreeSet::from([name("api")]), 0));
        assert!(catalog.since(None).gone.is_empty());
        assert_eq!((catalog.service("api"), catalog.index_of("api")), (None, Some(300)));
        assert_eq!(catalog.service("web").unwrap().index, 101);
    }

    #[test]
    fn an_index_from_another_leader_is_ignored() {
        let mut catalog = EndpointCatalog::new(4);
        catalog.update(None, list(&[("web", 1)]), time(100));
        for mark in [EndpointCursor { epoch: 3, index: 100 }, EndpointCursor { epoch: 4, index: 101 }] {
            assert!(catalog.has_changed(Some(mark)) && catalog.since(Some(mark)).full, "{mark:?}");
        }
    }

    #[test]
    fn tombstones_are_bounded() {
        let mut catalog = EndpointCatalog::new(1);
        let early = (0..EndpointCatalog::MAX_TOMBSTONES + 5).map(|n| (format!("job-{n}"), 0)).collect::<Vec<_>>();
        let early: Vec<(&str, u32)> = early.iter().map(|(name, count)| (name.as_str(), *count)).collect();
        catalog.update(None, list(&early), time(1));
        let mark = catalog.mark;
        catalog.update(None, list(&[("web", 1)]), time(2));
        let changes = catalog.since(Some(mark));
        assert!(changes.full && changes.gone.is_empty(), "{} are gone", changes.gone.len());
        assert_eq!(endpoint_counts(&changes), [("web", 1)]);
        assert_eq!(catalog.by_index.len(), 1);
    }
}
