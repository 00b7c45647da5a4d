use std::fmt;

use crate::Cost;

/// The settings and budget of a search.
#[derive(Clone, Copy)]
pub struct Effort<'a> {
    /// The RNG seed.
    pub seed: u64,
    /// The number of threads, at least one. They share the best layout that they find.
    pub threads: usize,
    /// The total step budget; `None` to search until `stop` returns true.
    pub steps: Option<u64>,
    /// Returns true when the search must stop. Every thread calls it every few hundred steps.
    pub stop: &'a (dyn Fn() -> bool + Sync),
    /// Returns the elapsed fraction of the time budget, from 0 to 1, so that the search can converge in time. Unused if `steps` is set.
    pub spent: Option<&'a (dyn Fn() -> f64 + Sync)>,
}

impl fmt::Debug for Effort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, threads, steps, .. } = self;
        f.debug_struct("Effort")
            .field("seed", seed)
            .field("threads", threads)
            .field("steps", steps)
            .finish_non_exhaustive()
    }
}

/// The progress of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The cost of the best layout that the reporting thread knows.
    pub cost: Cost,
    /// The number of candidate moves evaluated by this thread.
    pub steps: u64,
}
