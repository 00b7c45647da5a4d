use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use icefield_spec::{Name, Quota, ServiceName};

use super::column::{LabelColumn, LabelColumns};
use super::group::Group;
use super::id::{LabelId, NodeId, QuotaId, ReplicaKey, ResourceId, ServiceId};
use super::node::Node;
use super::resource::{Amounts, Resources};
use super::service::Service;
use crate::{Host, Objective, ReplicaId, Schedulability};

/// The nodes, services and quotas, with names interned to IDs. Immutable during a scheduling pass.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) resources: Resources,
    pub(crate) nodes: Vec<Node>,
    schedulabilities: Vec<Schedulability>,
    tainted: Vec<bool>,
    /// The allocatable amounts, by node and then by resource.
    limits: Vec<i64>,
    /// The factor that turns an amount into millionths of the limit, by node and then by resource. 0 if the limit is 0.
    scales: Vec<f64>,
    /// The total capacity, by node and then by resource.
    whole: Vec<i64>,
    /// The amounts kept in reserve, by node and then by resource.
    reserves: Vec<i64>,
    /// The maximum limit of any node, by resource.
    largest: Vec<i64>,
    /// The sum of all nodes' limits, by resource.
    totals: Vec<i128>,
    /// The existing nodes, sorted by name.
    order: Vec<NodeId>,
    /// The position of each node in `order`; `u32::MAX` if the node does not exist.
    ranks: Vec<u32>,
    /// The schedulable nodes of `order`.
    open: Vec<NodeId>,
    /// True if `order` may be outdated.
    unordered: bool,
    /// True if `open` or `largest` may be outdated.
    stale: bool,
    /// Incremented whenever a node is added or removed, or `largest` changes.
    generation: u64,
    node_by_name: HashMap<Name, NodeId>,
    pub(crate) columns: LabelColumns,
    pub(crate) services: Vec<Service>,
    service_by_name: BTreeMap<ServiceName, ServiceId>,
    pub(crate) quotas: Vec<Limits>,
    pub(crate) objective: Objective,
    /// True for each resource that a moving replica needs on both nodes.
    pub(crate) transient: Vec<bool>,
    /// True for each resource whose reserve replicas may use.
    soft: Vec<bool>,
}

/// The quota of one namespace.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) namespace: Name,
    /// The team namespace whose quota this one shares, if any.
    team: Option<Name>,
    pub(crate) replicas: Option<u32>,
    /// The limit of each resource; `None` if there is none.
    pub(crate) amounts: Vec<Option<i64>>,
    pub(crate) isolation: icefield_spec::Isolation,
}

impl Limits {
    fn new(namespace: &Name, quota: &Quota, resources: &Resources) -> Self {
        let all = resources.amounts(quota.cpu.unwrap_or_default(), quota.memory.unwrap_or_default(), &quota.resources);
        let limited = |resource: ResourceId| match resource {
            ResourceId::CPU => quota.cpu.is_some(),
            ResourceId::MEMORY => quota.memory.is_some(),
            other => quota.resources.contains_key(resources.name(other)),
        };
        let amounts = resources.ids().map(|resource| limited(resource).then(|| all[resource.at()])).collect();
        let Quota { replicas, isolation, .. } = *quota;
        Self { namespace: namespace.clone(), team: quota.team.clone(), replicas, amounts, isolation }
    }
}

impl World {
    /// Creates a world without nodes and services.
    pub(crate) fn new(resources: Resources, objective: Objective, quotas: &BTreeMap<Name, Quota>) -> Self {
        let mut columns = LabelColumns::default();
        // The rule "one replica per node" uses this label even if no service mentions it.
        columns.intern("node", &[]);
        let named = |test: &dyn Fn(&str) -> bool| resources.ids().map(|id| test(resources.name(id))).collect();
        Self {
            transient: named(&|name| objective.transient.contains(name)),
            soft: named(&|name| objective.soft_reserve.contains_key(name)),
            quotas: quotas.iter().map(|(name, quota)| Limits::new(name, quota, &resources)).collect(),
            totals: vec![0; resources.len()],
            largest: vec![0; resources.len()],
            resources,
            nodes: Vec::new(),
            schedulabilities: Vec::new(),
            tainted: Vec::new(),
            limits: Vec::new(),
            whole: Vec::new(),
            scales: Vec::new(),
            reserves: Vec::new(),
            order: Vec::new(),
            ranks: Vec::new(),
            open: Vec::new(),
            unordered: false,
            stale: false,
            generation: 0,
            node_by_name: HashMap::new(),
            columns,
            services: Vec::new(),
            service_by_name: BTreeMap::new(),
            objective,
        }
    }

    /// Returns the id of the node `name`, which need not exist. Assigns an id on first use.
    pub(crate) fn intern_node(&mut self, name: &Name) -> NodeId {
        if let Some(known) = self.node_by_name.get(name) {
            return *known;
        }
        let id = NodeId::new(self.nodes.len());
        self.nodes.push(Node { name: name.clone(), host: None });
        for numbers in [&mut self.limits, &mut self.whole, &mut self.reserves] {
            numbers.resize(numbers.len() + self.resources.len(), 0);
        }
        self.scales.resize(self.limits.len(), 0.0);
        self.ranks.push(u32::MAX);
        self.schedulabilities.push(Schedulability::Lost);
        self.tainted.push(false);
        self.columns.set(id, &self.nodes[id.at()]);
        self.node_by_name.insert(name.clone(), id);
        id
    }

    /// Updates node `id`; `None` removes it. Call [`Self::refresh`] before the next scheduling pass.
    pub(crate) fn set_node(&mut self, id: NodeId, host: Option<Arc<Host>>) {
        let size = self.resources.len();
        let none = || vec![0; size].into_boxed_slice();
        let (whole, reserve): (Amounts, Amounts) = match &host {
            None => (none(), none()),
            Some(host) => {
                let reserve = &host.reserve;
                let reserve = self.resources.amounts(reserve.cpu, reserve.memory, &reserve.resources);
                (self.resources.amounts(host.cpu, host.memory, &host.resources), reserve)
            }
        };
        for at in 0..size {
            let to = id.at() * size + at;
            self.whole[to] = whole[at];
            self.reserves[to] = reserve[at];
            self.totals[at] -= i128::from(self.limits[to]);
            self.limits[to] = if self.soft[at] { whole[at] } else { (whole[at] - reserve[at]).max(0) };
            self.totals[at] += i128::from(self.limits[to]);
            let limit = self.limits[to];
            let scale = if limit == 0 { 0.0 } else { 1e6 / limit as f64 };
            self.stale |= scale != self.scales[to];
            self.scales[to] = scale;
        }
        let schedulability = host.as_ref().map_or(Schedulability::Lost, |host| host.schedulability);
        let presence = self.nodes[id.at()].host.is_some() != host.is_some();
        self.generation += u64::from(presence);
        self.unordered |= presence;
        self.stale |= presence || self.schedulabilities[id.at()] != schedulability;
        self.schedulabilities[id.at()] = schedulability;
        self.tainted[id.at()] = host.as_ref().is_some_and(|host| !host.taints.is_empty());
        self.nodes[id.at()].host = host;
        self.columns.set(id, &self.nodes[id.at()]);
    }

    /// Updates the sorted nodes, the schedulable nodes and the largest limits.
    pub(crate) fn refresh(&mut self) {
        if !std::mem::take(&mut self.stale) {
            return;
        }
        if std::mem::take(&mut self.unordered) {
            self.sort();
        }
        let size = self.resources.len();
        let most = |at: usize| self.order.iter().map(|node| self.limits[node.at() * size + at]).max().unwrap_or(0);
        let largest: Vec<i64> = (0..size).map(most).collect();
        self.generation += u64::from(largest != self.largest);
        self.largest = largest;
        let open = self.order.iter().copied().filter(|id| self.schedulabilities[id.at()] == Schedulability::Ready);
        self.open = open.collect();
    }

    fn sort(&mut self) {
        let nodes = &self.nodes;
        self.order.retain(|id| nodes[id.at()].host.is_some());
        let ranks = &self.ranks;
        let new = (0..nodes.len()).filter(|at| ranks[*at] == u32::MAX && nodes[*at].host.is_some()).map(NodeId::new);
        self.order.extend(new);
        // The nodes are nearly sorted already, which makes this sort fast.
        self.order.sort_by(|a, b| nodes[a.at()].name.cmp(&nodes[b.at()].name));
        self.ranks.fill(u32::MAX);
        for (rank, id) in self.order.iter().enumerate() {
            self.ranks[id.at()] = rank as u32;
        }
    }

    /// Returns the id of the service `name`, which need not be declared. Assigns an id on first use.
    pub(crate) fn intern_service(&mut self, name: &ServiceName) -> ServiceId {
        if let Some(known) = self.service_by_name.get(name) {
            return *known;
        }
        let id = ServiceId::new(self.services.len());
        self.services.push(Service::new(name.clone()));
        self.service_by_name.insert(name.clone(), id);
        id
    }

    pub(crate) fn find_service(&self, name: &ServiceName) -> Option<ServiceId> {
        self.service_by_name.get(name).copied()
    }

    /// Returns the id of the node `name`, if it was ever mentioned. The node need not exist.
    pub(crate) fn find_node(&self, name: &Name) -> Option<NodeId> {
        self.node_by_name.get(name).copied()
    }

    pub(crate) fn find_quota(&self, namespace: &Name) -> Option<QuotaId> {
        let find = |namespace: &Name| self.quotas.iter().position(|limits| limits.namespace == *namespace);
        let own = find(namespace)?;
        Some(QuotaId::new(self.quotas[own].team.as_ref().and_then(find).unwrap_or(own)))
    }

    /// Returns the existing nodes, sorted by name.
    pub(crate) fn order(&self) -> &[NodeId] {
        &self.order
    }

    /// Returns the position of `node` among the existing nodes, sorted by name.
    pub(crate) fn rank(&self, node: NodeId) -> u32 {
        self.ranks[node.at()]
    }

    /// Returns the schedulable nodes, sorted by name.
    pub(crate) fn schedulable_nodes(&self) -> &[NodeId] {
        &self.open
    }

    /// Returns the node's schedulability. A node that does not exist counts as lost.
    pub(crate) fn schedulability(&self, node: NodeId) -> Schedulability {
        self.schedulabilities[node.at()]
    }

    pub(crate) fn node(&self, node: NodeId) -> &Node {
        &self.nodes[node.at()]
    }

    pub(crate) fn name(&self, node: NodeId) -> &Name {
        &self.nodes[node.at()].name
    }

    /// Returns the allocatable amounts of `node`, by resource.
    pub(crate) fn limits(&self, node: NodeId) -> &[i64] {
        self.part(&self.limits, node)
    }

    /// Returns the total capacity of `node`, by resource.
    pub(crate) fn total_capacity(&self, node: NodeId) -> &[i64] {
        self.part(&self.whole, node)
    }

    /// Returns the amounts that `node` keeps in reserve, by resource.
    pub(crate) fn reserve(&self, node: NodeId) -> &[i64] {
        self.part(&self.reserves, node)
    }

    /// True if replicas may use the reserve of `resource`.
    pub(crate) fn is_soft(&self, resource: ResourceId) -> bool {
        self.soft[resource.at()]
    }

    /// Returns the factors that turn amounts into millionths of what replicas may use of `node`, by resource.
    pub(crate) fn scales(&self, node: NodeId) -> &[f64] {
        self.part(&self.scales, node)
    }

    fn part<'a, T>(&self, numbers: &'a [T], node: NodeId) -> &'a [T] {
        let size = self.resources.len();
        &numbers[node.at() * size..][..size]
    }

    pub(crate) fn column(&self, label: LabelId) -> &LabelColumn {
        self.columns.get(label)
    }

    pub(crate) fn service(&self, service: ServiceId) -> &Service {
        &self.services[service.at()]
    }

    /// Returns the dominant resource share of `need` relative to the whole fleet, in billionths.
    pub(crate) fn typical_share(&self, need: &[i64]) -> i64 {
        let share = |(need, all): (&i64, &i128)| i128::from(*need) * 1_000_000_000 / (*all).max(1);
        let largest = need.iter().zip(&self.totals).map(share).max().unwrap_or(0);
        i64::try_from(largest).unwrap_or(i64::MAX)
    }

    /// Returns a counter that advances whenever node ranks may have changed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// True if `node` is schedulable.
    pub(crate) fn is_schedulable(&self, node: NodeId) -> bool {
        self.schedulabilities[node.at()] == Schedulability::Ready
    }

    /// Returns the size of `node` in millionths of the largest node: the smaller of its relative CPU and its relative memory.
    pub(crate) fn size(&self, node: NodeId) -> i64 {
        let parts = self.limits(node).iter().zip(&self.largest).take(2).filter(|(_, largest)| **largest > 0);
        let parts = parts.map(|(limit, largest)| (*limit as f64 * 1e6 / *largest as f64) as i64);
        parts.min().unwrap_or(1_000_000)
    }

    /// True if `node` has any taint.
    pub(crate) fn is_tainted(&self, node: NodeId) -> bool {
        self.tainted[node.at()]
    }

    /// Returns the group of a replica; `None` if the replica is not desired.
    pub(crate) fn group_of(&self, key: ReplicaKey) -> Option<&Arc<Group>> {
        let service = self.service(key.service);
        service.replica(key.index).map(|replica| &service.groups[replica.group as usize])
    }

    /// Returns the replica's public id.
    pub(crate) fn replica_id(&self, key: ReplicaKey) -> ReplicaId {
        ReplicaId::new(self.service(key.service).name.clone(), key.index)
    }
}
