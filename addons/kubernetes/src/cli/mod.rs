//! The commands. Only this module prints.

mod compile;
mod deploy;
mod import;
mod placement;
mod progress;
mod scheduler;
mod sync;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use icefield::connect::runtime;
use icefield::platform::{OnArgs, Platform, Task, run_forwarded};
use icefield::{CommandError, addon};
use icefield_platforms::command::LoadedSpec;

use crate::Kubernetes;

const PLATFORM: Platform = Platform::Kubernetes;

/// Deploys to Kubernetes, and imports its manifests
///
/// `icefield` runs this add-on for these commands:
///
///   icefield plan|apply|status|rollout|explain|import … --on kubernetes
///   icefield cluster rebalance … --on kubernetes
///   icefield compile … --target kubernetes
///   icefield import MANIFESTS
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Scheduler(scheduler::SchedulerArgs),
    Sync(sync::SyncArgs),
    #[command(external_subcommand)]
    Forwarded(Vec<OsString>),
}

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    addon::main(PLATFORM.name(), |_, Cli { command }| match command {
        Command::Scheduler(arguments) => scheduler::run(&arguments),
        Command::Sync(arguments) => sync::run(&arguments),
        Command::Forwarded(arguments) => run_forwarded(PLATFORM, arguments, run),
    })
}

fn run(task: Task<'_>) -> Result<u8, CommandError> {
    match task {
        Task::Deploy(task) => {
            let loaded = LoadedSpec::load(&task.source)?;
            runtime()?.block_on(deploy::deploy(&task, &loaded))
        }
        Task::Status { on, service, json } => runtime()?.block_on(deploy::status(on, service.as_ref(), json)),
        Task::ControlRollout { on, service, rollout_request, timeout } => {
            runtime()?.block_on(deploy::control_rollout(on, service, rollout_request, timeout))
        }
        Task::Explain { on, service, index, json } => {
            runtime()?.block_on(placement::explain(on, &service, index, json))
        }
        Task::Rebalance(task) => runtime()?.block_on(placement::rebalance(&task)),
        Task::Compile(task) => compile::run(&task).map(|()| 0),
        Task::Import(task) => import::run(&task),
    }
}

async fn connect(on: &OnArgs) -> Result<Kubernetes, CommandError> {
    Ok(Kubernetes::connect(on.context.as_deref()).await?)
}

/// Returns the error for a service that exists in several stacks.
fn ambiguous(service: &str, stacks: &[&str]) -> CommandError {
    CommandError::new(format!("{service} is in several namespaces: {}", stacks.join(", ")))
        .hint("select one with --namespace NAME")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_command_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands-kubernetes.md");
        let reference = addon::reference::<Cli>(PLATFORM.name());
        if std::env::var_os("UPDATE_SCHEMAS").is_some() {
            fs::write(path, &reference).unwrap();
        }
        assert!(fs::read_to_string(path).unwrap() == reference, "{path} is out of date; UPDATE_SCHEMAS=1 writes it");
    }
}
