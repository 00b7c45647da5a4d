use icefield_spec::Name;

use super::group::Group;
use super::id::NodeId;
use super::state::State;
use crate::Exclusion;
use crate::rules::{ExcludedNode, HardRule, NewNodeValue, Pin, Remedy, SimilarNode};

/// The number of nodes that are named as examples.
pub(super) const MAX_EXAMPLES: usize = 3;

/// Returns the rules that filter out nodes for a replica of `group`, each with a minimal fix. Skips the node `except`.
///
/// Each node is attributed to the first rule that excludes it. The fix targets the node closest to feasible, preferably one that only this
/// rule excludes; otherwise it also lists the other required changes.
pub(crate) fn exclusions(state: &State, group: &Group, pin: Option<&Pin>, except: Option<NodeId>) -> Vec<Exclusion> {
    let world = &state.world;
    if world.order().is_empty() {
        let fix = "declare a node or pool, and start its agent".into();
        return vec![Exclusion { kind: crate::RuleKind::Other, rule: "fleet".into(), nodes: 0, examples: vec![], fix }];
    }
    let rules = Rules { state, group, all: all(group, pin) };
    let mut tallies: Vec<Option<ExcludedNodes>> = vec![None; rules.all.len()];
    let waits_for_gang = group.demand.rules.gang && except.is_none();
    let mut admitting = Vec::new();
    for node in world.order().iter().copied().filter(|node| Some(*node) != except) {
        let mut broken = rules.all.iter().enumerate().filter(|(_, rule)| !rule.admits(state, node));
        let Some((first, rule)) = broken.next() else {
            admitting.extend(waits_for_gang.then_some(node));
            continue;
        };
        let proximity = (broken.count(), rule.distance(state, node));
        let tally =
            tallies[first].get_or_insert(ExcludedNodes { nodes: 0, examples: Vec::new(), proximity, nearest: node });
        tally.nodes += 1;
        if tally.examples.len() < MAX_EXAMPLES {
            tally.examples.push(world.name(node).clone());
        }
        if proximity < tally.proximity {
            tally.proximity = proximity;
            tally.nearest = node;
        }
    }
    let excluding = tallies.into_iter().zip(&rules.all).filter_map(|(tally, rule)| {
        let ExcludedNodes { nodes, examples, nearest, .. } = tally?;
        Some(Exclusion { kind: rule.kind(), rule: rule.name(world), nodes, examples, fix: rules.remedy(nearest) })
    });
    let mut reasons = excluding.collect();
    if waits_for_gang {
        super::gang::explain(state, group, admitting, &mut reasons);
    }
    reasons
}

fn all<'a>(group: &'a Group, pin: Option<&'a Pin>) -> Vec<&'a dyn HardRule> {
    let pin = pin.into_iter().map(|pin| pin as &dyn HardRule);
    pin.chain(group.hard.iter().map(|rule| &**rule as &dyn HardRule)).collect()
}

/// The nodes for which one rule is the first to exclude them.
#[derive(Clone)]
struct ExcludedNodes {
    nodes: u64,
    examples: Vec<Name>,
    /// The number of further rules that exclude the nearest node, and its distance from satisfying this one.
    proximity: (usize, u64),
    nearest: NodeId,
}

struct Rules<'a> {
    state: &'a State,
    group: &'a Group,
    all: Vec<&'a dyn HardRule>,
}

impl Rules<'_> {
    /// Describes the smallest change after which `node`, or another node like it, takes a replica of the group.
    fn remedy(&self, node: NodeId) -> String {
        let state = self.state;
        let group = self.group;
        let broken: Vec<_> = self.all.iter().filter(|rule| !rule.admits(state, node)).collect();
        if let Some(rule) = broken.iter().find(|rule| rule.is_beyond_repair()) {
            return rule.remedy(&ExcludedNode { state, group, node, only_rule: false }).text;
        }
        let relabelled = |rule: &&dyn HardRule| {
            let before = broken.iter().take_while(|other| !std::ptr::addr_eq(**other, rule));
            rule.label().is_some_and(|label| before.into_iter().any(|other| other.label() == Some(label)))
        };
        let mut excluded = ExcludedNode { state, group, node, only_rule: false };
        let affected = self.all.iter().filter(|rule| rule.affected_by_remedies(state, node, relabelled(rule)));
        let extra: Vec<Remedy> = affected.filter_map(|rule| rule.extra_remedy(&excluded, relabelled(rule))).collect();
        excluded.only_rule = broken.len() == 1 && extra.is_empty();
        let needed =
            broken.iter().filter(|rule| !rule.affected_by_remedies(state, node, relabelled(rule)) && !relabelled(rule));
        let remedies: Vec<Remedy> = needed.map(|rule| rule.remedy(&excluded)).chain(extra).collect();
        let new_node = remedies.iter().map(|remedy| remedy.new_node).max().unwrap_or(NewNodeValue::Excessive);
        let addition = if new_node == NewNodeValue::Excessive { None } else { self.similar_node(node) };
        let texts = || remedies.iter().map(|remedy| remedy.text.as_str()).collect::<Vec<_>>().join(", and also ");
        match addition {
            None => texts(),
            Some(addition) if new_node == NewNodeValue::Equal && excluded.only_rule => {
                format!("{}, or {addition}", texts())
            }
            Some(addition) => addition,
        }
    }

    /// Suggests adding another node like `node`, if that would take a replica of the group.
    fn similar_node(&self, node: NodeId) -> Option<String> {
        let mut more = Vec::new();
        for rule in &self.all {
            match rule.similar_node(self.state, node) {
                SimilarNode::Admitted => {}
                SimilarNode::WithMore(amount) => more.push(amount),
                SimilarNode::Rejected => return None,
            }
        }
        let name = self.state.world.name(node);
        Some(match more[..] {
            [] => format!("add a node like {name}"),
            _ => format!("add a node like {name} with at least {}", more.join(" and ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Cpu;
    use insta::assert_snapshot;

    use crate::Schedulability;
    use crate::examples::{solved, three, with};

    #[test]
    fn several_rules_at_once() {
        let mut fleet = three();
        fleet.host("n1").schedulability = Schedulability::Lost;
        fleet.host("n2").schedulability = Schedulability::Evicting;
        fleet.host("n3").schedulability = Schedulability::Cordoned;
        fleet.add_service("web", [with(|web| web.cpu = Cpu::from_millis(6000))]);
        fleet.add_service("node-wide", [with(|single| single.one_per_node = true)]);
        assert_snapshot!(solved(&fleet), @"
        node-wide/0 nowhere:
          lost excludes 1 (n1): bring n1 back online
          draining excludes 1 (n2): uncordon n2
          cordoned excludes 1 (n3): uncordon n3
        web/0 nowhere:
          lost excludes 1 (n1): bring n1 back online, and also lower cpu to 4 (n1 has that free)
          draining excludes 1 (n2): uncordon n2, and also lower cpu to 4 (n2 has that free)
          cordoned excludes 1 (n3): uncordon n3, and also lower cpu to 4 (n3 has that free)
        ");
    }
}
