//! The choice of a node for the builds of untrusted code.

use std::collections::BTreeSet;

use icefield_placement::Schedulability;
use icefield_spec::{FleetNode, Name, Revision};

use super::host::schedulability;
use crate::State;

/// The reason why a team has no node for its builds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoBuilder {
    /// The fleet reserves no node for the team.
    #[error(
        "the builds of {0} run only on a node that is reserved for it, and is not a server; an operator reserves one with \
         node(…, taints = [\"{0}\"]) and namespace(\"{0}\", taints = [\"{0}\"], …); or deploy an image from a registry"
    )]
    NotReserved(Name),
    /// All of its nodes are lost, cordoned or full.
    #[error("no node that is reserved for {0} is ready to build; see `icefield node list`")]
    NotReady(Name),
}

/// Returns the node for the next build of `team`: one whose taints the team may tolerate, and no other team may. Rendezvous hashing
/// keeps a team on the node that has its build cache.
///
/// # Errors
/// There is none.
pub fn choose_builder(state: &State, team: &Name) -> Result<Name, NoBuilder> {
    let not_reserved = || NoBuilder::NotReserved(team.clone());
    let spec = state.spec.as_deref().ok_or_else(not_reserved)?;
    let granted = &spec.namespaces.get(team).ok_or_else(not_reserved)?.taints;
    let others = spec.namespaces.iter().filter(|(name, _)| spec.team_of(name.as_str()) != team.as_str());
    let shared: BTreeSet<&String> = others.flat_map(|(_, quota)| &quota.taints).collect();
    let is_reserved = |node: &FleetNode<'_>| {
        let taints = &node.machine.taints;
        taints.is_subset(granted) && taints.iter().any(|taint| !shared.contains(taint)) && !state.is_server(&node.name)
    };
    let reserved: Vec<Name> = spec.fleet().filter(is_reserved).map(|node| node.name).collect();
    if reserved.is_empty() {
        return Err(not_reserved());
    }
    let is_ready = |node: &Name| {
        let record = state.nodes.get(node).filter(|record| !record.removed);
        record.is_some_and(|record| schedulability(state, node, record) == Schedulability::Ready)
    };
    let ready = reserved.into_iter().filter(is_ready);
    ready.min_by_key(|node| Revision::of(&(team, node))).ok_or_else(|| NoBuilder::NotReady(team.clone()))
}

#[cfg(test)]
mod tests {
    use icefield_spec::Quota;

    use super::*;
    use crate::state::sample::{Sample, name, spec};

    #[test]
    fn a_builder_is_ready_and_shared_with_no_other_team() {
        let nodes = ["open", "shared", "own", "foreign"];
        let mut spec = spec(&nodes, &[]);
        let taints = |names: &[&str]| names.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        for (node, of_node) in [("shared", &["gpu"][..]), ("own", &["guest", "gpu"]), ("foreign", &["guest", "old"])] {
            spec.nodes.get_mut(node).unwrap().machine.taints = taints(of_node);
        }
        for (team, granted) in [("guest", &["guest", "gpu"][..]), ("bank", &["gpu"])] {
            spec.namespaces.insert(name(team), Quota { taints: taints(granted), ..Quota::default() });
        }
        let mut state = Sample::with(&nodes, &spec).state;
        assert_eq!(choose_builder(&state, &name("guest")), Ok(name("own")));
        assert_eq!(choose_builder(&state, &name("bank")), Err(NoBuilder::NotReserved(name("bank"))));
        state.nodes.get_mut("own").unwrap().lost = true;
        assert_eq!(choose_builder(&state, &name("guest")), Err(NoBuilder::NotReady(name("guest"))));
    }
}
