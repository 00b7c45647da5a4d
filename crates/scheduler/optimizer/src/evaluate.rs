mod services;

use std::collections::{BTreeMap, BTreeSet};

use crate::{Cost, InvalidProblem, Problem, Rule, Violation};

/// Computes the cost of a layout and the hard rules that it violates, straight from the definitions. This starts from nothing and shares no
/// code with [`State`](crate::State), so that each can be checked against the other.
///
/// # Errors
/// The problem does not pass [`Problem::check`], or the layout does not fit it.
pub fn evaluate(problem: &Problem, layout: &[Option<u32>]) -> Result<(Cost, Vec<Violation>), InvalidProblem> {
    problem.check()?;
    problem.check_layout(layout)?;
    let view = View::new(problem, layout);
    let mut violations = Vec::new();
    view.check_nodes(&mut violations);
    view.check_services(&mut violations);
    let unplaced = (0..layout.len()).filter(|replica| layout[*replica].is_none());
    let unplaced = unplaced.map(|replica| view.kind(replica).importance).sum();
    let amount = view.node_costs() - view.gains() - view.local_traffic() + view.evenness() + view.move_costs();
    Ok((Cost { unplaced, amount }, violations))
}

/// A placement problem and one assignment of its replicas, indexed by node and by service.
struct View<'a> {
    problem: &'a Problem,
    layout: &'a [Option<u32>],
    /// The replicas on each node.
    on_node: Vec<Vec<usize>>,
    /// The replicas that started on each node and are no longer there.
    moved_from: Vec<Vec<usize>>,
    /// The replicas of each service, placed or not.
    of_service: Vec<Vec<usize>>,
}

impl<'a> View<'a> {
    fn new(problem: &'a Problem, layout: &'a [Option<u32>]) -> Self {
        let mut on_node = vec![Vec::new(); problem.nodes.len()];
        let mut moved_from = on_node.clone();
        let mut of_service = vec![Vec::new(); problem.services.len()];
        for (index, (replica, node)) in problem.replicas.iter().zip(layout).enumerate() {
            if let Some(node) = node {
                on_node[*node as usize].push(index);
            }
            if let Some(start) = replica.start.filter(|start| Some(*start) != *node) {
                moved_from[start as usize].push(index);
            }
            of_service[problem.kinds[replica.kind as usize].service as usize].push(index);
        }
        Self { problem, layout, on_node, moved_from, of_service }
    }

    fn kind(&self, replica: usize) -> &crate::Kind {
        &self.problem.kinds[self.problem.replicas[replica].kind as usize]
    }

    /// Returns the placed replicas, each with its node.
    fn placed(&self) -> impl Iterator<Item = (usize, u32)> {
        self.layout.iter().enumerate().filter_map(|(replica, node)| Some((replica, (*node)?)))
    }

    fn used(&self, node: u32, resource: usize) -> i64 {
        self.on_node[node as usize].iter().map(|replica| self.kind(*replica).need[resource]).sum()
    }

    /// Returns the amount that is still held on the node for replicas that have left it.
    fn left(&self, node: u32, resource: usize) -> i64 {
        self.moved_from[node as usize].iter().map(|replica| self.kind(*replica).need[resource]).sum()
    }

    fn check_nodes(&self, violations: &mut Vec<Violation>) {
        for (number, node) in (0..).zip(&self.problem.nodes) {
            for (index, resource) in self.problem.resources.iter().enumerate() {
                let left = if resource.transient { self.left(number, index) } else { 0 };
                let by = self.used(number, index) + left - node.capacity[index];
                if by > 0 {
                    violations.push(Violation { rule: Rule::Capacity { node: number, resource: index as u32 }, by });
                }
            }
        }
        let mut keys: BTreeMap<(u32, u32), i64> = BTreeMap::new();
        for (replica, node) in self.placed() {
            let kind = self.kind(replica);
            if kind.allowed.as_ref().is_some_and(|allowed| !allowed.contains(node)) {
                violations.push(Violation { rule: Rule::Allowed { replica: replica as u32 }, by: 1 });
            }
            kind.exclusive.iter().for_each(|key| *keys.entry((node, *key)).or_default() += 1);
        }
        for ((node, key), times) in keys.into_iter().filter(|(_, times)| *times > 1) {
            violations.push(Violation { rule: Rule::Exclusive { node, key }, by: times - 1 });
        }
    }

    /// Returns the cost of loads, balances and fill.
    fn node_costs(&self) -> i64 {
        let mut cost = 0;
        for (number, node) in (0..).zip(&self.problem.nodes) {
            let used: Vec<i64> = (0..self.problem.resources.len()).map(|index| self.used(number, index)).collect();
            for (index, resource) in self.problem.resources.iter().enumerate() {
                cost += resource.load_weight * (used[index] - node.soft_capacity[index]).max(0);
            }
            for balance in &self.problem.balances {
                let free = |resource: u32| node.capacity[resource as usize] - used[resource as usize];
                cost += balance.weight * (balance.target * free(balance.of) - free(balance.against)).max(0);
            }
            let share = |using: &[i64]| {
                let amounts = using.iter().zip(&node.capacity).zip(&self.problem.resources);
                let shares = amounts.filter(|((_, capacity), resource)| **capacity > 0 && resource.fills);
                shares
                    .map(|((using, capacity), _)| i128::from(*using) * 1_000_000 / i128::from(*capacity))
                    .max()
                    .unwrap_or(0)
            };
            let fills = self.on_node[number as usize].iter().map(|replica| self.kind(*replica));
            let fills: i128 = fills.map(|kind| i128::from(kind.fill) * share(&kind.need)).sum();
            let fill = i128::from(self.problem.fill_scale) * share(&used) * fills / 1_000_000_000_000;
            let fill = fill * i128::from(node.size) / 1_000_000;
            cost += fill as i64;
        }
        cost
    }

    fn gains(&self) -> i64 {
        let mut points = 0;
        for (replica, node) in self.placed() {
            for gain in &self.kind(replica).gains {
                let domain = self.problem.labels[gain.label as usize].domain_of[node as usize];
                points += if domain == gain.domain { gain.points } else { 0 };
            }
        }
        points
    }

    fn move_costs(&self) -> i64 {
        let moves = &self.problem.moves;
        let mut cost = 0;
        let mut by_service: BTreeMap<u32, i64> = BTreeMap::new();
        for (replica, node) in self.placed() {
            let Some(start) = self.problem.replicas[replica].start.filter(|start| *start != node) else { continue };
            let kind = self.kind(replica);
            *by_service.entry(kind.service).or_default() += 1;
            cost += moves.replica * kind.move_cost;
            if let Some(distance) = &moves.distance {
                cost += moves.node * distance[start as usize * self.problem.nodes.len() + node as usize];
            }
        }
        cost + moves.service * by_service.values().max().copied().unwrap_or(0)
    }

    /// Returns the domain of each placed replica of a service; `None` for those on a node without the label.
    fn domains(&self, service: usize, label: u32) -> Vec<Option<u32>> {
        let label = &self.problem.labels[label as usize];
        let nodes = self.of_service[service].iter().filter_map(|replica| self.layout[*replica]);
        let domains = nodes.map(|node| label.domain_of[node as usize]);
        domains.map(|domain| (domain != crate::NO_DOMAIN).then_some(domain)).collect()
    }

    /// Returns the number of the service's replicas in each domain that has any.
    fn counts(&self, service: usize, label: u32) -> BTreeMap<u32, i64> {
        let mut counts = BTreeMap::new();
        self.domains(service, label).into_iter().flatten().for_each(|domain| *counts.entry(domain).or_default() += 1);
        counts
    }

    fn distinct(&self, service: usize, label: u32) -> BTreeSet<u32> {
        self.counts(service, label).into_keys().collect()
    }

    /// Returns the number of the service's replicas on nodes without the label.
    fn outside(&self, service: usize, label: u32) -> i64 {
        self.domains(service, label).iter().filter(|domain| domain.is_none()).count() as i64
    }

    fn size(&self, service: usize) -> i64 {
        self.of_service[service].len() as i64
    }
}
