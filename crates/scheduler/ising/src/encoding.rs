//! A neighbourhood as a QUBO, with one bit for each choice and no slack bits.
//!
//! - **Costs and rules** are measured on the [`State`], so the cost model is not written twice. A bit's linear term is
//!   the effect of that move alone. The term of two bits is the effect of both moves, less that of each. So the value is
//!   exact for up to two moves, and a second-order estimate for more.
//! - **One place for each replica** is a one-hot penalty (Lucas 2014, "Ising formulations of many NP problems").
//! - **Capacities** are the squared difference between each node's load and its part of the whole load. An inequality
//!   would need slack bits (compare Montañez-Barrera et al. 2022, "Unbalanced penalization", arXiv:2211.13914).

use icefield_optimizer::{Problem, Quality, Random, State};

use crate::Qubo;
use crate::neighbourhood::{Neighbourhood, relocate};

/// The penalty for one violation of a rule, and the reward for placing a replica, in typical costs of a move.
const VIOLATION_PENALTY: f64 = 3.0;

/// The weights of the penalties, in typical costs of a move.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Penalties {
    /// The penalty for assigning a replica to no node or to two.
    pub(crate) one_hot: f64,
    /// The penalty for a load that is off by the node's free capacity plus a typical replica.
    pub(crate) load: f64,
}

impl Penalties {
    /// Samples the weights log-uniformly. No single pair suits both full and empty nodes.
    pub(crate) fn draw(random: &mut Random) -> Self {
        let mut between = |least: f64, max_choices: f64| least * (max_choices / least).powf(random.fraction());
        Self { one_hot: between(1.0, 3.0), load: between(0.3, 6.0) }
    }
}

/// The change in cost and in rule violations that moving replicas causes.
#[derive(Debug, Clone, Copy, Default)]
struct Effect {
    /// The change in cost. Differences are taken in integers, since a cost can be too large for the precision of `f64`.
    amount: i128,
    /// The change in the number of violations and of unplaced replicas.
    violations: i128,
}

impl Effect {
    fn between(before: Quality, after: Quality) -> Self {
        Self {
            amount: i128::from(after.cost.amount) - i128::from(before.cost.amount),
            violations: i128::from(after.broken - before.broken)
                + i128::from((after.cost.unplaced - before.cost.unplaced).signum()),
        }
    }

    fn minus(self, other: Self) -> Self {
        Self { amount: self.amount - other.amount, violations: self.violations - other.violations }
    }
}

/// Returns the QUBO of a neighbourhood, or `None` if it was stopped. The layout is the same afterwards.
pub(crate) fn encode(
    problem: &Problem,
    state: &mut State<'_>,
    neighbourhood: &Neighbourhood,
    penalties: Penalties,
    stop: &dyn Fn() -> bool,
) -> Option<Qubo> {
    let mut qubo = Qubo::new(neighbourhood.choices.len());
    let effects = effects(state, neighbourhood, stop)?;
    let unit = typical_cost(&effects);
    for ([a, b], effect) in effects {
        qubo.add(a as u32, b as u32, effect.amount as f64 / unit + VIOLATION_PENALTY * effect.violations as f64);
    }
    for group in &neighbourhood.groups {
        let ones: Vec<(u32, f64)> = group.clone().map(|bit| (bit as u32, 1.0)).collect();
        qubo.add_square(&ones, 1.0, penalties.one_hot);
    }
    for resource in 0..problem.resources.len() {
        if stop() {
            return None;
        }
        add_load(&mut qubo, &loads(problem, state, neighbourhood, resource), penalties.load);
    }
    Some(qubo)
}

/// Measures the term of every move, and of every two moves of different replicas.
fn effects(
    state: &mut State<'_>,
    Neighbourhood { choices, groups, .. }: &Neighbourhood,
    stop: &dyn Fn() -> bool,
) -> Option<Vec<([usize; 2], Effect)>> {
    let start = state.quality();
    let mut alone = vec![Effect::default(); choices.len()];
    let mut effects = Vec::new();
    for (at, group) in groups.iter().enumerate() {
        for bit in group.clone().skip(1) {
            if stop() {
                return None;
            }
            let back = relocate(state, choices[bit]);
            let moved = state.quality();
            alone[bit] = Effect::between(start, moved);
            effects.push(([bit, bit], alone[bit]));
            for earlier in &groups[..at] {
                for other in earlier.clone().skip(1) {
                    relocate(state, choices[other]);
                    effects.push(([bit, other], Effect::between(moved, state.quality()).minus(alone[other])));
                }
                relocate(state, choices[earlier.start]);
            }
            relocate(state, back);
        }
    }
    Some(effects)
}

/// Returns the mean size of the costs of single moves that have any. Without those it is the largest term, at least 1.
fn typical_cost(effects: &[([usize; 2], Effect)]) -> f64 {
    let single = effects.iter().filter(|([a, b], effect)| a == b && effect.amount != 0);
    let sizes: Vec<f64> = single.map(|(_, effect)| effect.amount.abs() as f64).collect();
    if sizes.is_empty() {
        return effects.iter().map(|(_, effect)| effect.amount.abs() as f64).fold(1.0, f64::max);
    }
    sizes.iter().sum::<f64>() / sizes.len() as f64
}

/// The usage of one resource on one node of a neighbourhood.
#[derive(Debug)]
struct Load {
    capacity: f64,
    /// The capacity that is free now.
    free: f64,
    /// The amount that the neighbourhood's replicas use now.
    present: f64,
    /// The amount that each choice of this node would use, with its bit.
    amounts: Vec<(u32, f64)>,
}

fn loads(problem: &Problem, state: &State<'_>, neighbourhood: &Neighbourhood, resource: usize) -> Vec<Load> {
    let load = |node: &u32| {
        let capacity = problem.nodes[*node as usize].capacity[resource] as f64;
        let mut load = Load { capacity, free: state.free(*node)[resource] as f64, present: 0.0, amounts: Vec::new() };
        for (bit, choice) in (0..).zip(&neighbourhood.choices).filter(|(_, choice)| choice.node == Some(*node)) {
            let replica = &problem.replicas[choice.replica as usize];
            let need = problem.kinds[replica.kind as usize].need[resource] as f64;
            // A transient resource is held on the start node, whether the replica is there or not.
            let is_held = problem.resources[resource].transient && replica.start == choice.node;
            if need > 0.0 && !is_held {
                load.amounts.push((bit, need));
                load.present += if state.node_of(choice.replica) == choice.node { need } else { 0.0 };
            }
        }
        load
    };
    neighbourhood.nodes.iter().map(load).collect()
}

/// Adds the squared loads of one resource. Each node's target leaves the same share of its capacity free.
fn add_load(qubo: &mut Qubo, loads: &[Load], weight: f64) {
    let capacity: f64 = loads.iter().map(|load| load.capacity).sum();
    let free_share = loads.iter().map(|load| load.free).sum::<f64>() / capacity.max(1.0);
    for load in loads {
        let all: f64 = load.amounts.iter().map(|(_, amount)| amount).sum();
        // The quadratic term penalizes bin packing, so it is omitted where no assignment can exceed the capacity.
        if load.amounts.is_empty() || all <= load.present + load.free {
            continue;
        }
        let headroom = free_share * load.capacity;
        let tolerance = headroom.max(0.0) + all / load.amounts.len() as f64;
        qubo.add_square(&load.amounts, load.present + load.free - headroom, weight / tolerance.powi(2));
    }
}

#[cfg(test)]
mod tests;
