//! `icefield quantum`: a run is a gang-scheduled service in its own stack.

mod circuit;
mod declare;
mod fit;
mod follow;
mod package;
mod propose;
mod render;
mod replica;
mod systems;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use futures_util::StreamExt as _;
use icefield::args::{ClusterArgs, JsonArgs};
use icefield::{CommandError, addon, connect, output};
use icefield_api::{SCHEMA, ServiceStatus};
use icefield_client::Client;
use icefield_command::client::applied_spec;
use icefield_spec::{Cpu, Name, ServiceName};
use tokio::signal::unix::{SignalKind, signal};

use self::circuit::CircuitArgs;
use self::declare::Draft;
use self::propose::ProposeArgs;
use crate::{Outcome, RunState, Stage, Task};

/// The exit code after Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Simulates OpenQASM circuits on the cluster
#[derive(Debug, Args)]
struct QuantumArgs {
    #[command(subcommand)]
    command: QuantumCommand,
}

#[derive(Debug, Subcommand)]
enum QuantumCommand {
    /// Runs a circuit, and prints its results
    ///
    /// A state vector too large for one node is sharded over replicas, which resume from a checkpoint if a node is lost. Progress goes to
    /// stderr. Ctrl-C cancels the run.
    Run(Box<RunArgs>),
    /// Reads a circuit, and prints its size and the memory that it needs. Needs no cluster
    Check {
        #[command(flatten)]
        circuit: Box<CircuitArgs>,
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Lists the runs that are in progress, or whose results nobody has fetched
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Waits for a run, prints its results, and removes it. Ctrl-C leaves it running
    Result {
        /// The run
        run: ServiceName,
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Cancels a run and discards its results
    Stop {
        /// The run
        run: ServiceName,
    },
    /// Searches for a better layout with QAOA, and prints the proposal as JSON, for `icefield cluster rebalance --solver qaoa`
    #[command(hide = true)]
    Propose(ProposeArgs),
    /// Improves the layout on stdin with QAOA, for the Kubernetes add-on
    #[command(hide = true)]
    Solve {
        /// The time to search, in seconds
        seconds: u64,
    },
    /// Parses a circuit in a resource-limited worker process
    #[command(hide = true)]
    Read,
    /// Runs one replica; started by an agent
    #[command(hide = true)]
    Replica,
    /// Streams a run's state; executed in its first replica
    #[command(hide = true)]
    Watch,
    /// Prints a run's stage; executed in its first replica
    #[command(hide = true)]
    Stage,
}

#[derive(Debug, Args)]
struct RunArgs {
    #[command(flatten)]
    circuit: CircuitArgs,
    /// The number of replicas to split the state over: 1, 2, 4, … [default: the fewest that it fits on]
    #[arg(long, value_name = "N", value_parser = power_of_two, help_heading = "Placement")]
    replicas: Option<u32>,
    /// A label whose value the nodes of all replicas must share [default: they prefer one rack, or else one zone]
    #[arg(long, value_name = "LABEL", help_heading = "Placement")]
    within: Option<String>,
    /// The CPU reserved for each replica. Replicas can burst into idle CPU
    #[arg(long, value_name = "CORES", default_value = "1", help_heading = "Placement")]
    cpu: Cpu,
    /// The namespace whose quota the run counts towards [default: yours, if you have only one, else quantum]
    #[arg(long, value_name = "NAME", help_heading = "Placement")]
    namespace: Option<Name>,
    /// Print the name of the run and return at once; `icefield quantum result` fetches its results
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    json: JsonArgs,
}

fn power_of_two(text: &str) -> Result<u32, &'static str> {
    let count = text.parse::<u32>().ok().filter(|count| count.is_power_of_two() && *count <= Task::MAX_REPLICAS);
    count.ok_or("the replica count must be a power of two from 1 to 256")
}

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    addon::main("quantum", run)
}

fn run(cluster: &ClusterArgs, arguments: QuantumArgs) -> Result<u8, CommandError> {
    let on_cluster = |work: &dyn Fn(&tokio::runtime::Runtime, &Client) -> Result<u8, CommandError>| {
        work(&connect::runtime()?, &connect::require(cluster)?)
    };
    match arguments.command {
        QuantumCommand::Run(arguments) => {
            let task = arguments.circuit.task()?;
            on_cluster(&|runtime, client| runtime.block_on(start(client, &task, &arguments)))
        }
        QuantumCommand::Solve { seconds } => propose::solve(seconds),
        QuantumCommand::Check { circuit, json } => check(&circuit.task()?, json.json),
        QuantumCommand::List { json } => on_cluster(&|runtime, client| runtime.block_on(list(client, json.json))),
        QuantumCommand::Result { run, json } => on_cluster(&|runtime, client| {
            runtime.block_on(async {
                let run = declare::find(&applied_spec(client).await?, &run)?;
                let end = follow::wait_until_finished(client, &run).await?;
                print_and_remove(client, &run, end, json.json).await
            })
        }),
        QuantumCommand::Stop { run } => on_cluster(&|runtime, client| {
            runtime.block_on(async {
                let run = declare::find(&applied_spec(client).await?, &run)?;
                declare::remove(client, &run).await?;
                output::line(&format!("{run} is stopped")).map(|()| 0)
            })
        }),
        QuantumCommand::Stage => output::json(&Stage::of(".".as_ref())).map(|()| 0),
        QuantumCommand::Read => circuit::run_parse_worker(),
        QuantumCommand::Replica => replica::run(),
        QuantumCommand::Propose(arguments) => {
            on_cluster(&|runtime, client| runtime.block_on(propose::run(client, &arguments)))
        }
        QuantumCommand::Watch => Ok(crate::watch(".".as_ref(), &mut std::io::stdout().lock()).map(|()| 0)?),
    }
}

fn check(task: &Task, json: bool) -> Result<u8, CommandError> {
    let program = task.program();
    if json {
        output::json(&serde_json::json!({
            "schema": SCHEMA,
            "qubits": program.qubits,
            "operations": program.operations,
            "registers": program.registers,
            "flow": program.flow,
            "method": task.method(),
            "memory": task.memory(program.qubits, 1) as f64,
        }))?;
    } else {
        output::print(&render::check(task))?;
    }
    Ok(0)
}

async fn list(client: &Client, json: bool) -> Result<u8, CommandError> {
    let spec = applied_spec(client).await?;
    let status = client.status(None, connect::NO_WAIT).await?;
    let runs: Vec<_> = status.services.iter().filter(|service| declare::is_run(&spec, &service.name)).collect();
    let stages = runs.iter().map(|run| follow::stage(client, &run.name));
    let stages: Vec<Option<Stage>> = futures_util::stream::iter(stages).buffered(8).collect().await;
    let runs: Vec<_> = runs.into_iter().zip(stages).collect();
    let entry = |(service, stage): &(&ServiceStatus, _)| serde_json::json!({"run": service.name, "stage": stage, "replicas": service.replicas});
    match json {
        true => output::json(&serde_json::json!({"schema": SCHEMA, "runs": Vec::from_iter(runs.iter().map(entry))}))?,
        false => output::print(&render::runs(&runs, &spec))?,
    }
    Ok(0)
}

async fn start(client: &Client, task: &Task, arguments: &RunArgs) -> Result<u8, CommandError> {
    let draft = Draft::new(client, (task, &arguments.circuit.file), arguments.namespace.clone(), arguments.cpu).await?;
    let (shape, nodes) = fit::choose(client, &draft, task, arguments.replicas, arguments.within.as_deref()).await?;
    let run = &draft.name;
    draft.upload(client).await?;
    // From here on, a signal must not end this process before it has removed the run.
    let mut signals =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    if let Err(error) = draft.apply(client, &shape).await {
        let _ = declare::remove(client, run).await;
        return Err(error);
    }
    output::print_to_stderr(&render::started(run, task, shape.memory, &nodes));
    if arguments.detach {
        match arguments.json.json {
            true => output::json(&serde_json::json!({"schema": SCHEMA, "run": run}))?,
            false => output::line(run.as_str())?,
        }
        return Ok(0);
    }
    let signalled = futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv())));
    tokio::select! {
        end = follow::wait_until_finished(client, run) => print_and_remove(client, run, end?, arguments.json.json).await,
        _ = signalled => {
            declare::remove(client, run).await?;
            output::print_to_stderr(&format!("\n{run} is stopped\n"));
            Ok(EXIT_INTERRUPTED)
        }
    }
}

/// Prints a run's outcome before removing it, so that the results survive an output error.
async fn print_and_remove(client: &Client, run: &ServiceName, end: RunState, json: bool) -> Result<u8, CommandError> {
    let result = match end {
        RunState::Done(outcome) => print(&outcome, json).map(|()| Ok(0))?,
        RunState::Failed(reason) => Err(CommandError::new(format!("the run has failed: {reason}"))),
        RunState::Connecting | RunState::Running(_) => Err(CommandError::new("the run has not finished")),
    };
    declare::remove(client, run).await?;
    result
}

fn print(outcome: &Outcome, json: bool) -> Result<(), CommandError> {
    #[derive(serde::Serialize)]
    struct Versioned<'a> {
        schema: u32,
        #[serde(flatten)]
        outcome: &'a Outcome,
    }
    match json {
        true => output::json(&Versioned { schema: SCHEMA, outcome }),
        false => output::print(&render::outcome(outcome)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands-quantum.md");
        let reference = addon::reference::<QuantumArgs>("quantum");
        if std::env::var_os("UPDATE_SCHEMAS").is_some() {
            std::fs::write(path, &reference).unwrap();
        }
        let committed = std::fs::read_to_string(path).unwrap();
        assert!(committed == reference, "{path} is out of date; run this test with UPDATE_SCHEMAS=1");
    }
}
