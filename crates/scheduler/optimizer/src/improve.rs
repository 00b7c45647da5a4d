use std::sync::atomic::{AtomicU64, Ordering};

use crate::annealer::Annealer;
use crate::model::NO_NODE;
use crate::shared_best::SharedBest;
use crate::{Cost, Effort, InvalidProblem, Problem, Progress, State};

/// The result of a search: the best layout that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Improved {
    /// The node of each replica; `None` if it is unplaced.
    pub assignment: Vec<Option<u32>>,
    /// The cost of the layout.
    pub cost: Cost,
    /// The number of candidate moves evaluated.
    pub steps: u64,
}

/// Searches for a better layout than `start` until the effort is spent. Reports each new best layout of the first
/// thread to `progress`, except those that are soon replaced by a better one.
///
/// The result is never worse than `start`: it violates no hard rule that `start` does not break, and costs no more. With `steps` and one
/// thread, it depends only on the arguments.
///
/// # Errors
/// The problem does not pass [`Problem::check`], or `start` does not fit it.
pub fn improve(
    problem: &Problem,
    start: &[Option<u32>],
    effort: &Effort<'_>,
    progress: &mut dyn FnMut(&Progress),
) -> Result<Improved, InvalidProblem> {
    let state = State::new(problem, start)?;
    let shared = SharedBest::new(&state);
    let steps = AtomicU64::new(0);
    let threads = effort.threads.max(1) as u64;
    let share = effort.steps.map(|steps| steps.div_ceil(threads));
    #[expect(clippy::disallowed_methods, reason = "the threads only compute, and are joined before this returns")]
    std::thread::scope(|scope| {
        for thread in 1..threads {
            let shared = &shared;
            let steps = &steps;
            scope.spawn(move || {
                // A clone of `state` would share its model through an `Arc`. Every change updates the counter of that,
                // which is slow if several threads do it.
                let state = State::new_unchecked(problem, start);
                let walked = Annealer::new(state, effort, share, thread).run(shared, &mut |_| ());
                steps.fetch_add(walked, Ordering::Relaxed);
            });
        }
        let walked = Annealer::new(state, effort, share, 0).run(&shared, progress);
        steps.fetch_add(walked, Ordering::Relaxed);
    });
    let (quality, places) = shared.into_best();
    let assignment = places.into_iter().map(|node| (node != NO_NODE).then_some(node)).collect();
    Ok(Improved { assignment, cost: quality.cost, steps: steps.into_inner() })
}

#[cfg(test)]
mod tests;
