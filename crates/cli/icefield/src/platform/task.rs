use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use icefield_command::CommandError;
use icefield_spec::{Name, ReplicaIndex, ServiceName};

use super::{Intent, KubernetesArgs, ManifestImport, OnArgs, Platform, RolloutRequest, SolverArg, SpecSource};
use crate::cli::Cli;

/// A built-in command that the add-on of a platform runs.
#[derive(Debug)]
pub enum Task<'a> {
    /// Runs `icefield plan` or `icefield apply` against the platform.
    Deploy(DeployTask<'a>),
    /// `status` or `rollout status`.
    Status {
        /// The target cluster.
        on: &'a OnArgs,
        /// The only service to show.
        service: Option<ServiceName>,
        /// True for `--json`.
        json: bool,
    },
    /// `rollout undo`, `retry` or `promote`.
    ControlRollout {
        /// The target cluster.
        on: &'a OnArgs,
        /// The service whose rollout is changed.
        service: &'a ServiceName,
        /// The requested action.
        rollout_request: RolloutRequest,
        /// The timeout for following the rollout; `None` for `--no-wait`.
        timeout: Option<Duration>,
    },
    /// Explains a service's placement (`icefield explain`).
    Explain {
        /// The target cluster.
        on: &'a OnArgs,
        /// The service whose placement is explained.
        service: ServiceName,
        /// The only replica to explain.
        index: Option<ReplicaIndex>,
        /// True for `--json`.
        json: bool,
    },
    /// Moves replicas to better nodes (`icefield cluster rebalance`).
    Rebalance(RebalanceTask<'a>),
    /// Writes the platform's manifests (`icefield compile`).
    Compile(CompileTask<'a>),
    /// Converts the platform's manifests to Starlark (`icefield import`).
    Import(ManifestImport<'a>),
}

/// A task with the platform that it is for; `None` if a command is for Icefield itself.
pub(crate) type Delegation<'a> = Option<(Platform, Task<'a>)>;

/// The arguments of `icefield cluster rebalance`.
#[derive(Debug, Clone, Copy)]
pub struct RebalanceTask<'a> {
    /// The target cluster.
    pub on: &'a OnArgs,
    /// The time to search for a better placement.
    pub search_time: Duration,
    /// The limit on the number of moved replicas.
    pub max_moves: Option<u32>,
    /// The solver that searches.
    pub solver: SolverArg,
    /// The URL of the Prometheus that has the CPU usage.
    pub prometheus: Option<&'a str>,
    /// Selects between planning and applying the moves.
    pub intent: Intent,
}

/// The options of `plan` and `apply`.
#[derive(Debug)]
pub struct DeployTask<'a> {
    /// The Kubernetes or Nomad cluster to deploy to.
    pub on: &'a OnArgs,
    /// The file to deploy.
    pub source: SpecSource<'a>,
    /// The options that only Kubernetes uses.
    pub kubernetes: &'a KubernetesArgs,
    /// True to adopt existing objects that are not part of the stack.
    pub take_over: bool,
    /// True to continue if some replicas are unschedulable.
    pub allow_unplaced: bool,
    /// Selects between planning and applying the changes.
    pub intent: Intent,
}

/// The options of `compile`.
#[derive(Debug)]
pub struct CompileTask<'a> {
    /// The file to compile.
    pub source: SpecSource<'a>,
    /// The options that only Kubernetes uses.
    pub kubernetes: &'a KubernetesArgs,
    /// The Kubernetes release, such as `1.34`; not validated yet.
    pub kubernetes_version: &'a str,
    /// The Kubernetes namespace for services without one.
    pub namespace: Option<&'a Name>,
    pub(crate) out: &'a Path,
}

impl CompileTask<'_> {
    /// Replaces the files of an earlier run in the output directory with `files`, given as (relative path, text).
    pub fn write(&self, files: Vec<(String, String)>) -> Result<(), CommandError> {
        crate::commands::compile::write_texts(files, self.out, "service() and no job()")
    }
}

/// Parses the arguments that `icefield` has forwarded to the add-on of `platform`, calls `run` with their task, and returns the
/// exit code.
///
/// # Errors
/// The command is not for this platform, or `run` fails.
pub fn run_forwarded(
    platform: Platform,
    arguments: Vec<OsString>,
    run: impl FnOnce(Task<'_>) -> Result<u8, CommandError>,
) -> Result<u8, CommandError> {
    let cli = match Cli::from_command_line(std::iter::once("icefield".into()).chain(arguments)) {
        Ok(cli) => cli,
        Err(error) => return Ok(crate::print_parse_error(&error)),
    };
    match cli.command.delegation()? {
        Some((target, task)) if target == platform => run(task),
        _ => {
            let name = platform.name();
            Err(CommandError::new(format!("this is not a command of icefield-{name}"))
                .hint(format!("use the form `icefield apply --on {name}`; `icefield help {name}` lists the commands")))
        }
    }
}
