//! No more nodes of a base are changed at a time than its settings allow, and all of them are in one zone.
//!
//! The leader does not wait for a lost node. So such a node counts again only once it has completed its latest switch.

use std::collections::{BTreeMap, BTreeSet};

use icefield_cluster::State;
use icefield_spec::Name;

use crate::system::SystemView;

pub(crate) const NAME: &str = "base rollouts respect max_unavailable";

/// The time without contact after which a node may be declared lost, in milliseconds.
const SILENCE: u64 = 1_500;

/// The nodes that the leader does not wait for.
#[derive(Debug, Default)]
pub(crate) struct Waves {
    away: BTreeSet<Name>,
}

impl Waves {
    /// Compares the nodes that are changing with the limits in `state`. `systems` has for each node the state of its
    /// system, and the time since its last contact in milliseconds.
    pub(crate) fn check(&mut self, state: &State, systems: &[(Name, SystemView, u64)]) -> Result<(), String> {
        let Some(spec) = &state.spec else { return Ok(()) };
        let mut changing: BTreeMap<&Name, Vec<(&Name, &str)>> = BTreeMap::new();
        for (node, view, silence) in systems {
            let Some(machine) = spec.nodes.get(node).map(|node| &node.machine) else { continue };
            let Some(base) = &machine.base else { continue };
            let requested_at = state
                .bases
                .get(base)
                .and_then(|record| record.nodes.get(node))
                .map(|requested_at| requested_at.requested_at);
            if state.nodes.get(node).is_none_or(|node| node.lost) || *silence > SILENCE {
                self.away.insert(node.clone());
            } else if view.is_settled && requested_at.is_none_or(|requested_at| requested_at == view.requested_at) {
                self.away.remove(node);
            }
            if view.is_changing && !self.away.contains(node) {
                let zone = machine.labels.get("zone").map_or("", String::as_str);
                changing.entry(base).or_default().push((node, zone));
            }
        }
        for (base, nodes) in changing {
            let Some(max_allowed) = spec.bases.get(base).map(|base| base.update().max_unavailable) else { continue };
            let zones: BTreeSet<&str> = nodes.iter().map(|(_, zone)| *zone).collect();
            if nodes.len() > max_allowed as usize || zones.len() > 1 {
                return Err(format!(
                    "base {base} allows {max_allowed} nodes of one zone to switch at once, but these are switching: {nodes:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_one_too_many_and_one_of_another_zone() {
        let fleet = Fleet::of(5);
        let check = |waves: &mut Waves, nodes: &[usize], silence| {
            let systems: Vec<_> = nodes.iter().map(|at| (fleet.node(*at), fleet.changing(*at), silence)).collect();
            waves.check(&fleet.state, &systems)
        };
        // The first, second, fourth and fifth of the five nodes have the same base. The first and the fifth are in the
        // same zone.
        let mut waves = Waves::default();
        assert_eq!(check(&mut waves, &[0, 4], 0), Ok(()));
        assert_eq!(check(&mut waves, &[0, 2], 0), Ok(()), "another base");
        let message = check(&mut waves, &[0, 1], 0).unwrap_err();
        assert!(message.contains("n1") && message.contains("n2"), "{message}");
        assert_eq!(check(&mut waves, &[1], 2_000), Ok(()));
        assert_eq!(check(&mut waves, &[0, 1], 0), Ok(()), "nobody waits for the second");
        let settled =
            vec![(fleet.node(1), SystemView { is_changing: false, is_settled: true, ..fleet.changing(1) }, 0)];
        assert_eq!(waves.check(&fleet.state, &settled), Ok(()));
        assert!(check(&mut waves, &[0, 1], 0).is_err());
        assert!(check(&mut Waves::default(), &[0, 1, 3, 4], 0).is_err());
    }
}
