use icefield_api::{NodeCondition, NodeConditionKind};
use icefield_pki::Identity;
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, NodeConditionEvent};
use crate::state::{Effect, State};

/// The conditions of machines, sorted by machine. Each machine has at most one of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeConditions(Vec<NodeCondition>);

/// A change of a recorded condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeConditionStep {
    /// The condition was raised.
    Begin,
    /// The condition has cleared.
    End,
    /// The machine has left the cluster, so the condition is dropped without an event.
    Forget,
}

impl NodeConditions {
    /// Sorts conditions by machine.
    pub fn new(mut node_conditions: Vec<NodeCondition>) -> Self {
        node_conditions.sort_by(|a, b| a.machine.cmp(&b.machine));
        Self(node_conditions)
    }

    /// Returns true if there are no conditions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all conditions, sorted by machine.
    pub fn all(&self) -> &[NodeCondition] {
        &self.0
    }

    /// Returns the machine's condition of this kind.
    pub fn find(&self, machine: &Identity, kind: &NodeConditionKind) -> Option<&NodeCondition> {
        self.of(machine).find(|node_condition| node_condition.kind.is_same_kind(kind))
    }

    /// Returns true if the node's agent cannot read its config, so that it takes no new replicas.
    pub fn has_unreadable_config(&self, node: &Name) -> bool {
        let machine = Identity::Node(node.clone());
        self.of(&machine)
            .any(|node_condition| matches!(node_condition.kind, NodeConditionKind::UnreadableConfig { .. }))
    }

    /// Returns true if the disk of the node is nearly full, so that it takes no new replicas.
    pub fn has_full_disk(&self, node: &Name) -> bool {
        let machine = Identity::Node(node.clone());
        self.of(&machine).any(|node_condition| matches!(node_condition.kind, NodeConditionKind::FullDisk(_)))
    }

    fn of(&self, machine: &Identity) -> impl Iterator<Item = &NodeCondition> {
        let first = self.0.partition_point(|node_condition| node_condition.machine < *machine);
        let last = self.0.partition_point(|node_condition| node_condition.machine <= *machine);
        self.0[first..last].iter()
    }
}

impl State {
    /// Raises or clears a condition.
    pub(in crate::state) fn node_condition(
        &mut self,
        at: Timestamp,
        node_condition: NodeCondition,
        step: NodeConditionStep,
    ) -> Effect {
        let NodeConditions(all) = &mut self.node_conditions;
        let same =
            |one: &NodeCondition| one.machine == node_condition.machine && one.kind.is_same_kind(&node_condition.kind);
        let event = match (all.iter().position(same), step) {
            (None, NodeConditionStep::Begin) => {
                let place = all.partition_point(|one| one.machine <= node_condition.machine);
                all.insert(place, node_condition.clone());
                Some(NodeConditionEvent::begun(&node_condition, at))
            }
            (Some(place), NodeConditionStep::End) => Some(NodeConditionEvent::ended(&all.remove(place), at)),
            (Some(place), NodeConditionStep::Forget) => {
                all.remove(place);
                None
            }
            _ => return Effect::Nothing,
        };
        if let Some(event) = event {
            self.log(at, EventDetails::Condition { machine: node_condition.machine.clone(), event });
        }
        match (&node_condition.machine, &node_condition.kind) {
            (Identity::Node(_), kind) if kind.blocks_starts() => Effect::Basis,
            _ => Effect::Noted,
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::FullDisk;

    use super::*;
    use crate::state::sample::{Sample, name, spec, time};
    use crate::state::{Applied, Command};

    fn node_condition(machine: &str, kind: NodeConditionKind, since: Timestamp) -> NodeCondition {
        NodeCondition { machine: machine.parse().unwrap(), since, kind }
    }

    #[test]
    fn a_condition_emits_one_event_when_raised_and_one_when_cleared() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let full = NodeConditionKind::FullDisk(FullDisk::new(5 << 20, "/data".as_ref()));
        let step = |at, node_condition: &NodeCondition, step| Command::Condition {
            at,
            node_condition: node_condition.clone(),
            step,
        };
        let silent = node_condition("server/s2", NodeConditionKind::Unreachable, time(1_000));
        let disk = node_condition("node/n1", full, time(2_000));
        sample.done(step(time(6_000), &disk, NodeConditionStep::Begin));
        assert_eq!(
            sample.last_message(),
            "disk is nearly full (5 MiB free at /data): gets no new replicas until space is freed"
        );
        assert_eq!(sample.state.basis, sample.state.version, "placement depends on it");
        sample.done(step(time(6_000), &silent, NodeConditionStep::Begin));
        assert!(matches!(sample.command(step(time(7_000), &silent, NodeConditionStep::Begin)), Applied::Unchanged(_)));
        assert!(
            sample.state.node_conditions.has_full_disk(&name("n1"))
                && !sample.state.node_conditions.has_full_disk(&name("s2"))
        );
        assert_eq!(sample.state.node_conditions.find(&silent.machine, &NodeConditionKind::Unreachable), Some(&silent));
        sample.done(step(time(91_000), &silent, NodeConditionStep::End));
        assert_eq!(sample.last_message(), "responding again after 90 s");
        sample.done(step(time(92_000), &disk, NodeConditionStep::Forget));
        assert_eq!(sample.last_message(), "responding again after 90 s", "a machine that is gone has no good news");
        assert!(sample.state.node_conditions.is_empty());
    }
}
