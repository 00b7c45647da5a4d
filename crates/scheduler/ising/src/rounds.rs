use icefield_optimizer::{Effort, Improved, InvalidProblem, Problem, Progress, Quality, Random, State};

use crate::Sampler;
use crate::encoding::{Penalties, encode};
use crate::neighbourhood::{Choice, Neighbourhood, NeighbourhoodSize, Neighbourhoods};
use crate::repair::{Repair, relocate_all};

/// The maximum number of threads. Each has a state of its own and they share nothing, so more would only take memory.
const MAX_THREADS: usize = 8;

/// The settings of a large neighbourhood search.
#[derive(Debug, Clone, Copy)]
pub struct Rounds {
    /// The size of the neighbourhood that each round draws.
    pub extent: NeighbourhoodSize,
    /// The number of steps that a round counts as. It is about the number that the annealing search makes in the same time, so that one
    /// limit of steps suits solvers that run in parallel.
    pub steps_per_round: u64,
}

impl Rounds {
    /// Searches with the contract of [`icefield_optimizer::Solver::improve`]. Each thread searches alone, with its own copy
    /// of the sampler, and the best result wins.
    ///
    /// # Errors
    /// The problem does not pass [`Problem::check`], or `start` does not fit it.
    pub fn improve(
        self,
        sampler: &(impl Sampler + Clone + Sync),
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        let threads = effort.threads.clamp(1, MAX_THREADS) as u64;
        let steps = effort.steps.map(|steps| steps.div_ceil(threads));
        let search = |thread: u64, progress: &mut dyn FnMut(&Progress)| {
            let effort = Effort { seed: effort.seed ^ (thread << 56), steps, ..*effort };
            Ok(self.run(&mut sampler.clone(), problem, State::new(problem, start)?, &effort, progress))
        };
        #[expect(clippy::disallowed_methods, reason = "the threads only compute, and are joined before this returns")]
        std::thread::scope(|scope| {
            let others: Vec<_> = (1..threads).map(|thread| scope.spawn(move || search(thread, &mut |_| ()))).collect();
            let mut best = search(0, progress)?;
            for other in others {
                let other = other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                let steps = best.steps.saturating_add(other.steps);
                if other.cost < best.cost {
                    best = other;
                }
                best.steps = steps;
            }
            Ok(best)
        })
    }

    /// Runs the rounds of one thread.
    fn run(
        self,
        sampler: &mut dyn Sampler,
        problem: &Problem,
        mut state: State<'_>,
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Improved {
        let mut random = Random::new(effort.seed);
        let mut steps = 0;
        if let Some(neighbourhoods) = Neighbourhoods::new(problem) {
            while effort.steps.is_none_or(|max_choices| steps < max_choices) && !(effort.stop)() {
                steps = steps.saturating_add(self.steps_per_round);
                let neighbourhood = neighbourhoods.draw(&state, self.extent, &mut random);
                let qubo = encode(problem, &mut state, &neighbourhood, Penalties::draw(&mut random), effort.stop);
                let Some(model) = qubo.and_then(|qubo| qubo.into_ising().ok()).filter(|model| model.spins() > 0) else {
                    continue;
                };
                let settings = sampler.sample(&model, &mut random, effort.stop);
                let before = state.cost();
                keep_best(problem, &mut state, &neighbourhood, &settings, effort.stop);
                if state.cost() < before {
                    progress(&Progress { cost: state.cost(), steps });
                }
            }
        }
        Improved { assignment: state.layout(), cost: state.cost(), steps }
    }
}

/// Repairs each sample, and applies the best one that is no worse than the current layout in any respect. Ties are accepted, so that the
/// search can cross plateaus.
fn keep_best(
    problem: &Problem,
    state: &mut State<'_>,
    neighbourhood: &Neighbourhood,
    settings: &[Vec<bool>],
    stop: &dyn Fn() -> bool,
) {
    let before = state.quality();
    let repair = Repair::new(problem, neighbourhood);
    let mut best: Option<(Quality, Vec<Choice>)> = None;
    for setting in settings.iter().take_while(|_| !stop()) {
        let back = repair.apply(state, setting);
        let after = state.quality();
        let moves = relocate_all(state, &back);
        let is_no_worse = after.broken <= before.broken && after.excess <= before.excess && after.cost <= before.cost;
        if is_no_worse && !moves.is_empty() && best.as_ref().is_none_or(|(best, _)| after < *best) {
            best = Some((after, moves));
        }
    }
    if let Some((_, moves)) = best {
        relocate_all(state, &moves);
    }
}
