use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::Schedulability;
use crate::engine::{NodeId, State, World};

/// Hard rule: a node that is lost, draining, cordoned, suspect, incompatible or under disk pressure is unschedulable. The last four keep
/// their replicas. A draining node keeps each until it is evicted, and a lost node keeps only those with [`crate::Demand::survives_loss`].
pub(super) struct SchedulabilityRule {
    rejection: Schedulability,
    applies_to: AppliesTo,
}

/// Creates one rule for each state in which a node rejects replicas. `survives_loss` is that of the [demand](crate::Demand).
pub(super) fn compile(survives_loss: bool) -> impl Iterator<Item = SchedulabilityRule> {
    use Schedulability::{Cordoned, Draining, Evicting, Full, Incompatible, Lost, Suspect};
    let kinds = [Lost, Evicting, Draining, Cordoned, Incompatible, Full, Suspect];
    kinds.into_iter().map(move |rejection| {
        let keeps = rejection <= Draining || rejection == Lost && survives_loss;
        SchedulabilityRule { rejection, applies_to: if keeps { AppliesTo::Scheduling } else { AppliesTo::All } }
    })
}

impl HardRule for SchedulabilityRule {
    fn name(&self, _world: &World) -> String {
        match self.rejection {
            Schedulability::Lost => "lost",
            Schedulability::Evicting | Schedulability::Draining => "draining",
            Schedulability::Cordoned => "cordoned",
            Schedulability::Full => "full disk",
            Schedulability::Incompatible => "unreadable config",
            Schedulability::Suspect => "suspect",
            Schedulability::Ready => "ready",
        }
        .into()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.world.schedulability(node) != self.rejection
    }

    /// A no-op, since `nodes` contains only schedulable nodes.
    fn retain_admitted(&self, _state: &State, _nodes: &mut Vec<NodeId>) {}

    fn applies_to(&self) -> AppliesTo {
        self.applies_to
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let name = state.world.name(node);
        match self.rejection {
            Schedulability::Lost => format!("node {name} is lost"),
            _ => format!("{name} is draining"),
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let text = match self.rejection {
            Schedulability::Lost | Schedulability::Suspect => format!("bring {} back online", excluded.node_name()),
            Schedulability::Full => format!("free up space on the disk of {}", excluded.node_name()),
            Schedulability::Incompatible => format!("upgrade the agent of {}", excluded.node_name()),
            _ => format!("uncordon {}", excluded.node_name()),
        };
        Remedy::new(text, NewNodeValue::Excessive)
    }

    fn similar_node(&self, _state: &State, _node: NodeId) -> SimilarNode {
        SimilarNode::Admitted
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::Schedulability;
    use crate::examples::{solved, three, with};
    use crate::fleet::{demand, name};

    #[test]
    fn nodes_that_go_away() {
        let mut fleet = three();
        fleet.host("n1").schedulability = Schedulability::Lost;
        fleet.host("n2").schedulability = Schedulability::Evicting;
        fleet.add_service("web", [demand(5)]);
        fleet.put("web/0", "n1", "one", &[]).put("web/1", "n2", "one", &[]).put("web/2", "n3", "one", &[]);
        fleet.put("web/3", "n4", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        web/0 n1 → n3: node n1 is lost
        web/1 n2 → n3: n2 is draining
        web/3 n4 → n3: node n4 no longer exists
        web/4 → n3: new replica
        ");
        fleet.host("n3").schedulability = Schedulability::Cordoned;
        assert_snapshot!(solved(&fleet), @"
        web/0 leaves n1: node n1 is lost, and no other node can take it
        web/1 leaves n2: n2 is draining, and no other node can take it
        web/3 leaves n4: node n4 no longer exists, and no other node can take it
        web/0 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          cordoned excludes 1 (n3): uncordon n3
        web/1 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          cordoned excludes 1 (n3): uncordon n3
        web/3 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          cordoned excludes 1 (n3): uncordon n3
        web/4 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          cordoned excludes 1 (n3): uncordon n3
        ");
    }

    #[test]
    fn pinned_replicas_stay_assigned_to_a_lost_node() {
        let mut fleet = three();
        let pinned = |db: &mut crate::Demand| {
            db.indexes = [0, 1, 2].map(ReplicaIndex::new).into();
            db.pins = [
                (ReplicaIndex::new(0), name("n1")),
                (ReplicaIndex::new(1), name("n1")),
                (ReplicaIndex::new(2), name("n2")),
            ]
            .into();
            db.survives_loss = true;
        };
        fleet.add_service("db", [with(pinned)]).add_service("web", [demand(1)]);
        fleet.put("db/0", "n1", "one", &[]).put("db/2", "n2", "one", &[]).put("web/0", "n1", "one", &[]);
        fleet.host("n1").schedulability = Schedulability::Lost;
        fleet.host("n2").schedulability = Schedulability::Evicting;
        assert_snapshot!(solved(&fleet), @"
        db/2 leaves n2: n2 is draining, and no other node can take it
        web/0 n1 → n3: node n1 is lost
        db/1 nowhere:
          pinned to n1 excludes 2 (n2 n3): give up the replica's data on n1
          lost excludes 1 (n1): bring n1 back online
        db/2 nowhere:
          pinned to n2 excludes 2 (n1 n3): give up the replica's data on n2
          draining excludes 1 (n2): uncordon n2
        ");
    }

    #[test]
    fn a_node_with_a_full_disk_keeps_what_it_has() {
        let mut fleet = three();
        fleet.host("n1").schedulability = Schedulability::Lost;
        fleet.host("n2").schedulability = Schedulability::Evicting;
        fleet.host("n3").schedulability = Schedulability::Full;
        fleet.add_service("web", [demand(2)]);
        fleet.put("web/0", "n3", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        web/1 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          full disk excludes 1 (n3): free up space on the disk of n3
        ");
    }
}
