//! The solvers of a rebalance.

use std::process::Stdio;

use icefield::{CommandError, addon};
use icefield_ising::Bifurcation;
use icefield_optimizer::{Annealing, Effort, Improved, InvalidProblem, Problem, Progress, Solver, evaluate};
use icefield_process::{Run, UNLIMITED};
use icefield_spec::SolverChoice;
use parking_lot::Mutex;

/// Returns the solvers to run for `choice`. The first one wins ties.
pub(crate) fn built_in(choice: SolverChoice) -> &'static [&'static dyn Solver] {
    match choice {
        SolverChoice::Auto => &[&Annealing, &Bifurcation],
        SolverChoice::Search => &[&Annealing],
        SolverChoice::Bifurcation => &[&Bifurcation],
    }
}

/// Runs `icefield quantum solve`. If that fails, the layout stays as it is, and [`Self::finish`] returns the error.
pub(crate) struct Qaoa {
    seconds: u64,
    error: Mutex<Option<CommandError>>,
}

impl Qaoa {
    pub(crate) const fn new(seconds: u64) -> Self {
        Self { seconds, error: Mutex::new(None) }
    }

    pub(crate) fn finish(self) -> Result<(), CommandError> {
        self.error.into_inner().map_or(Ok(()), Err)
    }

    fn solve(&self, problem: &Problem, start: &[Option<u32>]) -> Result<Vec<Option<u32>>, CommandError> {
        let failed = |error: &dyn std::error::Error| CommandError::caused_by("icefield-quantum failed", error);
        let mut command = addon::command("quantum")?;
        command.args(["solve", &self.seconds.to_string()]);
        let input = serde_json::to_vec(&(problem, start)).map_err(|error| failed(&error))?;
        let run = Run::new(&mut command, UNLIMITED).input(&input).stderr(Stdio::inherit()).foreground();
        let output = run.output().map_err(|error| failed(&error))?;
        if !output.status.success() {
            return Err(CommandError::new(format!("icefield-quantum failed: {}", output.status)));
        }
        serde_json::from_slice(&output.stdout).map_err(|error| failed(&error))
    }
}

impl Solver for Qaoa {
    fn name(&self) -> &'static str {
        "qaoa"
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        _: &Effort<'_>,
        _: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        let assignment = self.solve(problem, start).unwrap_or_else(|error| {
            *self.error.lock() = Some(error);
            start.to_vec()
        });
        let (cost, _) = evaluate(problem, &assignment)?;
        Ok(Improved { assignment, cost, steps: 0 })
    }
}
