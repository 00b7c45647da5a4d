use icefield_spec::Isolation;

use super::{ExcludedNode, HardRule, NewNodeValue, Remedy};
use crate::engine::{Group, NodeId, State, World};

/// Hard rule: untrusted code does not run on a server, where an escape from its VM would give it the whole cluster.
pub(super) struct NoServer;

/// Returns the rule if `group` is in a namespace with `isolation = "vm"`.
pub(super) fn compile(group: &Group, world: &World) -> Option<NoServer> {
    (world.quotas[group.quota?.at()].isolation == Isolation::Vm).then_some(NoServer)
}

impl HardRule for NoServer {
    fn name(&self, _world: &World) -> String {
        "no server with isolation = \"vm\"".to_owned()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.world.node(node).host.as_ref().is_none_or(|host| !host.has_server)
    }

    fn is_static(&self) -> bool {
        true
    }

    fn is_beyond_repair(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("{} is a server, and the namespace has isolation = \"vm\"", state.world.name(node))
    }

    fn remedy(&self, _excluded: &ExcludedNode<'_>) -> Remedy {
        Remedy::new("add a node that is not a server".to_owned(), NewNodeValue::Excessive)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Isolation, Quota, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};
    use crate::fleet::name;

    #[test]
    fn untrusted_replicas_leave_servers_and_get_none() {
        let mut fleet = three();
        for node in ["n1", "n2"] {
            fleet.host(node).has_server = true;
        }
        fleet.quotas.insert(name("guest"), Quota { isolation: Isolation::Vm, ..Quota::default() });
        let demand = with(|demand| {
            demand.indexes = ReplicaIndex::first(2).collect();
            demand.namespace = Some(name("guest"));
            demand.one_per_node = true;
        });
        fleet.add_service("web", [demand]).put("web/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @r#"
        web/0 n1 → n3: n1 is a server, and the namespace has isolation = "vm"
        web/1 nowhere:
          no server with isolation = "vm" excludes 2 (n1 n2): add a node that is not a server
          one per node excludes 1 (n3): add a node like n3
        "#);
    }
}
