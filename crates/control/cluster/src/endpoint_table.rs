use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{EndpointDelta, EndpointUpdate, EndpointWatch, Endpoints, NameChanges};
use icefield_spec::{Name, Revision, ServiceName};
use imbl::OrdMap;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::State;

/// The endpoints of watched services. Recent versions are retained, so that watchers receive only deltas.
///
/// The leader computes its table, and followers mirror it through a watch. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct EndpointTable {
    cluster: Option<Name>,
    on_demand: bool,
    directory: Revision,
    names: Arc<BTreeSet<ServiceName>>,
    /// The names, pre-serialized as JSON because every agent may need them.
    encoded_names: Arc<RawValue>,
    /// Recent earlier directories, each with its delta to `names`, newest last.
    earlier: Arc<Vec<(Revision, NameChanges)>>,
    /// The versions of each service's endpoints, the newest last.
    lists: OrdMap<ServiceName, Vec<Arc<Endpoints>>>,
}

/// A response that serializes as an [`EndpointUpdate`].
#[derive(Debug, Serialize)]
pub struct EncodedEndpointUpdate {
    #[serde(flatten)]
    without_names: EndpointUpdate,
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<Arc<RawValue>>,
}

fn encode(names: &BTreeSet<ServiceName>) -> Arc<RawValue> {
    to_raw_value(names).expect("service names always serialize to JSON").into()
}

impl Default for EndpointTable {
    fn default() -> Self {
        Self {
            cluster: None,
            on_demand: false,
            directory: Revision::of(&()),
            names: Arc::default(),
            encoded_names: encode(&BTreeSet::new()),
            earlier: Arc::default(),
            lists: OrdMap::new(),
        }
    }
}

impl EndpointTable {
    /// The versions that are kept of each list, and of the directory. An agent that is further behind gets the whole list.
    const MAX_VERSIONS: usize = 4;
    /// The largest product of nodes and replicas for which every node gets all endpoints.
    const MAX_BROADCAST_SIZE: usize = 1_000_000;

    /// Takes the names of the cluster and its services from `state`.
    pub fn set_directory(&mut self, state: &State) {
        self.cluster = state.spec.as_ref().map(|spec| spec.cluster.clone());
        // The declared replicas count before they are placed, so that a large apply is not sent to everybody at first.
        let declared =
            state.spec.iter().flat_map(|spec| spec.services.values()).map(|service| service.replicas as usize).sum();
        let on_demand =
            state.nodes.len().saturating_mul(state.placed.placement().len().max(declared)) > Self::MAX_BROADCAST_SIZE;
        let names = match self.names.iter().eq(state.services.keys()) {
            true => Arc::clone(&self.names),
            false => Arc::new(state.services.keys().cloned().collect()),
        };
        self.replace_directory(Revision::of(&(&self.cluster, on_demand, &names)), on_demand, names);
    }

    fn replace_directory(&mut self, directory: Revision, on_demand: bool, names: Arc<BTreeSet<ServiceName>>) {
        if directory == self.directory {
            return;
        }
        let mut earlier = Vec::new();
        if self.on_demand && on_demand {
            for (revision, changes) in self.earlier.iter().rev().take(Self::MAX_VERSIONS - 1).rev() {
                earlier.push((*revision, NameChanges::between(&changes.revert(&self.names), &names)));
            }
            earlier.push((self.directory, NameChanges::between(&self.names, &names)));
        }
        self.retain(|service| names.contains(service));
        self.encoded_names = encode(&names);
        self.directory = directory;
        self.on_demand = on_demand;
        self.names = names;
        self.earlier = Arc::new(earlier);
    }

    /// Drops the endpoints of the services for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&ServiceName) -> bool) {
        for service in self.lists.keys().filter(|service| !keep(service)).cloned().collect::<Vec<_>>() {
            self.lists.remove(&service);
        }
    }

    /// Returns true if only requested services are cached.
    pub fn is_on_demand(&self) -> bool {
        self.on_demand
    }

    /// Returns the names of all services.
    pub fn names(&self) -> &BTreeSet<ServiceName> {
        &self.names
    }

    /// Returns the endpoints of a service, if the table has them.
    pub fn get(&self, service: &ServiceName) -> Option<&Endpoints> {
        self.lists.get(service)?.last().map(Arc::as_ref)
    }

    /// Sets the endpoints of a service.
    pub fn set(&mut self, service: ServiceName, endpoints: Endpoints) {
        if self.get(&service).is_some_and(|current| current.revision == endpoints.revision) {
            return;
        }
        let versions = self.lists.entry(service).or_default();
        versions.push(Arc::new(endpoints));
        if versions.len() > Self::MAX_VERSIONS {
            versions.remove(0);
        }
    }

    /// Returns true if this table has not changed since it was copied from `other`.
    pub fn is_copy_of(&self, other: &Self) -> bool {
        self.directory == other.directory && self.lists.ptr_eq(&other.lists)
    }

    /// Returns true if the response to `watch` would have anything new.
    pub fn has_changed(&self, watch: &EndpointWatch) -> bool {
        watch.directory != Some(self.directory) || self.outdated(watch).next().is_some()
    }

    /// Returns the response to `watch`.
    pub fn updates_for(&self, watch: &EndpointWatch) -> EncodedEndpointUpdate {
        let difference = |(service, versions): (&ServiceName, &Vec<Arc<Endpoints>>)| {
            let known = watch.services.get(service).copied().flatten();
            let before = versions.iter().find(|version| Some(version.revision) == known);
            Some((service.clone(), EndpointDelta::between(before.map(Arc::as_ref), versions.last()?)))
        };
        let is_known = watch.directory == Some(self.directory);
        let earlier = self.earlier.iter().find(|(revision, _)| watch.directory == Some(*revision));
        let name_changes = if is_known { None } else { earlier.map(|(_, changes)| changes.clone()) };
        let names = (!is_known && name_changes.is_none()).then(|| Arc::clone(&self.encoded_names));
        let without_names = EndpointUpdate {
            cluster: self.cluster.clone(),
            on_demand: self.on_demand,
            directory: self.directory,
            names: None,
            name_changes,
            services: self.outdated(watch).filter_map(difference).collect(),
        };
        EncodedEndpointUpdate { without_names, names }
    }

    fn outdated<'a>(
        &'a self,
        watch: &'a EndpointWatch,
    ) -> impl Iterator<Item = (&'a ServiceName, &'a Vec<Arc<Endpoints>>)> {
        let all = (!self.on_demand).then(|| self.lists.iter());
        let asked =
            self.on_demand.then(|| watch.services.keys().filter_map(|service| self.lists.get_key_value(service)));
        all.into_iter().flatten().chain(asked.into_iter().flatten()).filter(|(service, versions)| {
            watch.services.get(*service).copied().flatten() != versions.last().map(|newest| newest.revision)
        })
    }

    /// Builds a follower's watch request for `services` and all services already in this table.
    pub fn watch(&self, services: impl IntoIterator<Item = ServiceName>) -> EndpointWatch {
        let known = |service: ServiceName| {
            let revision = self.get(&service).map(|endpoints| endpoints.revision);
            (service, revision)
        };
        let services = services.into_iter().chain(self.lists.keys().cloned()).map(known);
        let services: BTreeMap<_, _> = services.take(EndpointWatch::MAX_SERVICES).collect();
        EndpointWatch { directory: Some(self.directory), services, ..EndpointWatch::default() }
    }

    /// Applies the response to [`Self::watch`].
    pub fn apply(&mut self, news: EndpointUpdate) {
        self.cluster = news.cluster;
        let names = news.names.map_or_else(|| Arc::clone(&self.names), Arc::new);
        self.replace_directory(news.directory, news.on_demand, names);
        for (service, difference) in news.services {
            match difference.apply(self.get(&service)) {
                Some(endpoints) => self.set(service, endpoints),
                None => drop(self.lists.remove(&service)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_plan::Endpoint;
    use icefield_spec::ReplicaIndex;

    use super::*;

    fn received(news: &EncodedEndpointUpdate) -> EndpointUpdate {
        serde_json::from_str(&serde_json::to_string(news).unwrap()).unwrap()
    }

    fn list(indexes: std::ops::Range<u32>) -> Endpoints {
        let endpoint = |index| Endpoint {
            index: ReplicaIndex::new(index),
            node: "n1".parse().unwrap(),
            address: "10.0.0.1".into(),
            ports: BTreeMap::new(),
            protocols: BTreeMap::new(),
            zone: None,
            weight: None,
        };
        Endpoints::new(indexes.map(endpoint).collect())
    }

    #[test]
    fn a_copy_gets_only_the_differences_of_the_services_that_it_asks_for() {
        let [web, db]: [ServiceName; 2] = ["web", "db"].map(|name| name.parse().unwrap());
        let mut leader = EndpointTable { on_demand: true, ..EndpointTable::default() };
        let mut copy = EndpointTable::default();
        leader.set(web.clone(), list(0..500));
        leader.set(db.clone(), list(0..3));
        let mut follow = |leader: &EndpointTable| {
            let news = received(&leader.updates_for(&copy.watch([web.clone()])));
            let sent = (news.services[&web].set.len(), news.services[&web].removed.len());
            copy.apply(news);
            assert_eq!((copy.get(&web), copy.get(&db)), (leader.get(&web), None));
            assert!(!leader.has_changed(&copy.watch([])));
            sent
        };
        assert_eq!(follow(&leader), (500, 0));
        leader.set(web.clone(), list(1..502));
        assert_eq!(follow(&leader), (2, 1));
        (2..8).for_each(|first| leader.set(web.clone(), list(first..502)));
        assert_eq!(follow(&leader), (495, 0), "one that is far behind gets the whole list");
    }

    #[test]
    fn an_agent_of_a_large_fleet_gets_only_the_changes_of_the_directory() {
        let names = |first: u32| -> BTreeSet<ServiceName> {
            (first..first + 100).map(|number| format!("s-{number}").parse().unwrap()).collect()
        };
        let mut table = EndpointTable::default();
        for first in 0..6 {
            table.replace_directory(Revision::of(&first), true, Arc::new(names(first)));
        }
        let updates_for = |known: u32| {
            let directory = Some(Revision::of(&known));
            let news = received(&table.updates_for(&EndpointWatch { directory, ..EndpointWatch::default() }));
            (news.names, news.name_changes)
        };
        for known in 1..5 {
            let (None, Some(changes)) = updates_for(known) else { panic!("{known} gets all names") };
            assert_eq!(changes.added.len(), 5 - known as usize);
            assert_eq!(changes.apply(&names(known)), names(5));
        }
        assert_eq!(updates_for(5), (None, None));
        assert_eq!(updates_for(0), (Some(names(5)), None), "one that is far behind");
    }
}
