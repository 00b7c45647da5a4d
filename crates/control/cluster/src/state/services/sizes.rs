//! Vertical autoscaling: replica sizes chosen from measured usage.
//!
//! A resize has two steps. First the service's desired size changes. Then each replica is granted it, as soon as its node has capacity and
//! it may restart, if it has to. So a resize never evicts a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{ResizeReason, StateVersion};
use icefield_placement::ReplicaId;
use icefield_plan::NodeConfig;
use icefield_spec::{Name, ReplicaIndex, ServiceName, Size, Spec, Timestamp, Unit};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, SpecEvent};
use crate::state::{Effect, Rejection, ServiceRecord, State};

/// The sizes of a service's replicas. Each counts only as far as the unit of a replica allows; see [`Unit::nearest_size`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenSizes {
    /// The desired size of all replicas.
    pub wanted: Size,
    /// The last size that all replicas had. New replicas begin with it, because the desired one may fit nowhere.
    pub usual: Size,
    /// The replicas that were granted another size since then.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub granted: BTreeMap<ReplicaIndex, Size>,
    /// The time of the last memory increase after an OOM kill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed: Option<Timestamp>,
}

/// A change of a service's desired size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeChange {
    /// The service to resize.
    pub service: ServiceName,
    /// The size that the change was decided from.
    pub from: Size,
    /// The new size.
    pub to: Size,
    /// The autoscaler's reason for the resize.
    pub reason: ResizeReason,
}

/// New sizes of replicas with their indexes, by service. A command cannot hold a map with numbers as keys, because it is read through a buffer.
pub type SizeGrants = BTreeMap<ServiceName, Vec<(ReplicaIndex, Size)>>;

impl ChosenSizes {
    const fn new(size: Size) -> Self {
        Self { wanted: size, usual: size, granted: BTreeMap::new(), killed: None }
    }

    /// True if all replicas have the desired size.
    pub(crate) fn is_settled(&self) -> bool {
        self.wanted == self.usual && self.granted.is_empty()
    }
}

impl ServiceRecord {
    /// Returns the size of the replica `index`, if it has `unit`.
    pub fn size_of(&self, index: ReplicaIndex, unit: &Unit) -> Size {
        let sizes = self.sizes.as_ref();
        unit.nearest_size(sizes.map_or(unit.size(), |sizes| *sizes.granted.get(&index).unwrap_or(&sizes.usual)))
    }

    /// Returns the unit whose bounds count for the desired size. After a rollback, that is not the declared one.
    pub fn target_unit(&self) -> Option<&Arc<Unit>> {
        self.units.get(&self.target).map(|planned| &planned.unit)
    }

    /// Returns the desired size of replicas with `unit`.
    pub fn desired_size(&self, unit: &Unit) -> Size {
        unit.nearest_size(self.sizes.as_ref().map_or(unit.size(), |sizes| sizes.wanted))
    }

    /// True if replicas of `unit` begin with the size of those of `before`. Another `start` counts only while the cluster has chosen
    /// nothing.
    pub(crate) fn keeps_size(&self, before: &Unit, unit: &Unit) -> bool {
        let chosen = |unit: &Unit| (unit.auto_cpu().is_some(), unit.auto_memory().is_some());
        unit.is_autosized() && (self.sizes.is_some() || chosen(before) != chosen(unit))
    }

    /// Starts each newly autoscaled resource of `unit` at the replicas' current amount.
    pub(in crate::state) fn keep_size(&mut self, before: &Unit, unit: &Unit) {
        if before == unit || !self.keeps_size(before, unit) {
            return;
        }
        let sizes = self.sizes.get_or_insert(ChosenSizes::new(before.size()));
        for size in sizes.granted.values_mut().chain([&mut sizes.usual, &mut sizes.wanted]) {
            *size = before.nearest_size(*size);
        }
    }
}

impl State {
    /// Returns the size of a placed replica or attempt.
    pub fn size_of(&self, replica: &ReplicaId) -> Option<Size> {
        let unit = &self.unit(&replica.service, self.placed.get(replica)?.revision)?.unit;
        Some(self.services.get(&replica.service).map_or(unit.size(), |record| record.size_of(replica.index, unit)))
    }

    /// Returns the placed replicas of a service that do not have the desired size, each with its node and its unit.
    pub fn waiting_for_size<'a>(
        &'a self,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (ReplicaIndex, &'a Name, &'a Unit)> {
        let record =
            self.services.get(service).filter(|record| record.sizes.as_ref().is_some_and(|sizes| !sizes.is_settled()));
        record.into_iter().flat_map(|record| {
            self.placed.placement().service(service.as_str()).filter_map(|(index, assignment)| {
                let unit = &*record.units.get(&assignment.revision)?.unit;
                (record.size_of(index, unit) != record.desired_size(unit)).then_some((index, &assignment.node, unit))
            })
        })
    }

    /// True if a placed replica of the service does not have the desired memory.
    pub fn waits_for_memory(&self, service: &ServiceName) -> bool {
        let Some(record) = self.services.get(service) else { return false };
        self.waiting_for_size(service)
            .any(|(index, _, unit)| record.size_of(index, unit).memory != record.desired_size(unit).memory)
    }

    /// Applies the changes that the specs allow and that no other change has superseded.
    pub(in crate::state) fn resize(&mut self, at: Timestamp, changes: Vec<SizeChange>) -> Effect {
        let mut events = EventBatch::new(at);
        let mut effect = Effect::Nothing;
        for change in changes {
            if let Some(record) = self.services.get_mut(&change.service)
                && let Some(unit) = record.target_unit().cloned()
                && record.desired_size(&unit) == change.from
                && unit.nearest_size(change.to) == change.to
                && change.to != change.from
            {
                // Replicas of an earlier revision may have begun with another size.
                let sizes = record.sizes.get_or_insert_with(|| {
                    let placed = self.placed.placement().service(change.service.as_str());
                    let own = placed
                        .filter_map(|(index, placed)| Some((index, record.units.get(&placed.revision)?.unit.size())));
                    ChosenSizes {
                        granted: own.filter(|(_, size)| *size != unit.size()).collect(),
                        ..ChosenSizes::new(unit.size())
                    }
                });
                sizes.wanted = change.to;
                sizes.killed = matches!(change.reason, ResizeReason::Killed(_)).then_some(at).or(sizes.killed);
                events.add(EventDetails::Spec(SpecEvent::Resized(change)));
                effect = Effect::Noted;
            }
        }
        self.log_all(events);
        effect
    }

    /// Resizes replicas, and restarts those that need it. A service is settled once all its replicas have the desired size.
    pub(in crate::state) fn grant_sizes(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        seen: StateVersion,
        grants: SizeGrants,
    ) -> Result<Effect, Rejection> {
        self.check_basis(seen)?;
        let mut nodes = BTreeSet::new();
        for (service, sizes) in grants {
            let sizes = BTreeMap::from_iter(sizes);
            let mut granted = Vec::new();
            let mut restarts = Vec::new();
            for (index, node, unit) in self.waiting_for_size(&service) {
                let (Some(to), Some(record)) = (sizes.get(&index), self.services.get(&service)) else { continue };
                granted.push((index, *to));
                restarts.extend(unit.resize_needs_restart(record.size_of(index, unit), *to).then_some(index));
                nodes.insert(node.clone());
            }
            self.change_sizes(&service, |sizes| sizes.granted.extend(granted));
            if self.waiting_for_size(&service).next().is_none() {
                self.change_sizes(&service, |sizes| {
                    sizes.usual = sizes.wanted;
                    sizes.granted = BTreeMap::new();
                });
            }
            self.request_restarts(version, at, &service, &restarts);
        }
        self.refresh_node_configs(&nodes);
        Ok(Effect::Basis)
    }

    /// Drops the size of a replica that is no longer placed.
    pub(in crate::state) fn forget_size(&mut self, replica: &ReplicaId) {
        self.change_sizes(&replica.service, |sizes| _ = sizes.granted.remove(&replica.index));
    }

    fn change_sizes(&mut self, service: &ServiceName, change: impl FnOnce(&mut ChosenSizes)) {
        if let Some(sizes) = self.services.get_mut(service).and_then(|record| record.sizes.as_mut()) {
            change(sizes);
        }
    }

    /// Returns the nodes with replicas whose sizes may have changed since `before` was applied.
    pub(in crate::state) fn nodes_with_sizes(&self, before: Option<&Spec>) -> BTreeSet<Name> {
        let services = self.spec.iter().flat_map(|spec| &spec.services).filter(|(name, service)| {
            service.unit.is_autosized()
                && before.and_then(|before| before.services.get(*name)).is_none_or(|before| before.unit != service.unit)
        });
        let placed = services.flat_map(|(name, _)| self.placed.placement().service(name.as_str()));
        placed.map(|(_, assignment)| assignment.node.clone()).collect()
    }

    /// Adds the autoscaled replica sizes to a node config.
    pub(in crate::state) fn fill_sizes(&self, config: &mut NodeConfig) {
        for (id, replica) in &mut config.replicas {
            if config.units.get(&replica.revision).is_some_and(|planned| planned.unit.is_autosized()) {
                replica.size = self.size_of(id);
            }
        }
    }
}
