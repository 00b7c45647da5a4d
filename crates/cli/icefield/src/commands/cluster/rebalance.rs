use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use icefield_api::{RebalanceProposal, RebalanceRequest, RebalanceStart};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_command::rollout::{RolloutScope, StatusFollower};
use icefield_process::{Run, UNLIMITED};
use icefield_spec::Millis;

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::apply;
use crate::platform::{Delegation, Intent, OnArgs, RebalanceTask, SolverArg, Task};
use crate::render::LiveText;
use crate::{addon, connect, output, render};

/// Moves replicas to make better use of the nodes
///
/// The cost of a placement accounts for measured usage, traffic and node risks. Shows the current and proposed costs, the replicas that
/// would move, and the capacity reserved for forecast load. After confirmation, it waits until all replicas are healthy. Moves respect each
/// service's `max_unavailable`. Ctrl-C only stops waiting; --stop cancels the rebalancing. With --json, it only prints the proposal.
#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// The search time in seconds, at most 60
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=RebalanceRequest::MAX_SECONDS))]
    seconds: u64,
    /// The maximum number of replicas to move [default: a tenth of them, and at least 10]
    #[arg(long, value_name = "N")]
    moves: Option<u32>,
    /// The solver; auto runs search and bifurcation in parallel and takes the best valid placement; qaoa runs locally, and needs the
    /// icefield-quantum add-on [default: search]
    #[arg(long, value_parser = SolverArg::parser())]
    solver: Option<SolverArg>,
    /// With --on kubernetes: the Prometheus to read the pods' CPU usage from
    #[arg(long, value_name = "URL", requires = "on")]
    prometheus: Option<String>,
    /// Reserve capacity for the replicas that auto() services are forecast to need within this time
    #[arg(long, value_name = "TIME", conflicts_with = "on")]
    ahead: Option<Millis>,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
    /// The maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "10m")]
    timeout: Millis,
    /// Cancel the rebalancing and release all reservations; completed moves are kept
    #[arg(long, exclusive = true)]
    stop: bool,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    on: OnArgs,
}

impl RebalanceArgs {
    pub(crate) fn delegation(&self) -> Delegation<'_> {
        let platform = self.on.on?;
        let follow = (!self.no_wait).then(|| self.timeout.duration());
        let intent = if self.json.json { Intent::Plan { json: true } } else { Intent::Apply { yes: self.yes, follow } };
        let task = RebalanceTask {
            on: &self.on,
            search_time: Duration::from_secs(self.seconds),
            max_moves: self.moves,
            solver: self.solver.unwrap_or_default(),
            prometheus: self.prometheus.as_deref(),
            intent,
        };
        Some((platform, Task::Rebalance(task)))
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RebalanceArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        if arguments.stop {
            client.rebalance_stop().await?;
            output::line("rebalancing stopped and reserved capacity released")?;
            return Ok(0);
        }
        let proposal = match arguments.solver.unwrap_or_default() {
            SolverArg::BuiltIn(solver) => {
                let RebalanceArgs { seconds, moves, ahead, .. } = *arguments;
                let request = RebalanceRequest { seconds: Some(seconds), moves, solver: Some(solver), ahead };
                client.rebalance(&request).await?
            }
            SolverArg::Qaoa => propose_with_qaoa(cluster, arguments)?,
        };
        if arguments.json.json {
            output::json(&proposal)?;
            return Ok(0);
        }
        output::print(&render::proposal(&proposal))?;
        if arguments.ahead.is_some() && proposal.measured.forecasts == 0 {
            output::line("No service is expected to grow in that time. Forecasts need two days of history; see `icefield service forecast`.")?;
        }
        if proposal.changes.is_empty() && proposal.reservations.is_empty() {
            return Ok(0);
        }
        if !arguments.yes && !apply::confirmed("Rebalance?")? {
            return Err(CommandError::new("not rebalanced"));
        }
        start(&client, proposal, arguments).await
    })
}

/// Runs `icefield quantum propose`, and returns the proposal that the leader has made of its layout.
fn propose_with_qaoa(cluster: &ClusterArgs, arguments: &RebalanceArgs) -> Result<RebalanceProposal, CommandError> {
    let mut command = addon::command("quantum")?;
    command
        .arg("propose")
        .args(cluster.arguments())
        .arg(format!("--seconds={}", arguments.seconds))
        .args(arguments.moves.map(|moves| format!("--moves={moves}")))
        .args(arguments.ahead.map(|ahead| format!("--ahead={ahead}")));
    let output = Run::new(&mut command, UNLIMITED)
        .foreground()
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| CommandError::caused_by("cannot run icefield-quantum", &error))?;
    match output.status.code() {
        Some(0) => serde_json::from_slice(&output.stdout).map_err(|error| {
            CommandError::caused_by("icefield-quantum printed an invalid proposal", &error)
                .hint("install the same version of the add-on as of icefield")
        }),
        // The add-on has printed its own error.
        Some(1) => Err(CommandError::silent()),
        _ => Err(CommandError::new(format!("icefield-quantum failed: {}", output.status))),
    }
}

async fn start(client: &Client, proposal: RebalanceProposal, arguments: &RebalanceArgs) -> Result<u8, CommandError> {
    // An event with a higher number than the last one will report the end of the rebalancing.
    let events = client.events(None, connect::NO_WAIT).await?.events;
    let last = events.last().map_or(0, |event| event.number);
    let RebalanceProposal { version, changes, reservations, .. } = proposal;
    let moves_nothing = changes.is_empty();
    client.rebalance_start(&RebalanceStart { version, changes, reservations }).await?;
    if moves_nothing {
        output::line("accepted; `icefield status` shows the reservations")?;
        return Ok(0);
    }
    if arguments.no_wait {
        output::line("started; check progress with `icefield status`")?;
        return Ok(0);
    }
    follow(client, last, arguments.timeout.duration()).await
}

async fn follow(client: &Client, last: u64, limit: Duration) -> Result<u8, CommandError> {
    let start = Instant::now();
    let mut live = LiveText::new(Term::stdout());
    let mut statuses = StatusFollower::new(client);
    loop {
        let left = limit.saturating_sub(start.elapsed());
        if left.is_zero() {
            let message = format!("timed out after {:.1} s waiting for replicas to move", limit.as_secs_f64());
            return Err(CommandError::new(message)
                .hint("rebalancing continues; cancel it with `icefield cluster rebalance --stop`"));
        }
        let Some(status) = statuses.next(left.min(Duration::from_secs(1))).await? else { continue };
        if let Some(rebalance) = status.rebalance {
            let done = rebalance.moves.saturating_sub(rebalance.left);
            live.show(&format!("{} {done} of {} moves done\n", style("…").yellow(), rebalance.moves))?;
            continue;
        }
        live.show("")?;
        let events = client.events(Some(last), connect::NO_WAIT).await?.events;
        let end = events.iter().rev().find(|event| event.subject == "rebalance");
        let message = end.map_or_else(|| "ended".to_owned(), |event| event.message.clone());
        output::line(&format!("rebalance {message}"))?;
        let Some(revision) = status.revision else { return Ok(0) };
        let followed = apply::follow(
            client,
            &revision,
            RolloutScope { allow_unplaced: true, ..RolloutScope::default() },
            left,
            &mut live,
        )
        .await?;
        return Ok(if end.is_some_and(|event| !event.failed) { followed } else { 1 });
    }
}
