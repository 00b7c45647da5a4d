//! The engine interns its inputs into index-based tables (`world`) and schedules on a working copy of the placement (`state`).
//!
//! A scheduling pass has these steps:
//!
//! 1. `settle` evicts replicas that violate a hard rule on their node.
//! 2. `place` places pending replicas group by group. `preempt` evicts lower-priority replicas for them.
//! 3. `fit` repacks other replicas to free capacity. `backtrack` searches exhaustively if the problem is small.
//! 4. `improve` optimizes the layout, if the caller requests it.
//! 5. `report` returns the changes with their reasons. `exclusions` finds the rules that make a replica unschedulable.
//!
//! The working copy is then rolled back, until the caller reports that the changes were applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_optimizer::{Annealing, Solver};
use icefield_spec::{Amount, Bytes, Cpu, Name, Quota, ReplicaIndex, ServiceName, Size};

use crate::{Assignment, Change, ChangeKind, Demand, Explanation, Host, Objective, Placement, ReplicaId, Solution};

mod backtrack;
mod branch;
mod change_log;
mod column;
mod compile;
mod daemon;
mod eviction_reason;
mod exclusions;
mod explain;
mod fit;
mod fit_index;
mod gang;
mod group;
mod id;
mod id_map;
mod improve;
mod lower;
mod node;
mod place;
mod placement_order;
mod port_set;
mod preempt;
mod queue;
mod quota_usage;
mod report;
mod resource;
mod service;
mod settle;
mod state;
mod subset;
mod tally;
mod update;
mod work_queue;
mod world;

pub(crate) use column::LabelColumn;
use eviction_reason::Evictions;
pub(crate) use group::Group;
pub(crate) use id::{DomainId, LabelId, NodeId, QuotaId, ReplicaKey, ResourceId, ServiceId};
pub use improve::{Cost, Effort, Improvement, Progress, SolverResult};
use resource::Resources;
pub(crate) use state::State;
pub(crate) use subset::ReplicaSubset;
pub(crate) use world::World;

/// The maximum number of repacking attempts.
const MAX_ROUNDS: usize = 4;

/// Converts free amounts, which may be negative, into a size.
fn free_size(free: impl Fn(ResourceId) -> i128) -> Size {
    let amount = |resource| u64::try_from(free(resource)).unwrap_or(0);
    Size { cpu: Cpu::from_millis(amount(ResourceId::CPU)), memory: Bytes::new(amount(ResourceId::MEMORY)) }
}

/// The scheduler: decides where replicas run.
///
/// A running replica moves only if it violates a hard rule, never just because another node is better. A pending replica goes to the
/// highest-scoring node that passes every hard rule. Ties are broken by node name.
///
/// The engine indexes its inputs incrementally, so a small change is cheap even in a large fleet. It is deterministic: results depend only
/// on the current inputs, not on update order or earlier results.
#[derive(Debug, Default)]
pub struct Engine {
    hosts: BTreeMap<Name, Arc<Host>>,
    services: BTreeMap<ServiceName, Vec<Arc<Demand>>>,
    current: Placement,
    quotas: BTreeMap<Name, Quota>,
    objective: Objective,
    /// Placed replicas that are no longer desired.
    obsolete: BTreeSet<ReplicaId>,
    /// The indexed form of the inputs above. Built lazily, and dropped when a change would invalidate the indexes.
    state: Option<State>,
}

impl Engine {
    /// Creates an engine without nodes and services.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds or updates a node.
    pub fn set_host(&mut self, host: Host) {
        let name = host.name.clone();
        let host = Arc::new(host);
        if let Some(state) = &mut self.state {
            let resources = &state.world.resources;
            if resources.includes(&host.resources) && resources.includes(&host.reserve.resources) {
                state.set_host(&name, Some(Arc::clone(&host)), &self.current);
            } else {
                self.state = None;
            }
        }
        self.hosts.insert(name, host);
    }

    /// Removes a node. The replicas on it become unplaced.
    pub fn remove_host(&mut self, name: &Name) {
        if self.hosts.remove(name).is_some()
            && let Some(state) = &mut self.state
        {
            state.set_host(name, None, &self.current);
        }
    }

    /// Sets all demands of a service. An empty `demands` removes the service.
    ///
    /// If two demands ask for the same index, the first one gets it.
    pub fn set_service(&mut self, service: ServiceName, demands: Vec<Demand>) {
        let demands: Vec<Arc<Demand>> = demands.into_iter().map(Arc::new).collect();
        if let Some(state) = &mut self.state {
            if demands.iter().all(|demand| state.world.resources.includes(&demand.resources)) {
                state.set_service(&service, demands.clone(), &self.current);
                self.obsolete.retain(|id| id.service != service);
                let replicas = state.world.find_service(&service).map(|id| state.world.service(id));
                let desired = |index: ReplicaIndex| replicas.is_some_and(|known| known.replica(index).is_some());
                let left = self.current.service(service.as_str()).filter(|(index, _)| !desired(*index));
                self.obsolete.extend(left.map(|(index, _)| ReplicaId::new(service.clone(), index)));
            } else {
                self.state = None;
            }
        }
        if demands.is_empty() {
            self.services.remove(&service);
        } else {
            self.services.insert(service, demands);
        }
    }

    /// Sets the resource quota of a namespace. `None` removes it.
    pub fn set_quota(&mut self, namespace: Name, quota: Option<Quota>) {
        let before = match quota.clone() {
            Some(quota) => self.quotas.insert(namespace, quota),
            None => self.quotas.remove(&namespace),
        };
        if before != quota {
            self.state = None;
        }
    }

    /// Sets the cluster-wide optimization objective.
    pub fn set_objective(&mut self, objective: Objective) {
        if self.objective != objective {
            self.objective = objective;
            self.state = None;
        }
    }

    /// Sets the current assignment of `replica`; `None` if it is unplaced.
    pub fn set_replica(&mut self, replica: ReplicaId, assignment: Option<Assignment>) {
        let is_placed = assignment.is_some();
        match assignment {
            Some(assignment) => self.current.insert(replica.clone(), assignment),
            None => self.current.remove(&replica),
        };
        let Some(state) = &mut self.state else { return };
        state.set_replica(&replica.service, replica.index, &self.current);
        if is_placed && !state.is_desired(&replica) {
            self.obsolete.insert(replica);
        } else {
            self.obsolete.remove(&replica);
        }
    }

    /// Records that `changes` were applied.
    pub fn accept(&mut self, changes: &[Change]) {
        for change in changes {
            let to = match &change.kind {
                ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => Some(to.clone()),
                ChangeKind::Remove { .. } => None,
            };
            self.set_replica(change.replica.clone(), to);
        }
    }

    /// Sets the current assignments of all replicas.
    pub fn set_placement(&mut self, placement: &Placement) {
        self.current = placement.clone();
        self.state = None;
    }

    /// Returns the changes that meet every demand as well as possible.
    pub fn solve(&mut self) -> Solution {
        self.with_decision(|state, current, obsolete, evictions| report::report(state, current, obsolete, evictions))
    }

    /// Returns the unallocated CPU and memory of `node`, excluding its reserve.
    pub fn free_capacity(&mut self, node: &Name) -> Size {
        let state = self.built();
        let Some(node) = state.world.find_node(node) else { return Size::default() };
        free_size(|resource| {
            let reserve = if state.world.is_soft(resource) { state.world.reserve(node)[resource.at()] } else { 0 };
            i128::from(state.free(node)[resource.at()]) - i128::from(reserve)
        })
    }

    /// Returns the namespace whose quota `namespace` counts towards, and the CPU and the memory that are left of it. Returns `None`
    /// without a quota.
    pub fn remaining_quota(&mut self, namespace: &Name) -> Option<(Name, Size)> {
        let state = self.built();
        let quota = state.world.find_quota(namespace)?;
        let limits = &state.world.quotas[quota.at()];
        let left = |resource: ResourceId| {
            let most = limits.amounts[resource.at()].unwrap_or(i64::MAX);
            i128::from(most) - state.used(quota).amounts[resource.at()]
        };
        Some((limits.namespace.clone(), free_size(left)))
    }

    fn built(&mut self) -> &State {
        let state = self.state.take().unwrap_or_else(|| self.build());
        self.state.insert(state)
    }

    /// Searches for a better placement than that of [`Self::solve`], for as long as `effort` allows, and passes each
    /// new best one to `progress`. Replicas that could stay may move, if that gains more than it costs.
    pub fn improve(&mut self, effort: &Effort<'_>, progress: &mut dyn FnMut(&Progress)) -> Improvement {
        self.improve_and_report(&[&Annealing], effort, progress)
    }

    /// Like [`Self::improve`], but runs several solvers in parallel and takes the best valid placement. The earlier solver wins ties.
    ///
    /// The solvers share the threads, but each gets at least one, and all of the steps. None is trusted: a placement is rejected if it
    /// violates a rule or does not have the cost that its solver claims.
    pub fn improve_with(&mut self, solvers: &[&dyn Solver], effort: &Effort<'_>) -> Improvement {
        self.improve_and_report(solvers, effort, &mut |_| ())
    }

    /// Returns the problem that [`Self::improve_with`] gives its solvers, and the layout that they start from. The numbering of
    /// nodes and replicas depends only on their names. Returns `None` if the costs overflow 64 bits.
    pub fn search_problem(&mut self) -> Option<(icefield_optimizer::Problem, Vec<Option<u32>>)> {
        let lowered = self.with_decision(|state, _, _, _| lower::lower(state, lower::Purpose::Improve))?;
        Some((lowered.problem, lowered.layout))
    }

    fn improve_and_report(
        &mut self,
        solvers: &[&dyn Solver],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Improvement {
        self.with_decision(|state, current, obsolete, evictions| {
            let improve::Gain { before, after, steps, results, winner } =
                improve::improve(state, solvers, effort, evictions, progress);
            settle::keep_ports(state, current);
            let Solution { changes, unplaced } = report::report(state, current, obsolete, evictions);
            Improvement { changes, unplaced, before, after, steps, results, winner }
        })
    }

    /// Explains where `replica` is, or would be after [`Self::solve`], and why. Returns `None` if no demand asks for it.
    pub fn explain(&mut self, replica: &ReplicaId) -> Option<Explanation> {
        self.with_decision(|state, _, _, _| {
            let service = state.world.find_service(&replica.service)?;
            explain::explain(state, ReplicaKey { service, index: replica.index })
        })
    }

    /// Explains every desired replica of `service`, ordered by index, like [`Self::explain`] but with a single decision.
    pub fn explain_service(&mut self, service: &ServiceName) -> Vec<Explanation> {
        self.with_decision(|state, _, _, _| {
            let Some(service) = state.world.find_service(service) else { return Vec::new() };
            let indexes: Vec<ReplicaIndex> =
                state.world.service(service).replicas.iter().map(|replica| replica.index).collect();
            let keys = indexes.into_iter().map(|index| ReplicaKey { service, index });
            keys.filter_map(|key| explain::explain(state, key)).collect()
        })
    }

    /// Returns the other nodes that `replica` could move to without violating a rule or losing a preference. A loss of less than one point
    /// is allowed, so the layout score is ignored. No scheduling pass runs, so the placement must be up to date.
    pub fn equally_good_nodes(&mut self, replica: &ReplicaId) -> Vec<Name> {
        let mut state = self.state.take().unwrap_or_else(|| self.build());
        state.begin();
        let key =
            state.world.find_service(&replica.service).map(|service| ReplicaKey { service, index: replica.index });
        let nodes = key.and_then(|key| explain::equally_good_nodes(&mut state, key));
        state.undo();
        self.state = Some(state);
        nodes.unwrap_or_default()
    }

    /// Runs a full scheduling pass, calls `read` with the resulting state, then rolls the pass back.
    fn with_decision<T>(
        &mut self,
        read: impl FnOnce(&mut State, &Placement, &BTreeSet<ReplicaId>, &mut Evictions) -> T,
    ) -> T {
        let mut state = self.state.take().unwrap_or_else(|| self.build());
        let mut evictions = Evictions::new();
        state.begin();
        settle::settle(&mut state, &self.current, &mut evictions);
        place::place(&mut state, &mut evictions);
        for _ in 0..MAX_ROUNDS {
            if !fit::fit(&mut state, &mut evictions) {
                break;
            }
            // The moves may have freed capacity for more replicas.
            place::place(&mut state, &mut evictions);
        }
        settle::keep_ports(&mut state, &self.current);
        let nothing_left = evictions.is_empty();
        let result = read(&mut state, &self.current, &self.obsolete, &mut evictions);
        state.undo();
        if nothing_left {
            // No replica had to leave its node, so no node violates a rule.
            state.work_queue.nodes.clear();
            // A replica's affinity may have been satisfied only by the pass that was just rolled back.
            let services = std::mem::take(&mut state.work_queue.services);
            state.work_queue.services =
                services.into_iter().filter(|service| state.any_violates_affinity(*service)).collect();
        }
        self.state = Some(state);
        result
    }

    /// Rebuilds the state from the current inputs.
    fn build(&mut self) -> State {
        let amounts = self.hosts.values().map(|host| &host.reserve.resources);
        let quotas = self.quotas.values().map(|quota| &quota.resources);
        let demands = self.services.values().flatten().map(|demand| &**demand);
        let objective: BTreeMap<String, Amount> = self.objective.resources().collect();
        let others = amounts.chain(quotas).chain([&objective]);
        let resources = Resources::new(self.hosts.values().map(|host| &**host), demands, others);
        let mut state = State::new(World::new(resources, self.objective.clone(), &self.quotas));
        for (name, host) in &self.hosts {
            state.set_host(name, Some(Arc::clone(host)), &self.current);
        }
        for (name, demands) in &self.services {
            state.set_service(name, demands.clone(), &self.current);
        }
        let left = self.current.iter().map(|(id, _)| id).filter(|id| !state.is_desired(id));
        self.obsolete = left.collect();
        state
    }
}
