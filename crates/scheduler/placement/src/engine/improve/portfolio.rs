use icefield_optimizer::{self as search, Improved, Problem, Quality, Rule, Solver};

use super::{Effort, pruned};

/// Runs several solvers in parallel on one problem, and verifies each result independently.
pub(super) struct Portfolio<'a> {
    problem: &'a Problem,
    start: &'a [Option<u32>],
    start_quality: Quality,
}

/// The checked result of one solver.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// The layout within the limit of moves, and its cost; `None` if it was rejected.
    pub(super) layout: Option<(Vec<Option<u32>>, search::Cost)>,
    pub(super) steps: u64,
}

impl<'a> Portfolio<'a> {
    /// Returns `None` if the problem or the initial layout is invalid.
    pub(super) fn new(problem: &'a Problem, start: &'a [Option<u32>]) -> Option<Self> {
        Some(Self { problem, start, start_quality: layout_quality(problem, start)? })
    }

    pub(super) fn start_cost(&self) -> search::Cost {
        self.start_quality.cost
    }

    /// Runs the solvers and returns their entries in the same order. The first runs on this thread and reports to
    /// `progress`. Threads that cannot be shared evenly go to the earlier solvers.
    pub(super) fn run(
        &self,
        solvers: &[&dyn Solver],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&search::Progress),
    ) -> Vec<Entry> {
        if solvers.is_empty() {
            return Vec::new();
        }
        let enter = |at: usize, progress: &mut dyn FnMut(&search::Progress)| {
            let Effort { seed, threads, steps, moves, stop, spent } = *effort;
            let threads = (threads / solvers.len() + usize::from(at < threads % solvers.len())).max(1);
            let effort = search::Effort { seed, threads, steps, stop, spent };
            match solvers[at].improve(self.problem, self.start, &effort, progress) {
                Ok(found) => Entry { layout: self.check(&found, moves.unwrap_or(usize::MAX)), steps: found.steps },
                Err(_) => Entry::default(),
            }
        };
        #[expect(clippy::disallowed_methods, reason = "the threads only compute, and are joined before this returns")]
        std::thread::scope(|scope| {
            let others: Vec<_> = (1..solvers.len()).map(|at| scope.spawn(move || enter(at, &mut |_| ()))).collect();
            let mut entries = vec![enter(0, progress)];
            for other in others {
                entries.push(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            }
            entries
        })
    }

    /// Returns a solver's layout with at most `max` moves, and its cost by the independent checker. That is the start if the moves cannot
    /// be reduced so far. Returns `None` if the layout is rejected.
    fn check(&self, found: &Improved, max: usize) -> Option<(Vec<Option<u32>>, search::Cost)> {
        if self.cost_if_admissible(&found.assignment)? != found.cost {
            return None;
        }
        match pruned(self.problem, self.start, &found.assignment, max) {
            None => Some((self.start.to_vec(), self.start_cost())),
            Some((layout, _)) if layout == found.assignment => Some((layout, found.cost)),
            Some((layout, _)) => self.cost_if_admissible(&layout).map(|cost| (layout, cost)),
        }
    }

    /// Returns the cost of a layout, provided that it adds no violations, drops no replica and moves only movable ones.
    fn cost_if_admissible(&self, layout: &[Option<u32>]) -> Option<search::Cost> {
        if layout == self.start {
            return Some(self.start_cost());
        }
        let quality = layout_quality(self.problem, layout)?;
        let mut places = self.problem.replicas.iter().zip(self.start.iter().zip(layout));
        let keeps_replicas = places.all(|(replica, (from, to))| from == to || replica.movable && to.is_some());
        let breaks_no_more = quality.broken <= self.start_quality.broken && quality.excess <= self.start_quality.excess;
        (keeps_replicas && breaks_no_more).then_some(quality.cost)
    }
}

/// Returns the independent checker's verdict; `None` if the layout does not fit the problem.
fn layout_quality(problem: &Problem, layout: &[Option<u32>]) -> Option<Quality> {
    let (cost, violations) = search::evaluate(problem, layout).ok()?;
    let mut quality = Quality { broken: 0, excess: 0, cost };
    for violation in violations {
        let sum =
            if matches!(violation.rule, Rule::Capacity { .. }) { &mut quality.excess } else { &mut quality.broken };
        *sum = sum.saturating_add(violation.by);
    }
    Some(quality)
}
