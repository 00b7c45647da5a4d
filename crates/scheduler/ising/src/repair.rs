use std::cmp::Reverse;

use icefield_optimizer::{Problem, State};

use crate::neighbourhood::{Choice, Neighbourhood, relocate};

/// Decodes samples into feasible moves, largest replica first, as in first-fit decreasing (Johnson 1973). It ignores costs, so it does no
/// optimization itself.
#[derive(Debug)]
pub(crate) struct Repair<'n> {
    /// The choices of each replica and the position of their first bit, largest replica first.
    replicas: Vec<(&'n [Choice], usize)>,
}

impl<'n> Repair<'n> {
    pub(crate) fn new(problem: &Problem, neighbourhood: &'n Neighbourhood) -> Self {
        let capacity = |resource: usize| -> i128 {
            neighbourhood.nodes.iter().map(|node| i128::from(problem.nodes[*node as usize].capacity[resource])).sum()
        };
        // A replica's size is its greatest share of the nodes' capacity.
        let size = |replica: u32| {
            let need = &problem.kinds[problem.replicas[replica as usize].kind as usize].need;
            need.iter().enumerate().map(|(resource, need)| (i128::from(*need) << 32) / capacity(resource).max(1)).max()
        };
        let groups = neighbourhood.groups.iter();
        let mut replicas: Vec<_> = groups.map(|group| (&neighbourhood.choices[group.clone()], group.start)).collect();
        replicas.sort_by_cached_key(|(choices, _)| Reverse(size(choices[0].replica)));
        Self { replicas }
    }

    /// Applies the moves encoded in a sample, and returns the choices that undo them.
    ///
    /// A replica stays if the bit of its current node is set, or none of its bits. The others go to their first chosen node that admits
    /// them. Those that are left try their former node, and then the other nodes. If one finds no place, the layout is restored and the
    /// result is empty.
    pub(crate) fn apply(&self, state: &mut State<'_>, setting: &[bool]) -> Vec<Choice> {
        let with_bits = self.replicas.iter().map(|(choices, first)| (*choices, &setting[*first..][..choices.len()]));
        let moving: Vec<_> = with_bits.filter(|(_, bits)| !bits[0] && bits.contains(&true)).collect();
        let back: Vec<Choice> = moving.iter().map(|(choices, _)| choices[0]).collect();
        for choice in &back {
            state.take(choice.replica);
        }
        let mut refused = Vec::new();
        for (choices, bits) in moving {
            let chosen = choices.iter().zip(bits).filter(|(_, is_set)| **is_set).map(|(choice, _)| choice);
            if !take_first_admitted(state, chosen) {
                refused.push(choices);
            }
        }
        if refused.into_iter().all(|choices| take_first_admitted(state, choices.iter())) {
            return back;
        }
        relocate_all(state, &back);
        Vec::new()
    }
}

/// Gives an unplaced replica the first of the choices that the rules admit. Returns false if there is none.
fn take_first_admitted<'c>(state: &mut State<'_>, mut choices: impl Iterator<Item = &'c Choice>) -> bool {
    let Some(choice) = choices.find(|choice| choice.node.is_none_or(|node| state.admits(choice.replica, node))) else {
        return false;
    };
    relocate(state, *choice);
    true
}

/// Applies choices of different replicas. Returns the choices that undo them.
pub(crate) fn relocate_all(state: &mut State<'_>, choices: &[Choice]) -> Vec<Choice> {
    choices.iter().map(|choice| relocate(state, *choice)).collect()
}
