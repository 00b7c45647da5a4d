//! The services whose endpoints may have changed, so that the others need not be computed again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_plan::GenerationNumber;
use icefield_spec::{Name, ServiceName, Timestamp};
use imbl::ordmap::DiffItem;

use super::{NodeObservation, Observations};
use crate::State;

/// The changes accumulated from reports since the last drain of this set.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangedServices {
    services: BTreeSet<ServiceName>,
    /// The nodes that sent their first heartbeat. Until then, their replicas were assumed to be serving.
    nodes: Vec<Name>,
    /// The nodes that have reported another generation, each with the lowest one involved.
    generations: BTreeMap<Name, GenerationNumber>,
    /// True if too many services changed to track individually, so all count as changed.
    is_all: bool,
}

impl ChangedServices {
    /// The maximum number of tracked services. It is bounded because nodes can report arbitrary names.
    const MAX_TRACKED: usize = 20_000;

    pub(super) fn note(&mut self, node: &Name, before: Option<&NodeObservation>, after: &NodeObservation) {
        match before {
            _ if self.is_all => {}
            Some(before) => self.services.extend(before.services_that_differ(after).cloned()),
            None => self.nodes.push(node.clone()),
        }
        if let Some(before) = before
            && before.generation != after.generation
        {
            let lowest = self.generations.entry(node.clone()).or_insert(before.generation);
            *lowest = after.generation.min(*lowest);
        }
        if self.services.len() > Self::MAX_TRACKED {
            *self = Self { is_all: true, ..Self::default() };
        }
    }
}

impl Observations {
    /// Withdraws the endpoints of `services`, and restores those of all others.
    pub(crate) fn set_delisted(&mut self, services: BTreeSet<ServiceName>, now: Timestamp) {
        if services != self.delisted {
            self.changed.services.extend(services.symmetric_difference(&self.delisted).cloned());
            self.delisted = services;
            self.bump_index(now);
        }
    }

    /// Returns true if the service's endpoints are withdrawn, because it is about to scale to zero.
    pub(crate) fn is_delisted(&self, service: &ServiceName) -> bool {
        self.delisted.contains(service)
    }

    /// Returns the services whose endpoints may differ from those at the last call, when the state was `before`; `None` for all.
    pub fn take_changed_services(&mut self, before: &State, after: &State) -> Option<BTreeSet<ServiceName>> {
        let ChangedServices { mut services, mut nodes, generations, is_all } = std::mem::take(&mut self.changed);
        let spec = |state: &State| state.spec.as_ref().map(Arc::as_ptr);
        let is_recovering = before.recovery.is_some() || after.recovery.is_some();
        if is_all || is_recovering || spec(before) != spec(after) {
            return None;
        }
        if before.basis != after.basis || before.risks != after.risks {
            let has_changed = |name: &&ServiceName| {
                !before.placed.placement().shares_service(after.placed.placement(), name.as_str())
                    || before.services.get(*name) != after.services.get(*name)
            };
            services.extend(after.services.keys().filter(has_changed).cloned());
            nodes.extend(before.nodes.diff(&after.nodes).filter_map(|item| match item {
                DiffItem::Update { old: (node, old), new: (_, new) } => {
                    (old.lost != new.lost || old.address != new.address || old.link != new.link).then(|| node.clone())
                }
                DiffItem::Add(..) | DiffItem::Remove(..) => None,
            }));
            let at_risk = before.risks.keys().chain(after.risks.keys());
            nodes.extend(
                at_risk.filter(|node| before.avoided_risk_level(node) != after.avoided_risk_level(node)).cloned(),
            );
        }
        for node in nodes {
            services.extend(after.placed.on_node(node.as_str()).map(|(replica, _)| replica.service.clone()));
        }
        for (node, generation) in generations {
            let replicas = after.placed.on_node(node.as_str()).map(|(replica, _)| replica);
            let newer = replicas.filter(|replica| !after.has_endpoint_in(replica, node.as_str(), generation));
            services.extend(newer.map(|replica| replica.service.clone()));
        }
        Some(services)
    }
}
