use crate::{Effort, Improved, InvalidProblem, Problem, Progress, improve};

/// A placement optimization algorithm.
pub trait Solver: Sync {
    /// Returns the user-facing name of the solver.
    fn name(&self) -> &'static str;

    /// Searches for a better layout than `start` until the effort is spent, with the contract of [`improve`]: the result
    /// is never worse than `start`, and with `steps` and one thread it depends only on the arguments.
    ///
    /// # Errors
    /// The problem does not pass [`Problem::check`], or `start` does not fit it.
    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem>;
}

/// The solver `search`: simulated annealing on the layout itself, by [`improve`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Annealing;

impl Solver for Annealing {
    fn name(&self) -> &'static str {
        "search"
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        improve(problem, start, effort, progress)
    }
}
