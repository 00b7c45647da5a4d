use crate::State;
use crate::model::Model;

/// The number of movable replicas per node at which replicas count as small.
const SMALL_REPLICA_DENSITY: usize = 100;

/// The widths at the start and at the end of the smoothing, as shares of a node's capacity.
const INITIAL_WIDTH: f64 = 0.4;
const FINAL_WIDTH: f64 = 0.005;

/// The fraction of the search after which smoothing is disabled.
const END_FRACTION: f64 = 0.9;

/// The number of times per search that the smoothing width is recomputed.
const WIDTH_UPDATES_PER_SEARCH: f64 = 200.0;

/// The height of the parabola at the capacity, as a multiple of that at the soft capacity.
const CAPACITY_BARRIER_FACTOR: f32 = 8.0;

/// The maximum amount that the parabolas may cover, as a multiple of the load that is left to save. Wider ones would only cause moves.
const MAX_SMOOTHED_LOAD_FACTOR: f64 = 10.0;

/// A cost term that smooths the objective's non-differentiable points, for nodes with many small replicas.
///
/// Small replicas fill a node exactly to its soft capacity. Then a replica that comes costs its full weight and one that leaves saves
/// nothing, so load no longer passes through the node to others, and single changes find no way down. Here a parabola replaces the kink
/// within a width that shrinks during the search (Nesterov, "Smooth minimization of non-smooth functions", 2005). Another one makes the end
/// of a capacity expensive, so that it goes to the replicas that save most.
#[derive(Debug)]
pub(super) struct Smoothing {
    /// The width and the factor of the parabola, by node and resource. Empty while only the true cost counts.
    parabolas: Vec<(f32, f32)>,
    /// The size of each replica: the sum of its needs, each as a share of the fleet's capacity.
    sizes: Vec<f32>,
    next_update: f64,
}

impl Smoothing {
    /// Returns the smoothing for a problem with `movable` replicas; `None` if they are not small, or if the cost has no kinks.
    pub(super) fn new(model: &Model<'_>, movable: usize) -> Option<Self> {
        if movable < SMALL_REPLICA_DENSITY * model.nodes || model.weight.iter().all(|weight| *weight == 0) {
            return None;
        }
        let capacity = |r: usize| model.problem.nodes.iter().map(|node| node.capacity[r] as f32).sum::<f32>().max(1.0);
        let capacities: Vec<f32> = (0..model.resources).map(capacity).collect();
        let size =
            |kind: &u32| model.need(*kind as usize).iter().zip(&capacities).map(|(need, all)| *need as f32 / all).sum();
        Some(Self { parabolas: Vec::new(), sizes: model.kind_of.iter().map(size).collect(), next_update: 0.0 })
    }

    /// Sets the width. `spent` is the spent fraction of the search.
    pub(super) fn update(&mut self, spent: f64, state: &State<'_>) {
        if spent < self.next_update {
            return;
        }
        self.next_update = spent + 1.0 / WIDTH_UPDATES_PER_SEARCH;
        self.parabolas.clear();
        let model = state.model();
        let capacities = || model.problem.nodes.iter().flat_map(|node| node.capacity.iter().zip(&model.weight));
        let whole: f64 = capacities().map(|(capacity, weight)| *capacity as f64 * *weight as f64).sum();
        let share = (INITIAL_WIDTH * (FINAL_WIDTH / INITIAL_WIDTH).powf(spent / END_FRACTION))
            .min(MAX_SMOOTHED_LOAD_FACTOR * state.load_cost() as f64 / whole);
        if spent < END_FRACTION && share > 0.0 {
            let parabola = |(capacity, weight): (&i64, &i64)| {
                let width = (*capacity as f64 * share).max(1.0) as f32;
                (width, *weight as f32 / (4.0 * width))
            };
            self.parabolas.extend(capacities().map(parabola));
        }
    }

    /// True while the cost is smoothed.
    pub(super) fn is_on(&self) -> bool {
        !self.parabolas.is_empty()
    }

    /// Returns the replica's normalized size, for comparisons.
    #[inline]
    pub(super) fn size(&self, replica: u32) -> f32 {
        self.sizes[replica as usize]
    }

    /// Returns the delta of the smoothing term if `joins` is added to the node and `leaves` is removed. Smoothing must be enabled.
    #[inline]
    pub(super) fn change(&self, state: &State<'_>, node: u32, joins: Option<u32>, leaves: Option<u32>) -> f32 {
        let model = state.model();
        let parabolas = &self.parabolas[node as usize * model.resources..][..model.resources];
        let amounts = |replica: Option<u32>| match replica {
            Some(replica) => (model.need(model.kind(replica)), model.added_allocation(replica, node)),
            None => (&model.zero_need[..], &model.zero_need[..]),
        };
        let (needs, holds) = amounts(joins);
        let (needed, held) = amounts(leaves);
        let (over, free) = state.margins(node);
        let change = |(r, (width, factor)): (usize, &(f32, f32))| {
            let height = |distance: i64| (width - (distance as f32).abs()).max(0.0).powi(2);
            let at_soft_capacity = height(over[r] + needs[r] - needed[r]) - height(over[r]);
            let at_capacity = height(free[r] - holds[r] + held[r]) - height(free[r]);
            factor * (at_soft_capacity + CAPACITY_BARRIER_FACTOR * at_capacity)
        };
        parabolas.iter().enumerate().map(change).sum()
    }
}

#[cfg(test)]
mod tests {
    use crate::annealer::Annealer;
    use crate::random::Random;
    use crate::shared_best::SharedBest;
    use crate::{Effort, Kind, Node, Problem, Replica, Resource, Service, State};

    /// Returns 20 nodes with 100 replicas each. Every node has too much of some of six resources, and they differ in which.
    fn crowded() -> Problem {
        let mut random = Random::new(1);
        let resources = vec![Resource { transient: false, load_weight: 10, fills: false }; 6];
        let mut problem = Problem { resources, ..Problem::default() };
        problem.services.push(Service::default());
        let mut total = [0; 6];
        for kind in 0..2_000 {
            let need = total.each_mut().map(|total| {
                let need = random.below(40).pow(3) as i64;
                *total += need;
                need
            });
            problem.kinds.push(Kind { need: need.to_vec().into(), ..Kind::default() });
            problem.replicas.push(Replica { kind, start: Some(kind % 20), movable: true });
        }
        for node in 0..20 {
            let soft_capacity: Vec<i64> =
                (0..6).map(|r| total[r] / 20 * if (node >> (r % 2) ^ r >> 1) % 2 == 0 { 5 } else { 15 } / 10).collect();
            problem.nodes.push(Node {
                capacity: total.to_vec().into(),
                soft_capacity: soft_capacity.into(),
                size: 1_000_000,
            });
        }
        problem
    }

    #[test]
    fn finds_less_load_among_small_replicas_than_annealing_does() {
        let problem = crowded();
        let start: Vec<Option<u32>> = problem.replicas.iter().map(|replica| replica.start).collect();
        let effort = Effort { seed: 1, threads: 1, steps: Some(1_000_000), stop: &|| false, spent: None };
        let [smoothed, annealed] = [0, 1].map(|thread| {
            let state = State::new(&problem, &start).unwrap();
            let shared = SharedBest::new(&state);
            Annealer::new(state, &effort, effort.steps, thread).run(&shared, &mut |_| ());
            shared.into_best().0.cost.amount
        });
        assert!(smoothed < annealed / 10 * 9, "{smoothed} against {annealed}");
    }
}
