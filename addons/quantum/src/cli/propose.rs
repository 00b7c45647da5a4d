//! QAOA as an external solver: it fetches the placement problem, solves it on this machine, and lets the leader check the layout.

use std::time::Instant;

use clap::Args;
use icefield::{CommandError, output};
use icefield_api::operations::{GetRebalanceProblem, ProposeLayout};
use icefield_api::{RebalanceLayout, RebalanceProblem, RebalanceProblemRequest, RebalanceRequest};
use icefield_client::Client;
use icefield_optimizer::{Effort, Solver as _};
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

    let seed = basis.version.get();
    // The runtime's only thread must stay free to notice when the server closes the idle connection.
    let search = tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let stop = || started.elapsed().as_secs() >= seconds;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Qaoa.improve(&problem, &layout, &Effort { seed, threads, steps: None, stop: &stop, spent: None }, &mut |_| ())
    });
    let found = search
        .await
        .map_err(|error| CommandError::caused_by("the solver crashed", &error))?
        .map_err(|error| CommandError::caused_by("the server sent an invalid placement problem", &error))?;

    let solver = Name::new(Qaoa.name()).map_err(|error| CommandError::caused_by("invalid solver name", &error))?;
    let request = RebalanceLayout { basis, solver, layout: found.assignment, moves };
    output::json(&client.call(ProposeLayout, [], &request).await?)?;
    Ok(0)
}
