use std::cmp::Reverse;
use std::sync::Arc;

use icefield_spec::Name;

use super::exclusions::exclusions;
use super::group::Group;
use super::id::{NodeId, ReplicaKey};
use super::state::State;
use crate::rules::{HardRule, POINT, Pin, SoftRule};
use crate::{Alternative, Explanation, ScorePart};

/// The number of alternative nodes that are shown.
const MAX_ALTERNATIVES: usize = 3;

/// Explains a replica's assignment, with the score that each node would get if only this replica were placed now. Leaves `state` unchanged.
pub(crate) fn explain(state: &mut State, key: ReplicaKey) -> Option<Explanation> {
    let group = Arc::clone(state.world.group_of(key)?);
    for rule in &group.hard {
        rule.prepare(state);
    }
    let savepoint = state.savepoint();
    let binding = state.unbind(key);
    let here = binding.as_ref().map(|binding| binding.node);
    let pin = group.demand.pins.get(&key.index).map(|node| Pin::new(node, &state.world));
    let mut ranked = others(state, &group, pin.as_ref(), here);
    // The sort is stable, so ties are broken by node name.
    ranked.sort_by_key(|(points, _)| Reverse(*points));
    ranked.truncate(MAX_ALTERNATIVES);
    let parts = |node: NodeId| -> Vec<ScorePart> {
        let part = |rule: &dyn SoftRule| ScorePart {
            rule: rule.name(&state.world),
            points: rule.points(state, node) as f64 / POINT as f64,
            fact: rule.score_reason(state, node),
        };
        group.soft.iter().map(|rule| part(&**rule)).collect()
    };
    let alternative = |(_, node): (_, NodeId)| Alternative { node: state.world.name(node).clone(), score: parts(node) };
    let explanation = Explanation {
        replica: state.world.replica_id(key),
        assignment: binding.as_ref().and_then(|binding| state.assignment(key, binding)),
        score: here.map(parts).unwrap_or_default(),
        alternatives: ranked.into_iter().map(alternative).collect(),
        excluded: exclusions(state, &group, pin.as_ref(), here),
    };
    state.undo_to(savepoint);
    Some(explanation)
}

/// Returns the other nodes that would take a placed replica at a loss of less than one point. Leaves `state` unchanged.
pub(crate) fn equally_good_nodes(state: &mut State, key: ReplicaKey) -> Option<Vec<Name>> {
    let group = Arc::clone(state.world.group_of(key)?);
    for rule in &group.hard {
        rule.prepare(state);
    }
    let savepoint = state.savepoint();
    let here = state.unbind(key)?.node;
    let pin = group.demand.pins.get(&key.index).map(|node| Pin::new(node, &state.world));
    let least = group.soft.iter().map(|rule| rule.points(state, here)).fold(-POINT, i64::saturating_add);
    let good = others(state, &group, pin.as_ref(), Some(here)).into_iter().filter(|(points, _)| *points > least);
    let names = good.map(|(_, node)| state.world.name(node).clone()).collect();
    state.undo_to(savepoint);
    Some(names)
}

/// Returns the feasible nodes other than `here` for a replica of `group`, with their scores, sorted by name.
fn others(state: &State, group: &Group, pin: Option<&Pin>, here: Option<NodeId>) -> Vec<(i64, NodeId)> {
    let mut nodes = group.candidates(state, true);
    nodes.retain(|node| Some(*node) != here && pin.is_none_or(|pin| pin.admits(state, *node)));
    let mut points = vec![0; nodes.len()];
    for rule in &group.soft {
        rule.add(state, &nodes, &mut points);
    }
    points.into_iter().zip(nodes).collect()
}

#[cfg(test)]
mod tests {
    use icefield_spec::Cpu;
    use insta::assert_snapshot;

    use crate::examples::{explanation, prefer, spread, three, with};
    use crate::fleet::demand;

    #[test]
    fn why_here() {
        let mut fleet = three();
        let mut web = demand(3);
        web.rules.spread = vec![spread("zone", None), spread("node", Some(2))];
        web.rules.prefer = vec![prefer("disk", "ssd", 10)];
        fleet.add_service("web", [web]);
        fleet.host("n2").cpu = Cpu::from_millis(100);
        let mut engine = fleet.engine();
        assert_snapshot!(explanation(&engine.explain(&"web/0".parse().unwrap()).unwrap()), @"
        web/0 n1
          -128.00 spread over zone: 1 of 2 other replicas is in zone a
          -64.00 spread over node: 1 of 2 other replicas is on node n1
          +10.00 prefer disk=ssd: n1 has disk=ssd
          -0.01 balanced: 12% of n1 would be in use
        else n3
          -128.00 spread over zone: 1 of 2 other replicas is in zone b
          -64.00 spread over node: 1 of 2 other replicas is on node n3
          +0.00 prefer disk=ssd: n3 has no label disk
          -0.01 balanced: 12% of n3 would be in use
          cpu excludes 1 (n2): lower cpu to 100m (n2 has that free)
        ");
        assert_snapshot!(explanation(&engine.explain(&"web/2".parse().unwrap()).unwrap()), @"
        web/2 n1
          -128.00 spread over zone: 1 of 2 other replicas is in zone a
          -64.00 spread over node: 1 of 2 other replicas is on node n1
          +10.00 prefer disk=ssd: n1 has disk=ssd
          -0.01 balanced: 12% of n1 would be in use
        else n3
          -128.00 spread over zone: 1 of 2 other replicas is in zone b
          -64.00 spread over node: 1 of 2 other replicas is on node n3
          +0.00 prefer disk=ssd: n3 has no label disk
          -0.01 balanced: 12% of n3 would be in use
          cpu excludes 1 (n2): lower cpu to 100m (n2 has that free)
        ");
    }

    #[test]
    fn why_nowhere() {
        let mut fleet = three();
        fleet.add_service("web", [with(|web| web.cpu = Cpu::from_millis(6000))]);
        let mut engine = fleet.engine();
        assert_snapshot!(explanation(&engine.explain(&"web/0".parse().unwrap()).unwrap()), @"
        web/0 nowhere
          cpu excludes 3 (n1 n2 n3): lower cpu to 4 (n1 has that free)
        ");
        assert!(engine.explain(&"web/1".parse().unwrap()).is_none());
    }
}
