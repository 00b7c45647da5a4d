use std::ops::Range;

use icefield_optimizer::{Problem, Random, State};

/// The limits of a neighbourhood.
#[derive(Debug, Clone, Copy)]
pub struct NeighbourhoodSize {
    /// The maximum number of nodes, at least 2.
    pub nodes: usize,
    /// The maximum number of choices. Each becomes one bit.
    pub choices: usize,
}

/// A candidate node for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) replica: u32,
    /// The node; `None` if an unplaced replica stays unplaced.
    pub(crate) node: Option<u32>,
}

/// A small part of a problem: a few nodes, and replicas that may move between them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Neighbourhood {
    pub(crate) nodes: Vec<u32>,
    pub(crate) choices: Vec<Choice>,
    /// The positions in `choices` of each replica's choices. The first of them is its current node.
    pub(crate) groups: Vec<Range<usize>>,
}

impl Neighbourhood {
    /// Adds a movable replica with a choice for each node that it is allowed on, unless that makes more than `max_choices`.
    pub(crate) fn add(&mut self, problem: &Problem, state: &State<'_>, replica: u32, max_choices: usize) {
        let facts = &problem.replicas[replica as usize];
        if !facts.movable || self.choices.iter().any(|choice| choice.replica == replica) {
            return;
        }
        let allowed = problem.kinds[facts.kind as usize].allowed.as_ref();
        let present = state.node_of(replica);
        let is_open = |node: &&u32| Some(**node) != present && allowed.is_none_or(|allowed| allowed.contains(**node));
        let others = self.nodes.iter().filter(is_open).map(|node| Some(*node));
        let first = self.choices.len();
        self.choices.extend([present].into_iter().chain(others).map(|node| Choice { replica, node }));
        if self.choices.len() == first + 1 || self.choices.len() > max_choices {
            self.choices.truncate(first);
        } else {
            self.groups.push(first..self.choices.len());
        }
    }
}

/// A source of random neighbourhoods. It never looks at a cost.
#[derive(Debug)]
pub(crate) struct Neighbourhoods<'p> {
    problem: &'p Problem,
    /// The replicas that may move.
    movable: Vec<u32>,
    /// The replicas of each service.
    of_service: Vec<Vec<u32>>,
}

impl<'p> Neighbourhoods<'p> {
    /// Creates the source for a checked problem. Returns `None` if no replica can go anywhere.
    pub(crate) fn new(problem: &'p Problem) -> Option<Self> {
        let mut movable = Vec::new();
        let mut of_service = vec![Vec::new(); problem.services.len()];
        for (number, replica) in (0..).zip(&problem.replicas) {
            of_service[problem.kinds[replica.kind as usize].service as usize].push(number);
            if replica.movable {
                movable.push(number);
            }
        }
        (!movable.is_empty() && !problem.nodes.is_empty()).then_some(Self { problem, movable, of_service })
    }

    /// Draws a replica, its node and some other nodes, and then more replicas from these nodes in turn.
    pub(crate) fn draw(&self, state: &State<'_>, extent: NeighbourhoodSize, random: &mut Random) -> Neighbourhood {
        let first = self.movable[random.below(self.movable.len())];
        let mut nodes: Vec<u32> = state.node_of(first).into_iter().collect();
        // In a large fleet, a random node hardly ever has a replica that the first one talks to.
        let partner = if random.below(2) == 0 { self.partner(first, random) } else { None };
        nodes.extend(partner.and_then(|partner| state.node_of(partner)));
        nodes.dedup();
        let count = (2 + random.below(extent.nodes - 1)).min(self.problem.nodes.len());
        while nodes.len() < count {
            let node = random.below(self.problem.nodes.len()) as u32;
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let mut drawn = Neighbourhood { nodes, ..Neighbourhood::default() };
        drawn.add(self.problem, state, first, extent.choices);
        for turn in 1..2 * extent.choices {
            if drawn.choices.len() + count > extent.choices {
                break;
            }
            if let Some(replica) = one_of(state.members(drawn.nodes[turn % count]), random) {
                drawn.add(self.problem, state, *replica, extent.choices);
            }
        }
        drawn
    }

    /// Returns a random replica of a service that the replica's service has traffic with.
    fn partner(&self, replica: u32, random: &mut Random) -> Option<u32> {
        let kind = &self.problem.kinds[self.problem.replicas[replica as usize].kind as usize];
        let traffic = one_of(&self.problem.services[kind.service as usize].traffic, random)?;
        one_of(&self.of_service[traffic.service as usize], random).copied()
    }
}

fn one_of<'a, T>(items: &'a [T], random: &mut Random) -> Option<&'a T> {
    items.get(random.below(items.len()))
}

/// Assigns a replica without checking the rules. Returns the choice that undoes it.
pub(crate) fn relocate(state: &mut State<'_>, Choice { replica, node }: Choice) -> Choice {
    let before = state.take(replica);
    if let Some(node) = node {
        state.put(replica, node);
    }
    Choice { replica, node: before }
}
