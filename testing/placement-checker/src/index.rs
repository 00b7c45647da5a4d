//! The lookups and counts that the rules share, so that a million replicas are checked in seconds.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use icefield_placement::{Assignment, Demand, ReplicaId};
use icefield_spec::{Name, ReplicaIndex, ServiceName};

use crate::fleet::Fleet;
use crate::label_of;

/// A replica that is wanted and placed.
pub(crate) type Replica<'a> = (ReplicaId, &'a Assignment, &'a Demand);

/// The number of a service's replicas for each value of a label.
type Counts<'a> = BTreeMap<&'a String, usize>;

pub(crate) struct Index<'a> {
    pub(crate) fleet: &'a Fleet,
    services: BTreeMap<&'a ServiceName, Service<'a>>,
}

#[derive(Default)]
pub(crate) struct Service<'a> {
    /// The demand of each wanted replica; the first one if there are two.
    pub(crate) wanted: BTreeMap<ReplicaIndex, &'a Demand>,
    /// The demands that have replicas. A limit that one of them sets applies to all replicas.
    pub(crate) demands: Vec<&'a Demand>,
    /// The node of each replica that is wanted and placed.
    pub(crate) nodes: Vec<&'a Name>,
    /// The nodes that have several of them.
    pub(crate) shared_nodes: BTreeSet<&'a Name>,
    /// The services and labels of its anti-affinities. Either side may declare one.
    pub(crate) avoids: Vec<(&'a ServiceName, &'a String)>,
    counts: RefCell<BTreeMap<String, Rc<Counts<'a>>>>,
}

impl<'a> Index<'a> {
    pub(crate) fn new(fleet: &'a Fleet) -> Self {
        let mut services: BTreeMap<_, Service<'_>> = BTreeMap::new();
        for (name, demands) in &fleet.services {
            let service = services.entry(name).or_default();
            service.demands = demands.iter().filter(|demand| !demand.indexes.is_empty()).collect();
            service.wanted = demands
                .iter()
                .rev()
                .flat_map(|demand| demand.indexes.iter().map(move |index| (*index, demand)))
                .collect();
            let placed = fleet.placement.service(name.as_str()).filter(|(index, _)| service.wanted.contains_key(index));
            service.nodes = placed.map(|(_, at)| &at.node).collect();
            let mut seen = BTreeSet::new();
            service.shared_nodes = service.nodes.iter().copied().filter(|node| !seen.insert(*node)).collect();
            for rule in service.demands.clone().into_iter().flat_map(|demand| &demand.rules.anti_affinity) {
                services.entry(name).or_default().avoids.push((&rule.service, &rule.label));
                if rule.service != *name {
                    services.entry(&rule.service).or_default().avoids.push((name, &rule.label));
                }
            }
        }
        Self { fleet, services }
    }

    /// Returns a service of the fleet.
    pub(crate) fn service(&self, name: &ServiceName) -> &Service<'a> {
        &self.services[name]
    }

    pub(crate) fn demand(&self, replica: &ReplicaId) -> Option<&'a Demand> {
        self.services.get(&replica.service)?.wanted.get(&replica.index).copied()
    }

    pub(crate) fn wanted(&self) -> impl Iterator<Item = ReplicaId> {
        self.services
            .iter()
            .flat_map(|(name, service)| service.wanted.keys().map(|index| ReplicaId::new((*name).clone(), *index)))
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = Replica<'a>> {
        self.fleet.placement.iter().filter_map(|(id, at)| self.demand(&id).map(|demand| (id, at, demand)))
    }

    pub(crate) fn counts(&self, service: &ServiceName, label: &str) -> Rc<Counts<'a>> {
        let Some(service) = self.services.get(service) else { return Rc::default() };
        let count = || {
            let mut counts = Counts::new();
            for value in service.nodes.iter().filter_map(|node| label_of(self.fleet, node, label)) {
                *counts.entry(value).or_default() += 1;
            }
            Rc::new(counts)
        };
        Rc::clone(service.counts.borrow_mut().entry(label.to_owned()).or_insert_with(count))
    }

    /// Returns the number of replicas of `service` on nodes with the same value of `label` as `node`; `None` if that has no such label.
    pub(crate) fn near(&self, service: &ServiceName, node: &Name, label: &str) -> Option<usize> {
        Some(self.counts(service, label).get(label_of(self.fleet, node, label)?).copied().unwrap_or(0))
    }
}
