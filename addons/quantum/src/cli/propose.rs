//! QAOA as an external solver: it fetches the placement problem, solves it on this machine, and lets the leader check the layout.

use std::time::Instant;

use clap::Args;
use icefield::{CommandError, output};
use icefield_api::operations::{GetRebalanceProblem, ProposeLayout};
use icefield_api::{RebalanceLayout, RebalanceProblem, RebalanceProblemRequest, RebalanceRequest};
use icefield_client::Client;
use icefield_optimizer::{Effort, Problem, Solver as _};
use icefield_spec::{Millis, Name};

use crate::Qaoa;

#[derive(Debug, Args)]
pub(super) struct ProposeArgs {
    /// The time to search, in seconds
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=RebalanceRequest::MAX_SECONDS))]
    seconds: u64,
    /// The maximum number of replicas to move
    #[arg(long, value_name = "N")]
    moves: Option<u32>,
    /// Reserve capacity for the replicas that are expected within this time
    #[arg(long, value_name = "TIME")]
    ahead: Option<Millis>,
}

pub(super) async fn run(client: &Client, arguments: &ProposeArgs) -> Result<u8, CommandError> {
    let ProposeArgs { seconds, moves, ahead } = *arguments;
    let request = RebalanceProblemRequest { ahead: ahead.unwrap_or_default() };
    let RebalanceProblem { basis, problem, layout, .. } = client.call(GetRebalanceProblem, [], &request).await?;
    let problem = serde_json::from_str(problem.get())
        .map_err(|error| CommandError::caused_by("cannot read the problem", &error))?;

    let seed = basis.version.get();
    // The runtime's only thread must stay free to notice when the server closes the idle connection.
    let found = tokio::task::spawn_blocking(move || search(&problem, &layout, seed, seconds)).await;
    let layout = found.map_err(|error| CommandError::caused_by("the solver crashed", &error))??;

    let solver = Name::new(Qaoa.name()).map_err(|error| CommandError::caused_by("invalid solver name", &error))?;
    let request = RebalanceLayout { basis, solver, layout, moves };
    output::json(&client.call(ProposeLayout, [], &request).await?)?;
    Ok(0)
}

/// Reads `[problem, layout]` as JSON from stdin, and prints the best layout that it finds in `seconds`.
pub(super) fn solve(seconds: u64) -> Result<u8, CommandError> {
    let (problem, layout): (Problem, Vec<Option<u32>>) = serde_json::from_reader(std::io::stdin().lock())
        .map_err(|error| CommandError::caused_by("cannot read the placement problem", &error))?;
    output::json(&search(&problem, &layout, 1, seconds)?)?;
    Ok(0)
}

fn search(problem: &Problem, start: &[Option<u32>], seed: u64, seconds: u64) -> Result<Vec<Option<u32>>, CommandError> {
    let started = Instant::now();
    let stop = || started.elapsed().as_secs() >= seconds;
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let found =
        Qaoa.improve(problem, start, &Effort { seed, threads, steps: None, stop: &stop, spent: None }, &mut |_| ());
    Ok(found.map_err(|error| CommandError::caused_by("invalid placement problem", &error))?.assignment)
}
