//! The placement rules, one per file: the check or the points, the messages, and the tests.
//!
//! Each rule is compiled once per group of identical replicas, then evaluated for many nodes. Hard rules filter nodes; soft rules score
//! them.

mod affinity;
mod anti_affinity;
mod architecture;
mod balance;
mod capacity;
mod driver;
mod driver_check;
mod dynamic_ports;
mod evenness;
mod fixed_port;
mod layout;
mod max_skew;
mod min_domains;
mod no_server;
mod one_per_node;
mod pin;
mod prefer;
mod privilege;
mod quota;
mod require;
mod reserve;
mod schedulability;
mod service;
mod spread_max;
mod taint;
mod traffic;

use crate::engine::{Group, LabelId, NodeId, ReplicaSubset, State, World};
pub(crate) use evenness::spread_penalty;
pub(crate) use layout::Fill;
pub(crate) use pin::Pin;
pub(crate) use service::ServiceRules;
pub(crate) use traffic::Traffic;

/// One point, in fixed-point billionths. Scores are integers, so that sums are order-independent.
pub(crate) const POINT: i64 = 1_000_000_000;

/// A constraint that filters nodes.
pub(crate) trait HardRule: Send + Sync {
    fn kind(&self) -> crate::RuleKind {
        crate::RuleKind::Other
    }

    /// Returns the rule's name, such as `"require disk=ssd"`.
    fn name(&self, world: &World) -> String;

    /// True if one more replica of the group may be on `node`.
    fn admits(&self, state: &State, node: NodeId) -> bool;

    /// Removes the nodes that the rule rejects from `nodes`, all of which are schedulable.
    fn retain_admitted(&self, state: &State, nodes: &mut Vec<NodeId>) {
        nodes.retain(|node| self.admits(state, *node));
    }

    /// Returns the replicas that the rule applies to.
    fn applies_to(&self) -> AppliesTo {
        AppliesTo::All
    }

    /// True if a rejected node can be admitted later, after more replicas of the group were placed on other nodes.
    fn may_admit_later(&self) -> bool {
        false
    }

    /// Returns a version that changes whenever rejected nodes may have become feasible; see [`Self::may_admit_later`].
    fn feasibility_version(&self, _state: &State) -> u64 {
        0
    }

    /// True if replicas of other services can cause the rejection, so that evicting them can help.
    fn helped_by_eviction(&self) -> bool {
        false
    }

    /// True if the result also depends on replicas on other nodes.
    fn spans_nodes(&self) -> bool {
        false
    }

    /// True if the result also depends on how many replicas of the service are still unplaced.
    fn depends_on_unplaced(&self) -> bool {
        false
    }

    /// True if the result depends only on the node's attributes, not on any replica.
    fn is_static(&self) -> bool {
        false
    }

    /// True if no change makes a node acceptable that the rule excludes, so that the remedies of other rules would mislead.
    fn is_beyond_repair(&self) -> bool {
        false
    }

    /// Caches what the rule needs while its group is placed.
    fn prepare(&self, _state: &mut State) {}

    /// Returns the label that the rule is about, if any.
    fn label(&self) -> Option<LabelId> {
        None
    }

    /// Returns the reason why a replica that was on `node` cannot stay.
    fn eviction_reason(&self, state: &State, node: NodeId) -> String;

    /// Returns how far `node` is from being admitted, in the rule's own unit.
    fn distance(&self, _state: &State, _node: NodeId) -> u64 {
        0
    }

    /// Returns the smallest change after which the rule admits the node. If an earlier violated rule is about the same label, the earlier
    /// rule's remedy must satisfy both.
    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy;

    /// True if the remedies of other rules for `node` can change whether this rule admits it. `relabelled` is true if
    /// one of them changes this rule's label. In that case [`Self::extra_remedy`] is used instead of [`Self::remedy`].
    fn affected_by_remedies(&self, _state: &State, _node: NodeId, _relabelled: bool) -> bool {
        false
    }

    /// Returns the change that is needed in addition to the remedies of other rules, if any.
    fn extra_remedy(&self, excluded: &ExcludedNode<'_>, _relabelled: bool) -> Option<Remedy> {
        Some(self.remedy(excluded))
    }

    /// Evaluates the rule for a hypothetical empty copy of `node`.
    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        if self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

/// The replicas that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppliesTo {
    /// Only replicas that are being scheduled.
    Scheduling,
    /// Replicas being scheduled, and running ones once everything else is placed.
    AllOncePlaced,
    /// Replicas being scheduled, and running ones.
    All,
}

/// A suggested change that would make a node feasible for a replica.
pub(crate) struct Remedy {
    pub(crate) text: String,
    pub(crate) new_node: NewNodeValue,
}

/// The value of adding another node like the one in question, compared with the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NewNodeValue {
    /// Adding a node is unnecessary: the suggested fix is enough.
    Excessive,
    /// Adding a node is as good as the suggested fix.
    Equal,
    /// Adding a node is better than the suggested fix.
    Better,
}

/// The feasibility of a new, empty node like the excluded one.
pub(crate) enum SimilarNode {
    Admitted,
    /// Admitted if it has more of something. The text follows `"at least"`, as in `"5 cpu"`.
    WithMore(String),
    Rejected,
}

/// A node that a rule excludes for the replicas of a group.
pub(crate) struct ExcludedNode<'s> {
    pub(crate) state: &'s State,
    pub(crate) group: &'s Group,
    pub(crate) node: NodeId,
    /// True if no other rule excludes the node.
    pub(crate) only_rule: bool,
}

impl ExcludedNode<'_> {
    fn node_name(&self) -> &str {
        self.state.world.name(self.node).as_str()
    }
}

impl Remedy {
    fn new(text: impl Into<String>, new_node: NewNodeValue) -> Self {
        Self { text: text.into(), new_node }
    }
}

/// A rule's scores for the domains of a label.
pub(crate) struct ByDomain {
    pub(crate) label: LabelId,
    /// The score of the nodes in each domain.
    pub(crate) inside: Vec<i64>,
    /// The score of nodes without the label.
    pub(crate) outside: i64,
}

/// A preference that scores nodes.
pub(crate) trait SoftRule: Send + Sync {
    /// Returns the rule's name, such as `"prefer zone=a"`.
    fn name(&self, world: &World) -> String;

    /// Returns the points of `node`, in billionths: the amount by which one more replica there improves the whole
    /// placement under this rule. While replicas are only added, the points of nodes that get none must not rise.
    fn points(&self, state: &State, node: NodeId) -> i64;

    /// Adds the rule's points for each of `nodes` to `points`.
    fn add(&self, state: &State, nodes: &[NodeId], points: &mut [i64]) {
        for (node, points) in nodes.iter().zip(points) {
            *points = points.saturating_add(self.points(state, *node));
        }
    }

    /// Returns the points by domain, if the rule depends only on one label's domain and there are few domains.
    fn by_domain(&self, _state: &State) -> Option<ByDomain> {
        None
    }

    /// Returns an upper bound for the points of any node, if one is cheap to compute.
    fn upper_bound(&self, state: &State) -> Option<i64>;

    /// True if the score depends only on the node and the replica's size.
    fn depends_only_on_size(&self) -> bool {
        false
    }

    /// Returns a human-readable reason for the score.
    fn score_reason(&self, state: &State, node: NodeId) -> String;

    /// Returns the label whose domains share their points: a replica on one node then changes the points of all nodes
    /// in its domain. `None` if it changes the points of that node only.
    fn shared_label(&self, _world: &World) -> Option<LabelId> {
        None
    }
}

/// Compiles the rules of `group`. The hard rules are in the order in which reasons are reported: first those that do
/// not depend on other replicas, then those about other services, then those about the service itself.
pub(crate) fn compile(state: &mut State, group: &mut Group, service: &ServiceRules) {
    let demand = std::sync::Arc::clone(&group.demand);
    let rules = &demand.rules;
    let subset = ReplicaSubset::of(&demand, service.has_parallel_set);
    let spreads = service.spreads(&demand);
    let mut hard: Vec<Box<dyn HardRule>> = Vec::new();
    hard.extend(schedulability::compile(demand.survives_loss).map(boxed));
    hard.push(boxed(taint::Taint::new(&rules.tolerate)));
    hard.extend(no_server::compile(group, &state.world).map(boxed));
    hard.extend(demand.driver.as_deref().map(driver::Driver::new).map(boxed));
    hard.extend(demand.driver.clone().map(driver_check::DriverCheck).map(boxed));
    hard.extend(demand.systems.clone().map(architecture::Architecture).map(boxed));
    hard.extend(demand.privileges.iter().cloned().map(privilege::Privilege::new).map(boxed));
    for (label, condition) in &rules.require {
        let id = state.world.columns.intern(label, &state.world.nodes);
        let limit = spreads.limits.iter().find(|limit| limit.has_label(id)).cloned();
        hard.push(boxed(require::Require::new(label, condition, id, state.world.column(id), limit)));
    }
    hard.extend(quota::compile(group, &state.world).into_iter().map(boxed));
    hard.extend(capacity::compile(group, &state.world).map(boxed));
    hard.extend(fixed_port::compile(&group.fixed).map(boxed));
    if group.dynamic > 0 {
        hard.push(boxed(dynamic_ports::DynamicPorts::new(group.dynamic, &group.fixed)));
    }
    hard.extend(service.near.iter().cloned().map(boxed));
    hard.extend(service.apart.iter().cloned().map(boxed));
    if service.one_per_node {
        hard.push(boxed(one_per_node::OnePerNode::new(group.service)));
    }
    hard.extend(spreads.limits.iter().cloned().map(boxed));
    hard.extend(spreads.skews.iter().cloned().map(boxed));
    hard.extend(spreads.domains.iter().cloned().map(boxed));
    group.hard = hard;

    let mut soft: Vec<Box<dyn SoftRule>> = Vec::new();
    for (position, rule) in rules.spread.iter().enumerate() {
        let label = state.world.columns.intern(&rule.label, &state.world.nodes);
        let step = spread_penalty(rule, position);
        if step > 0 {
            let slot = state.count_by(group.service, subset, label);
            soft.push(Box::new(evenness::Evenness::new(group.service, subset, label, slot, step)));
        }
    }
    for rule in &rules.prefer {
        let label = state.world.columns.intern(&rule.label, &state.world.nodes);
        soft.push(Box::new(prefer::Prefer::new(rule, label)));
    }
    soft.extend(service.traffic.iter().cloned().map(|rule| Box::new(rule) as Box<dyn SoftRule>));
    soft.extend(reserve::compile(group, &state.world).into_iter().map(|rule| Box::new(rule) as Box<dyn SoftRule>));
    soft.extend(balance::compile(group, &state.world).into_iter().map(|rule| Box::new(rule) as Box<dyn SoftRule>));
    soft.extend(layout::Fill::new(group).map(|rule| Box::new(rule) as Box<dyn SoftRule>));
    group.soft = soft;
}

fn boxed(rule: impl HardRule + 'static) -> Box<dyn HardRule> {
    Box::new(rule)
}
