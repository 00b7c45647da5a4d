use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use icefield::connect::runtime;
use icefield::platform::{CompileTask, Platform, Task, run_forwarded, unsupported};
use icefield::{CommandError, addon};
use icefield_platforms::command::{LoadedSpec, report, warn};

use crate::{deploy, jobs, rollout};

const PLATFORM: Platform = Platform::Nomad;

/// Deploys to Nomad
///
/// `icefield` runs this add-on for these commands:
///
///   icefield plan|apply|status|rollout … --on nomad
///   icefield compile … --target nomad
///
/// It reads NOMAD_ADDR, NOMAD_TOKEN, NOMAD_NAMESPACE and NOMAD_CACERT.
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(external_subcommand)]
    Forwarded(Vec<OsString>),
}

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    addon::main(PLATFORM.name(), |_, Cli { command: Command::Forwarded(arguments) }| {
        run_forwarded(PLATFORM, arguments, run)
    })
}

fn run(task: Task<'_>) -> Result<u8, CommandError> {
    match task {
        Task::Deploy(task) => {
            let loaded = LoadedSpec::load(&task.source)?;
            runtime()?.block_on(deploy::deploy(&task, &loaded))
        }
        Task::Status { json: true, .. } => Err(unsupported("--json", PLATFORM)),
        Task::Status { on, service, .. } => runtime()?.block_on(rollout::status(on, service.as_ref())),
        Task::ControlRollout { on, service, rollout_request, timeout } => {
            runtime()?.block_on(rollout::control(on, service, rollout_request, timeout))
        }
        Task::Compile(task) => compile(&task).map(|()| 0),
        Task::Explain { .. } => Err(unsupported("`explain`", PLATFORM)),
        Task::Rebalance(_) => Err(unsupported("`cluster rebalance`", PLATFORM)),
        Task::Import(_) => Err(unsupported("`import`", PLATFORM)),
    }
}

fn compile(task: &CompileTask<'_>) -> Result<(), CommandError> {
    let loaded = LoadedSpec::load(&task.source)?;
    let jobs = jobs::compile(&loaded.spec, &loaded.packages)?;
    report(&jobs.differences);
    if jobs.jobs.iter().any(|job| !job.after.is_empty()) {
        warn("after: only enforced by `icefield apply --on nomad`");
    }
    task.write(jobs.files())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_command_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands-nomad.md");
        let reference = addon::reference::<Cli>(PLATFORM.name());
        if std::env::var_os("UPDATE_SCHEMAS").is_some() {
            fs::write(path, &reference).unwrap();
        }
        assert!(fs::read_to_string(path).unwrap() == reference, "{path} is out of date; UPDATE_SCHEMAS=1 writes it");
    }
}
