use icefield_spec::PortClaim;

use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{NodeId, State, World};

/// Hard rule: a fixed port is free on the node.
pub(super) struct FixedPort {
    port: PortClaim,
    /// True if the service asks for the port under two names, which no node can provide.
    is_duplicate: bool,
    /// The service's other fixed ports.
    others: Vec<PortClaim>,
}

/// Creates one rule for each port in `fixed`.
pub(super) fn compile(fixed: &[PortClaim]) -> impl Iterator<Item = FixedPort> {
    let mut fixed = fixed.to_vec();
    fixed.sort_unstable();
    let is_first = |at: usize| !fixed[..at].iter().any(|earlier| earlier.clashes(fixed[at]));
    let rule = |port: PortClaim| FixedPort {
        port,
        is_duplicate: fixed.iter().filter(|other| other.clashes(port)).count() > 1,
        others: fixed.iter().copied().filter(|other| !other.clashes(port)).collect(),
    };
    let rules: Vec<FixedPort> = (0..fixed.len()).filter(|at| is_first(*at)).map(|at| rule(fixed[at])).collect();
    rules.into_iter()
}

impl FixedPort {
    /// Returns the names of the replicas that have the port, if any: `a/0`, or `a/0 and b/0`.
    fn owner(&self, state: &State, node: NodeId) -> Option<String> {
        let owners = state.ports(node).owners(self.port);
        let mut names: Vec<String> = owners.map(|owner| state.world.replica_id(owner).to_string()).collect();
        names.dedup();
        (!names.is_empty()).then(|| names.join(" and "))
    }
}

impl HardRule for FixedPort {
    fn name(&self, _world: &World) -> String {
        format!("port {}", self.port)
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        !self.is_duplicate && state.ports(node).owner(self.port).is_none()
    }

    fn helped_by_eviction(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let port = self.port;
        let name = state.world.name(node);
        match self.owner(state, node) {
            Some(owner) => format!("port {port} of {name} is taken by {owner}"),
            None => format!("the service needs port {port} twice"),
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let port = self.port;
        let node = excluded.node_name();
        let ports = excluded.state.ports(excluded.node);
        let owner = self.owner(excluded.state, excluded.node);
        if self.is_duplicate {
            let free = owner.map(|owner| format!(" and free it up on {node} (used by {owner})"));
            let text = format!("declare port {port} only once{}", free.unwrap_or_default());
            return Remedy::new(text, NewNodeValue::Excessive);
        }
        let owner = owner.unwrap_or_default();
        // If other rules are violated too, the replica's other fixed ports may also have to become dynamic.
        let more = if excluded.only_rule { 0 } else { self.others.len() };
        let can_be_dynamic = ports.free_excluding(&self.others) as usize > excluded.group.dynamic as usize + more;
        let own = ports.owners(port).all(|owner| owner.service == excluded.group.service);
        let free = format!("free up port {port} on {node} (used by {owner})");
        match (own, can_be_dynamic) {
            (true, true) => {
                Remedy::new(format!("make port {port} dynamic ({owner} has it on {node})"), NewNodeValue::Equal)
            }
            (true, false) => Remedy::new(free, NewNodeValue::Better),
            (false, true) => Remedy::new(format!("{free} or make it dynamic"), NewNodeValue::Excessive),
            (false, false) => Remedy::new(free, NewNodeValue::Equal),
        }
    }

    fn similar_node(&self, _state: &State, _node: NodeId) -> SimilarNode {
        if self.is_duplicate { SimilarNode::Rejected } else { SimilarNode::Admitted }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Port;
    use insta::assert_snapshot;

    use crate::examples::solved;
    use crate::fleet::{Fleet, demand, host, ports};

    #[test]
    fn fixed_ports_that_are_in_use() {
        let mut fleet = Fleet::default();
        fleet.add_host(host("n1", &[]));
        let fixed = |replicas, port| {
            let mut fixed = demand(replicas);
            fixed.ports = ports(&[("main", Port::Fixed(port))]);
            fixed
        };
        fleet
            .add_service("db", [fixed(1, 5432)])
            .add_service("dns", [fixed(2, 53)])
            .add_service("pg", [fixed(1, 5432)]);
        assert_snapshot!(solved(&fleet), @"
        db/0 → n1 main=5432: new replica
        dns/0 → n1 main=53: new replica
        dns/1 nowhere:
          port 53 excludes 1 (n1): make port 53 dynamic (dns/0 has it on n1), or add a node like n1
        pg/0 nowhere:
          port 5432 excludes 1 (n1): free up port 5432 on n1 (used by db/0) or make it dynamic
        ");
        let mut greedy = fixed(1, 20_009);
        greedy.ports.extend((0..9).map(|at| (crate::fleet::name(&format!("p{at}")), Port::Dynamic)));
        fleet.add_service("greedy", [greedy]);
        assert_snapshot!(solved(&fleet), @"
        db/0 → n1 main=5432: new replica
        dns/0 → n1 main=53: new replica
        greedy/0 → n1 main=20009 p0=20000 p1=20001 p2=20002 p3=20003 p4=20004 p5=20005 p6=20006 p7=20007 p8=20008: new replica
        dns/1 nowhere:
          port 53 excludes 1 (n1): add a node like n1
        pg/0 nowhere:
          port 5432 excludes 1 (n1): free up port 5432 on n1 (used by db/0), or add a node like n1
        ");
    }
}
