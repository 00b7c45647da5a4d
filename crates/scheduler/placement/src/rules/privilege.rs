use super::{ExcludedNode, HardRule, NewNodeValue, Remedy};
use crate::engine::{NodeId, State, World};

/// Hard rule: the node's agent allows a user, group or capability that the service asks for, or what it allows is unknown.
pub(super) struct Privilege(icefield_spec::Privilege);

impl Privilege {
    pub(super) const fn new(privilege: icefield_spec::Privilege) -> Self {
        Self(privilege)
    }
}

impl HardRule for Privilege {
    fn name(&self, _world: &World) -> String {
        self.0.to_string()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.world.node(node).host.as_ref().is_none_or(|host| host.allows(&self.0))
    }

    fn is_static(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let agent = format!("the agent of {} does not let services", state.world.name(node));
        match &self.0 {
            icefield_spec::Privilege::User(user) => format!("{agent} run as {user}"),
            icefield_spec::Privilege::Group(group) => format!("{agent} be in the group {group}"),
            icefield_spec::Privilege::Capability(capability) => format!("{agent} have the capability {capability}"),
            icefield_spec::Privilege::Bridge(bridge) => format!("{agent} join the bridge {bridge}"),
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let text = format!("start the agent of {} with {}", excluded.node_name(), self.0.option());
        Remedy::new(text, NewNodeValue::Excessive)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_spec::{Privilege, SystemUser};
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};

    fn drivers(all: &[&str]) -> Option<BTreeSet<String>> {
        Some(all.iter().map(|entry| (*entry).to_owned()).collect())
    }

    #[test]
    fn only_agents_that_allow_the_user_get_it() {
        let mut fleet = three();
        fleet.host("n1").drivers = drivers(&["exec", "user:postgres"]);
        fleet.host("n2").drivers = drivers(&["exec", "user:root"]);
        fleet.host("n3").drivers = drivers(&["exec"]);
        let as_root = with(|demand| demand.privileges = vec![Privilege::User(SystemUser::root())]);
        fleet.add_service("db", [as_root]).put("db/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"db/0 n1 → n2: the agent of n1 does not let services run as root");
        fleet.host("n2").drivers = drivers(&["exec"]);
        assert_snapshot!(solved(&fleet), @"
        db/0 leaves n1: the agent of n1 does not let services run as root, and no other node can take it
        db/0 nowhere:
          user root excludes 3 (n1 n2 n3): start the agent of n1 with --allow-user root
        ");
        fleet.host("n3").drivers = drivers(&["exec", SystemUser::ANY_DRIVER]);
        assert_snapshot!(solved(&fleet), @"db/0 n1 → n3: the agent of n1 does not let services run as root");
    }

    #[test]
    fn groups_and_capabilities_must_be_allowed_too() {
        let mut fleet = three();
        fleet.host("n1").drivers = drivers(&["exec", "group-docker"]);
        fleet.host("n2").drivers = drivers(&["exec", "capability-net-admin"]);
        fleet.host("n3").drivers = drivers(&["exec", "groups", "capability-net-admin"]);
        let privileges =
            vec![Privilege::Group("docker".parse().unwrap()), Privilege::Capability("NET_ADMIN".parse().unwrap())];
        fleet.add_service("vpn", [with(|demand| demand.privileges = privileges)]).put("vpn/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"vpn/0 n1 → n3: the agent of n1 does not let services have the capability NET_ADMIN");
        fleet.host("n3").drivers = drivers(&["exec"]);
        assert_snapshot!(solved(&fleet), @"
        vpn/0 leaves n1: the agent of n1 does not let services have the capability NET_ADMIN, and no other node can take it
        vpn/0 nowhere:
          group docker excludes 2 (n2 n3): start the agent of n2 with --allow-group docker
          capability NET_ADMIN excludes 1 (n1): start the agent of n1 with --allow-capability NET_ADMIN
        ");
    }
}
