//! Node records, and the actions on them: cordon, drain, uncordon and remove.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{Capacity, NodeAction, NodeInfo};
use icefield_pki::Identity;
use icefield_plan::{GenerationNumber, NodeLink, ReplicaId};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, NodeEvent};
use crate::state::{Effect, NodeRejection, NotFound, Rejection, State};

/// The cluster's record of a node whose agent has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The address of the node's replicas.
    pub address: String,
    /// The URL of the agent's own API.
    pub api: String,
    /// The node's connection to the cluster network.
    #[serde(default, skip_serializing_if = "NodeLink::is_default")]
    pub link: NodeLink,
    /// The index of its subnet; `None` once another node has taken it over from a removed one.
    pub subnet: Option<u32>,
    /// The index of each sandbox's address within the subnet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_addresses: BTreeMap<ReplicaId, u32>,
    /// The machine's capacity.
    pub capacity: Capacity,
    /// The agent's drivers.
    pub drivers: Vec<String>,
    /// The node's software and architecture.
    #[serde(default, skip_serializing_if = "NodeInfo::is_empty")]
    pub info: Arc<NodeInfo>,
    /// The time when the agent was started, by its own clock.
    pub started: Timestamp,
    /// True if the node was declared lost.
    pub lost: bool,
    /// True if an operator has removed the node: it counts as lost until another agent joins. The record stays, because
    /// the numbers of generations must not start again.
    pub removed: bool,
    /// True if the node is cordoned and accepts no new replicas.
    pub cordoned: bool,
    /// True if the node is being drained.
    pub draining: bool,
    /// True if its drain ignores the disruption budgets of services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// The grade of its clock; `None` if it has no time source, or has not reported since it got one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<crate::state::ClockGrade>,
    /// The number of the newest generation.
    pub generation: GenerationNumber,
    /// The hash of the newest generation's config; `None` if no spec has declared the node yet.
    pub hash: Option<icefield_spec::Revision>,
}

impl State {
    /// Returns the nodes that have joined but whose agents have not registered since: they have a certificate, and no
    /// record or only one from before they were removed.
    pub fn unseen_nodes(&self) -> impl Iterator<Item = &Name> {
        let nodes = self.trust.enrolled.keys().filter_map(|identity| match identity {
            Identity::Node(name) => Some(name),
            Identity::Server(_) => None,
        });
        nodes.filter(|name| self.nodes.get(*name).is_none_or(|record| record.removed))
    }

    /// Returns true if `node` is one of [`Self::unseen_nodes`].
    pub fn is_unseen_node(&self, node: &Name) -> bool {
        self.trust.enrolled.contains_key(&Identity::Node(node.clone()))
            && self.nodes.get(node).is_none_or(|record| record.removed)
    }

    /// Returns true if `replica` is on a node whose drain ignores the disruption budget.
    pub(crate) fn is_force_drained(&self, replica: &ReplicaId) -> bool {
        let node = self.placed.get(replica).and_then(|assignment| self.nodes.get(&assignment.node));
        node.is_some_and(|record| record.draining && record.forced)
    }

    pub(in crate::state) fn node(
        &mut self,
        at: Timestamp,
        node: &Name,
        action: NodeAction,
    ) -> Result<Effect, Rejection> {
        let declared = self.declares(node.as_str());
        if matches!(action, NodeAction::Remove | NodeAction::ForceRemove) && self.is_unseen_node(node) {
            Arc::make_mut(&mut self.trust).remove_member(&Identity::Node(node.clone()), at);
            self.log(at, EventDetails::Node { node: node.clone(), event: NodeEvent::RemovedUnseen });
            return Ok(Effect::Noted);
        }
        let Some(record) = self.nodes.get_mut(node) else {
            return Err(match declared {
                true => NodeRejection::NotJoined { node: node.clone() }.into(),
                false => NotFound::Node(node.clone()).into(),
            });
        };
        let before = (record.cordoned, record.draining, record.forced);
        let event = match action {
            NodeAction::Remove | NodeAction::ForceRemove => {
                return self.remove_node(at, node, action == NodeAction::ForceRemove);
            }
            _ if record.removed => return Err(NodeRejection::Removed { node: node.clone() }.into()),
            NodeAction::Rollback => return self.roll_back_node(at, node),
            NodeAction::Cordon => {
                record.cordoned = true;
                NodeEvent::Cordoned
            }
            NodeAction::Drain | NodeAction::ForceDrain => {
                record.draining = true;
                record.forced = action == NodeAction::ForceDrain;
                NodeEvent::Draining
            }
            NodeAction::Uncordon => {
                record.cordoned = false;
                record.draining = false;
                record.forced = false;
                NodeEvent::Uncordoned
            }
        };
        if before == (record.cordoned, record.draining, record.forced) {
            return Ok(Effect::Nothing);
        }
        if action == NodeAction::Uncordon && self.forbid_restart(node) {
            self.refresh_node_configs([node]);
        }
        self.log(at, EventDetails::Node { node: node.clone(), event });
        Ok(Effect::Basis)
    }

    fn remove_node(&mut self, at: Timestamp, node: &Name, force: bool) -> Result<Effect, Rejection> {
        let on_it = self.placed.on_node(node.as_str()).count();
        let Some(record) = self.nodes.get_mut(node).filter(|record| !record.removed) else {
            return Ok(Effect::Nothing);
        };
        let is_empty = record.draining && on_it == 0;
        if !(force || record.lost || is_empty) {
            let draining = record.draining;
            let replicas = on_it as u64;
            return Err(NodeRejection::NotDrained { node: node.clone(), draining, replicas }.into());
        }
        record.removed = true;
        record.lost = true;
        record.cordoned = false;
        record.draining = false;
        self.unreachable.remove(node);
        self.forget_node_of_bases(node);
        self.replace_backups_on(node, at);
        if !self.trust.is_empty() {
            // The machine must not come back without a new join token.
            Arc::make_mut(&mut self.trust).remove_member(&Identity::Node(node.clone()), at);
        }
        self.log(at, EventDetails::Node { node: node.clone(), event: NodeEvent::Removed });
        Ok(Effect::Basis)
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;

    use crate::state::sample::{Sample, name, rejection_message, spec, time};
    use crate::state::{Applied, Command};

    fn node_action(node: &str, action: NodeAction) -> Command {
        Command::Node { at: time(1), node: name(node), action }
    }

    #[test]
    fn uncordon_ends_both_a_cordon_and_a_drain() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.done(node_action("n1", NodeAction::Cordon));
        sample.done(node_action("n1", NodeAction::Drain));
        assert!(matches!(sample.command(node_action("n1", NodeAction::Drain)), Applied::Unchanged(_)));
        sample.done(node_action("n1", NodeAction::Uncordon));
        let record = &sample.state.nodes["n1"];
        assert!(!record.cordoned && !record.draining);
        assert_eq!(sample.last_message(), "uncordoned: schedulable again");
    }

    #[test]
    fn says_whether_a_node_is_unknown_or_only_not_here_yet() {
        let mut sample = Sample::with(&[], &spec(&["n1"], &[]));
        assert!(rejection_message(sample.command(node_action("n1", NodeAction::Drain))).contains("has not joined yet"));
        assert!(rejection_message(sample.command(node_action("n2", NodeAction::Drain))).contains("node n2 not found"));
    }

    #[test]
    fn only_what_is_gone_or_empty_is_removed_unless_by_force() {
        let refused = |sample: &mut Sample| rejection_message(sample.command(node_action("n1", NodeAction::Remove)));
        let placed = || {
            let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
            sample.place("web/0", "n1");
            sample
        };
        let mut drained = placed();
        assert!(refused(&mut drained).starts_with("node n1 is online and not drained; drain it first"));
        drained.done(node_action("n1", NodeAction::Drain));
        assert!(refused(&mut drained).starts_with("node n1 is draining and still has 1 replica"));
        drained.remove("web/0");
        let mut lost = placed();
        lost.done(Command::Lease { at: time(1), node: name("n1"), lost: true, reason: String::new() });
        for mut sample in [drained, lost] {
            sample.done(node_action("n1", NodeAction::Remove));
            assert_eq!(sample.last_message(), "removed");
            assert!(matches!(sample.command(node_action("n1", NodeAction::Remove)), Applied::Unchanged(_)));
            assert!(
                rejection_message(sample.command(node_action("n1", NodeAction::Cordon)))
                    .contains("restart its agent to rejoin")
            );
        }
        let mut forced = placed();
        forced.done(node_action("n1", NodeAction::ForceRemove));
        assert!(forced.state.nodes["n1"].lost);
    }
}
