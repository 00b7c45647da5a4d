use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::{PortRange, Rules};

use super::fit_index::{FitIndex, FitIndexes};
use super::group::Group;
use super::id::{LabelId, NodeId, QuotaId, ReplicaKey, ServiceId};
use super::port_set::PortSet;
use super::quota_usage::QuotaUsage;
use super::service::Binding;
use super::subset::ReplicaSubset;
use super::tally::Tally;
use super::work_queue::WorkQueue;
use super::world::World;
use crate::rules::Fill;
use crate::{Assignment, ReplicaId, Schedulability};

/// The engine's working copy of the placement, with the free resources and the counts that follow from it.
///
/// Between scheduling passes it mirrors the actual placement. During a pass it keeps an undo log.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) world: World,
    /// The free amounts, by node and then by resource. Negative if the node's replicas need more than there is.
    free: Vec<i64>,
    ports: Vec<PortSet>,
    on_node: Vec<Vec<ReplicaKey>>,
    pub(super) tallies: Vec<Tally>,
    /// For each node, the sum of its replicas' weights; see [`Group::weight_on`].
    fills: Vec<i64>,
    /// For each node, the used share of its scarcest resource, in millionths.
    full: Vec<i64>,
    used: Vec<QuotaUsage>,
    /// The number of placed replicas of each priority.
    priorities: BTreeMap<i32, u32>,
    /// The nodes and replicas to check before anything is placed.
    pub(crate) work_queue: WorkQueue,
    steps: Option<Vec<Step>>,
    fit_indexes: FitIndexes,
    /// The services for which [`Self::min_count`] is cached.
    pub(super) cached_min_counts: Vec<ServiceId>,
}

/// An entry of the undo log.
#[derive(Debug)]
enum Step {
    Put(ReplicaKey),
    Taken(ReplicaKey, Binding),
    /// The replica's transient resources were charged to the node, this many times.
    Charged(ReplicaKey, NodeId, i64),
}

impl State {
    /// Creates a state in which no replica is placed.
    pub(crate) fn new(world: World) -> Self {
        let used = QuotaUsage { replicas: 0, amounts: vec![0; world.resources.len()] };
        Self {
            used: vec![used; world.quotas.len()],
            world,
            free: Vec::new(),
            ports: Vec::new(),
            on_node: Vec::new(),
            tallies: Vec::new(),
            fills: Vec::new(),
            full: Vec::new(),
            priorities: BTreeMap::new(),
            work_queue: WorkQueue::default(),
            steps: None,
            fit_indexes: FitIndexes::default(),
            cached_min_counts: Vec::new(),
        }
    }

    /// Adds entries for nodes and services that are new in the world.
    pub(crate) fn grow(&mut self) {
        let size = self.world.resources.len();
        while self.ports.len() < self.world.nodes.len() {
            let node = NodeId::new(self.ports.len());
            self.ports.push(self.unused_ports(node));
            self.on_node.push(Vec::new());
            self.fills.push(0);
            self.full.push(0);
            self.free.extend_from_slice(self.world.limits(node));
        }
        assert_eq!(self.free.len(), self.world.nodes.len() * size);
        self.tallies.resize_with(self.world.services.len(), Tally::default);
    }

    /// Returns the ports of `node` as they are without replicas.
    fn unused_ports(&self, node: NodeId) -> PortSet {
        match &self.world.node(node).host {
            Some(host) => PortSet::new(host.ports, &host.foreign_ports),
            None => PortSet::new(PortRange::default(), &BTreeSet::new()),
        }
    }

    /// Reloads the capacity and port range of `node`, which must be empty.
    pub(crate) fn reset_node(&mut self, node: NodeId) {
        let size = self.world.resources.len();
        self.free[node.at() * size..][..size].copy_from_slice(self.world.limits(node));
        self.ports[node.at()] = self.unused_ports(node);
        self.update_utilization(node);
    }

    pub(crate) fn free(&self, node: NodeId) -> &[i64] {
        let size = self.world.resources.len();
        &self.free[node.at() * size..][..size]
    }

    /// Returns the free amounts of all nodes, by node and then by resource.
    pub(crate) fn all_free(&self) -> &[i64] {
        &self.free
    }

    pub(crate) fn ports(&self, node: NodeId) -> &PortSet {
        &self.ports[node.at()]
    }

    pub(crate) fn on_node(&self, node: NodeId) -> &[ReplicaKey] {
        &self.on_node[node.at()]
    }

    pub(crate) fn tally(&self, service: ServiceId) -> &Tally {
        &self.tallies[service.at()]
    }

    /// Starts tracking a subset of the replicas of `service` by `label`. Returns its slot in the [`Tally`].
    pub(crate) fn count_by(&mut self, service: ServiceId, subset: ReplicaSubset, label: LabelId) -> usize {
        self.grow();
        self.tallies[service.at()].count_by(label, subset, &self.world.columns)
    }

    pub(crate) fn fill(&self, node: NodeId) -> i64 {
        self.fills[node.at()]
    }

    pub(crate) fn utilization(&self, node: NodeId) -> i64 {
        self.full[node.at()]
    }

    /// Calls `visit` with the nodes ordered by what a replica of this size costs there.
    pub(crate) fn with_fit_index<T>(&mut self, size: &Fill, visit: impl FnOnce(&Self, &FitIndex) -> T) -> T {
        let mut fit_indexes = std::mem::take(&mut self.fit_indexes);
        let seen = visit(self, fit_indexes.order(self, size));
        self.fit_indexes = fit_indexes;
        seen
    }

    /// Recomputes the utilization of `node`.
    pub(super) fn update_utilization(&mut self, node: NodeId) {
        let used = self.free(node).iter().zip(self.world.limits(node)).zip(self.world.scales(node));
        let shares = used.map(|((free, limit), scale)| limit.saturating_sub(*free) as f64 * scale);
        self.full[node.at()] = shares.fold(0.0, f64::max) as i64;
        self.fit_indexes.changed(node);
    }

    pub(crate) fn used(&self, quota: QuotaId) -> &QuotaUsage {
        &self.used[quota.at()]
    }

    /// True if any placed replica has a lower priority than `priority`.
    pub(crate) fn has_lower_priority(&self, priority: i32) -> bool {
        self.priorities.first_key_value().is_some_and(|(lowest, _)| *lowest < priority)
    }

    pub(crate) fn binding(&self, key: ReplicaKey) -> Option<&Binding> {
        self.world.service(key.service).replica(key.index)?.binding.as_ref()
    }

    /// True if the free amounts of `node` do not overflow when a replica of `group` is added.
    pub(crate) fn can_add_without_overflow(&self, group: &Group, node: NodeId) -> bool {
        let all = self.free(node).iter().zip(&group.need);
        all.into_iter().all(|(free, need)| free.checked_sub(*need).is_some_and(|left| left > i64::MIN / 2))
    }

    /// Begins a scheduling pass, and starts the undo log.
    pub(crate) fn begin(&mut self) {
        self.world.refresh();
        self.steps = Some(Vec::new());
    }

    /// Returns the replicas that were placed, removed or charged since [`Self::begin`], once for each such step.
    pub(crate) fn touched_replicas(&self) -> impl Iterator<Item = ReplicaKey> {
        let key = |step: &Step| match step {
            Step::Put(key) | Step::Taken(key, _) | Step::Charged(key, ..) => *key,
        };
        self.steps.iter().flatten().map(key)
    }

    /// Returns a savepoint for [`Self::undo_to`].
    pub(crate) fn savepoint(&self) -> usize {
        self.steps.as_ref().map_or(0, Vec::len)
    }

    /// Undoes all steps since [`Self::begin`] and stops recording.
    pub(crate) fn undo(&mut self) {
        self.undo_to(0);
        self.steps = None;
        for service in std::mem::take(&mut self.cached_min_counts) {
            self.tallies[service.at()].drop_caches();
        }
    }

    /// Undoes all steps since `savepoint`.
    pub(crate) fn undo_to(&mut self, savepoint: usize) {
        let Some(mut steps) = self.steps.take() else { return };
        for step in steps.drain(savepoint.min(steps.len())..).rev() {
            match step {
                Step::Put(key) => {
                    self.unbind(key);
                }
                Step::Taken(key, binding) => self.put_exactly(key, binding),
                Step::Charged(key, node, times) => self.charge(key, node, -times),
            }
        }
        self.steps = Some(steps);
    }

    /// Places a replica on `node`, which must admit it. Each dynamic port is the one in `preferred_ports` (in the order of the
    /// ports' names) if that is free, else the lowest free one.
    pub(crate) fn put(&mut self, key: ReplicaKey, node: NodeId, preferred_ports: &[u16]) {
        let Some(group) = self.world.group_of(key).cloned() else { return };
        let set = &mut self.ports[node.at()];
        let mut ports: Box<[u16]> = vec![0; group.ports.len()].into();
        for (at, port) in group.ports.iter().enumerate() {
            let wish = || preferred_ports.get(at).copied().filter(|wish| set.owner(port.claim(*wish)).is_none());
            let granted = port.number().or_else(wish).unwrap_or(0);
            if granted != 0 {
                set.take(port.claim(granted), key);
                ports[at] = granted;
            }
        }
        for port in ports.iter_mut().filter(|port| **port == 0) {
            *port = set.take_lowest(key).expect("the rule for dynamic ports admits no node with too few of them");
        }
        self.count(key, &group, Binding { node, ports });
    }

    /// Places a replica at `binding`, skipping ports that are already in use. Returns true if there was a conflict.
    pub(crate) fn put_as_is(&mut self, key: ReplicaKey, mut binding: Binding) -> bool {
        let Some(group) = self.world.group_of(key).cloned() else { return false };
        let mut clash = false;
        let set = &mut self.ports[binding.node.at()];
        for (port, kind) in binding.ports.iter_mut().zip(&group.ports).filter(|(port, _)| **port != 0) {
            let claim = kind.claim(*port);
            if set.owner(claim).is_some() {
                clash = true;
                *port = 0;
            } else {
                set.take(claim, key);
            }
        }
        self.count(key, &group, binding);
        clash
    }

    fn put_exactly(&mut self, key: ReplicaKey, binding: Binding) {
        self.put_as_is(key, binding);
    }

    fn count(&mut self, key: ReplicaKey, group: &Arc<Group>, binding: Binding) {
        let node = binding.node;
        self.add_need(group, node, 1);
        let slot = self.on_node[node.at()].len() as u32;
        self.on_node[node.at()].push(key);
        self.tallies[key.service.at()].add(node, group.demand.beside, &self.world.columns);
        *self.priorities.entry(group.demand.priority).or_default() += 1;
        if let Some(replica) = self.world.services[key.service.at()].replica_mut(key.index) {
            replica.binding = Some(binding);
            replica.slot = slot;
        }
        if let Some(steps) = &mut self.steps {
            steps.push(Step::Put(key));
        }
    }

    /// Removes a replica from its node, and returns its previous binding.
    pub(crate) fn unbind(&mut self, key: ReplicaKey) -> Option<Binding> {
        let group = Arc::clone(self.world.group_of(key)?);
        let replica = self.world.services[key.service.at()].replica_mut(key.index)?;
        let binding = replica.binding.take()?;
        let node = binding.node;
        let slot = replica.slot;
        self.add_need(&group, node, -1);
        for (port, kind) in binding.ports.iter().zip(&group.ports).filter(|(port, _)| **port != 0) {
            self.ports[node.at()].release(kind.claim(*port));
        }
        let on_node = &mut self.on_node[node.at()];
        on_node.swap_remove(slot as usize);
        if let Some(moved) = on_node.get(slot as usize).copied()
            && let Some(replica) = self.world.services[moved.service.at()].replica_mut(moved.index)
        {
            replica.slot = slot;
        }
        self.tallies[key.service.at()].subtract(node, group.demand.beside, &self.world.columns);
        if let Some(count) = self.priorities.get_mut(&group.demand.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&group.demand.priority);
            }
        }
        if let Some(steps) = &mut self.steps {
            steps.push(Step::Taken(key, binding.clone()));
        }
        Some(binding)
    }

    fn add_need(&mut self, group: &Group, node: NodeId, times: i64) {
        let size = self.world.resources.len();
        for (free, need) in self.free[node.at() * size..][..size].iter_mut().zip(&group.need) {
            *free -= need * times;
        }
        self.fills[node.at()] += group.weight_on(&self.world, node) * times;
        self.update_utilization(node);
        if let Some(quota) = group.quota {
            let used = &mut self.used[quota.at()];
            used.replicas = used.replicas.wrapping_add_signed(times);
            for (used, need) in used.amounts.iter_mut().zip(&group.need) {
                *used += i128::from(need * times);
            }
        }
    }

    /// Charges `node` for a replica that has left it: a moving replica still needs its transient resources there.
    pub(crate) fn hold_transient(&mut self, key: ReplicaKey, node: NodeId) {
        self.record_charge(key, node, 1);
    }

    /// Same as [`Self::hold_transient`], but only if the replica is on `node` in the real placement. Returns true if it is.
    pub(crate) fn hold_transient_if_current(&mut self, key: ReplicaKey, node: NodeId) -> bool {
        let replica = self.world.service(key.service).replica(key.index);
        let is_current = replica.is_some_and(|replica| replica.current_node == Some(node));
        if is_current {
            self.hold_transient(key, node);
        }
        is_current
    }

    /// Reverts [`Self::hold_transient`], because the replica has not left `node` after all, or may not.
    pub(crate) fn release_transient(&mut self, key: ReplicaKey, node: NodeId) {
        self.record_charge(key, node, -1);
    }

    fn record_charge(&mut self, key: ReplicaKey, node: NodeId, times: i64) {
        if self.world.transient.contains(&true) {
            self.charge(key, node, times);
            if let Some(steps) = &mut self.steps {
                steps.push(Step::Charged(key, node, times));
            }
        }
    }

    /// True if any placed replica of `service` violates an affinity rule.
    pub(crate) fn any_violates_affinity(&self, service: ServiceId) -> bool {
        let service = self.world.service(service);
        service.replicas.iter().any(|replica| {
            let group = &service.groups[replica.group as usize];
            replica.binding.as_ref().is_some_and(|binding| group.violates_affinity(self, binding.node))
        })
    }

    /// True if the replica is part of the desired state.
    pub(crate) fn is_desired(&self, id: &ReplicaId) -> bool {
        let service = self.world.find_service(&id.service);
        service.is_some_and(|service| self.world.service(service).replica(id.index).is_some())
    }

    fn charge(&mut self, key: ReplicaKey, node: NodeId, times: i64) {
        let Some(group) = self.world.group_of(key).cloned() else { return };
        let size = self.world.resources.len();
        let free = self.free[node.at() * size..][..size].iter_mut();
        for ((free, need), transient) in free.zip(&group.need).zip(&self.world.transient) {
            *free -= if *transient { need * times } else { 0 };
        }
        self.update_utilization(node);
    }

    /// Converts the `binding` of a replica into its public form.
    pub(crate) fn assignment(&self, key: ReplicaKey, binding: &Binding) -> Option<Assignment> {
        let demand = &self.world.group_of(key)?.demand;
        Some(Assignment {
            node: self.world.name(binding.node).clone(),
            revision: demand.revision,
            ports: Arc::new(demand.ports.keys().cloned().zip(binding.ports.iter().copied()).collect()),
        })
    }

    /// Returns the smallest number of replicas that `service` has in a domain of `label`, among the domains that `rules` allow.
    pub(crate) fn min_count(&self, service: ServiceId, slot: usize, label: LabelId, rules: &Rules) -> u32 {
        self.tally(service).min_count(slot, || self.eligible_domains(label, rules))
    }

    /// Caches [`Self::min_count`] until the decision is undone.
    pub(crate) fn cache_min_count(&mut self, service: ServiceId, slot: usize, label: LabelId, rules: &Rules) {
        if !self.cached_min_counts.contains(&service) {
            self.cached_min_counts.push(service);
        }
        let eligible = self.eligible_domains(label, rules);
        self.tallies[service.at()].cache_min_count(slot, eligible);
    }

    /// Returns, per domain of `label`, whether it has an eligible node; see [`Self::is_eligible`].
    pub(crate) fn eligible_domains(&self, label: LabelId, rules: &Rules) -> Vec<bool> {
        let column = self.world.column(label);
        let mut eligible = vec![false; column.len()];
        for node in self.world.order() {
            if let Some(domain) = column.domain(*node) {
                eligible[domain.at()] = eligible[domain.at()] || self.is_eligible(*node, rules);
            }
        }
        eligible
    }

    /// True if `rules` admit `node` and the node keeps its replicas.
    pub(crate) fn is_eligible(&self, node: NodeId, rules: &Rules) -> bool {
        let Some(host) = &self.world.node(node).host else { return false };
        let value = |label: &String| host.labels.get(label).map(String::as_str);
        host.schedulability <= Schedulability::Draining
            && rules.require.iter().all(|(label, condition)| condition.admits(value(label)))
            && host.taints.iter().all(|taint| rules.tolerate.contains(taint))
    }
}
