use std::fmt;
use std::sync::Arc;

use icefield_spec::{IMPLIED_LABELS, Layout, Port, PortClaim, ReplicaIndex};

use super::id::{NodeId, QuotaId, ServiceId};
use super::resource::Amounts;
use super::state::State;
use super::world::World;
use crate::Demand;
use crate::rules::{AppliesTo, HardRule, SoftRule};

/// Identical replicas: one demand of one service, with its compiled rules.
pub(crate) struct Group {
    pub(crate) service: ServiceId,
    pub(crate) demand: Arc<Demand>,
    pub(crate) need: Amounts,
    /// The ports of each replica, in the order of their names.
    pub(crate) ports: Vec<Port>,
    /// The fixed ports.
    pub(crate) fixed: Vec<PortClaim>,
    /// The number of dynamic ports.
    pub(crate) dynamic: u32,
    /// The quota that the replicas count towards.
    pub(crate) quota: Option<QuotaId>,
    /// The services that have anti-affinity with this one.
    pub(crate) anti_affine_services: Vec<ServiceId>,
    /// The hard rules, in the order in which reasons are reported.
    pub(crate) hard: Vec<Box<dyn HardRule>>,
    /// The soft rules.
    pub(crate) soft: Vec<Box<dyn SoftRule>>,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("demand", &self.demand).finish_non_exhaustive()
    }
}

impl Group {
    /// Creates the group of `demand`, still without rules.
    pub(crate) fn new(service: ServiceId, demand: Arc<Demand>, need: Amounts, quota: Option<QuotaId>) -> Self {
        let ports: Vec<Port> = demand.ports.values().copied().collect();
        let fixed: Vec<PortClaim> = ports.iter().filter_map(|port| port.fixed_claim()).collect();
        let dynamic = (ports.len() - fixed.len()) as u32;
        Self {
            service,
            demand,
            need,
            ports,
            fixed,
            dynamic,
            quota,
            anti_affine_services: Vec::new(),
            hard: Vec::new(),
            soft: Vec::new(),
        }
    }

    /// True if every hard rule admits one more replica on `node`.
    pub(crate) fn passes_hard_rules(&self, state: &State, node: NodeId) -> bool {
        self.hard.iter().all(|rule| rule.admits(state, node))
    }

    /// True if `node` is schedulable and passes all hard rules that do not depend on other replicas.
    pub(crate) fn passes_static_rules(&self, state: &State, node: NodeId) -> bool {
        state.world.is_schedulable(node) && self.hard.iter().all(|rule| !rule.is_static() || rule.admits(state, node))
    }

    /// True if only other replicas block this one: the quota allows it, and it would fit on an empty node. False for a gang, because
    /// repacking places replicas one at a time.
    pub(crate) fn is_blocked_by_others(&self, state: &State, index: ReplicaIndex) -> bool {
        let within = |node: &NodeId| self.need.iter().zip(state.world.limits(*node)).all(|(need, limit)| need <= limit);
        let may_be = |node: &NodeId| self.pinned_node(state, index).is_none_or(|pin| pin == *node) && within(node);
        !self.demand.rules.gang
            && self.remaining_replica_quota(state) > 0
            && state.world.schedulable_nodes().iter().any(|node| may_be(node) && self.passes_static_rules(state, *node))
    }

    /// Returns the node that a replica is pinned to, if there is one. The id matches no node if the node is unknown.
    pub(crate) fn pinned_node(&self, state: &State, index: ReplicaIndex) -> Option<NodeId> {
        let pin = self.demand.pins.get(&index)?;
        Some(state.world.find_node(pin).unwrap_or(NodeId(u32::MAX)))
    }

    /// Returns the number of further replicas that the quota allows.
    pub(crate) fn remaining_replica_quota(&self, state: &State) -> u64 {
        let Some(quota) = self.quota else { return u64::MAX };
        let limits = &state.world.quotas[quota.at()];
        let used = state.used(quota);
        let replicas = limits.replicas.map_or(u64::MAX, |most| u64::from(most).saturating_sub(used.replicas));
        let amounts = limits.amounts.iter().zip(&used.amounts).zip(&self.need);
        let left = amounts.filter_map(|((most, used), need)| {
            let left = i128::from((*most)?) - used;
            (*need > 0).then(|| u64::try_from(left / i128::from(*need)).unwrap_or(0))
        });
        left.fold(replicas, u64::min)
    }

    /// Returns the sign of [`Self::weight_on`].
    pub(crate) fn fill_sign(&self) -> i64 {
        match self.demand.rules.layout {
            Layout::Balanced => 1,
            Layout::Packed => -1,
            Layout::Any => 0,
        }
    }

    /// Returns the schedulable nodes on which every hard rule admits one more, sorted by name. Rules that may admit a rejected node
    /// later, while more identical replicas are placed, are applied only if `all_rules` is true.
    pub(crate) fn candidates(&self, state: &State, all_rules: bool) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = state.world.schedulable_nodes().to_vec();
        for rule in self.hard.iter().filter(|rule| all_rules || !rule.may_admit_later()) {
            if nodes.is_empty() {
                break;
            }
            rule.retain_admitted(state, &mut nodes);
        }
        nodes
    }

    /// Returns the first rule that a replica would break by staying on `node`. The replica must not be counted there now.
    pub(crate) fn violated_rule(&self, state: &State, node: NodeId) -> Option<&dyn HardRule> {
        let broken = self.hard.iter().find(|rule| rule.applies_to() == AppliesTo::All && !rule.admits(state, node));
        broken.map(|rule| &**rule as &dyn HardRule)
    }

    /// True if a replica that stays on `node` violates a rule together with replicas on other nodes.
    pub(crate) fn violates_cross_node_rule(&self, state: &State, node: NodeId) -> bool {
        let spanning = self.hard.iter().filter(|rule| rule.spans_nodes() && rule.applies_to() == AppliesTo::All);
        spanning.into_iter().any(|rule| !rule.admits(state, node))
    }

    /// True if a replica can be evicted because other replicas left or are missing, not only because others arrived.
    pub(crate) fn depends_on_others(&self) -> bool {
        self.hard.iter().any(|rule| rule.applies_to() == AppliesTo::AllOncePlaced || rule.depends_on_unplaced())
    }

    /// True if a replica that stays on `node` would violate an affinity rule.
    pub(crate) fn violates_affinity(&self, state: &State, node: NodeId) -> bool {
        self.hard.iter().any(|rule| rule.applies_to() == AppliesTo::AllOncePlaced && !rule.admits(state, node))
    }

    /// Returns the largest share of any resource of `node` that one replica needs, in millionths.
    pub(crate) fn share_of(&self, world: &World, node: NodeId) -> i64 {
        let shares = self.need.iter().zip(world.scales(node)).map(|(need, scale)| (*need as f64 * scale) as i64);
        shares.max().unwrap_or(0)
    }

    /// Returns a replica's weight in the cost of a full node: its share of the node in millionths. It is negative if
    /// the service is packed, and 0 if its layout does not matter.
    pub(crate) fn weight_on(&self, world: &World, node: NodeId) -> i64 {
        match self.fill_sign() {
            0 => 0,
            sign => sign * self.share_of(world, node),
        }
    }

    /// True if a remedy may be to give a node without `label` a value of its own: users can set the label, and the
    /// service does not require its absence.
    pub(crate) fn may_suggest_label(&self, label: &str) -> bool {
        let required = self.demand.rules.require.get(label);
        !IMPLIED_LABELS.contains(&label) && required.is_none_or(|condition| condition.exists != Some(false))
    }

    /// True if the service has a condition on `label`.
    pub(crate) fn requires(&self, label: &str) -> bool {
        self.demand.rules.require.contains_key(label)
    }
}
