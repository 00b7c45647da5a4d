//! The interface to the Kubernetes and Nomad add-ons.
//!
//! Options such as `--on nomad` belong to built-in commands, so that help, completion and usage errors need no add-on. If a
//! command has a [`Task`] for a platform, `icefield` forwards its whole command line to that add-on, where [`run_forwarded`]
//! parses it again. The other items let an add-on ask, follow and fail as the built-in commands do.

mod import;
mod task;

use std::time::Duration;

use clap::{Args, ValueEnum};
use console::Term;
use icefield_build::packages;
use icefield_command::CommandError;
use icefield_command::exit_code::INTERRUPTED;
pub use icefield_command::exit_code::UNFINISHED;
pub use icefield_command::local_secret::{local_secret_bytes, secret_variable};
pub use icefield_command::rollout::{FailedObject, Progress, Tally};
use icefield_lang::PLATFORM_VARIABLE;
use icefield_spec::{Bytes, Cpu, Machine, Name, Node, Spec};

pub use self::import::{MAX_INPUT_SIZE, ManifestImport};
pub(crate) use self::task::Delegation;
pub use self::task::{CompileTask, DeployTask, RebalanceTask, Task, run_forwarded};
use crate::args::SourceArgs;
use crate::args::build::{BuildArgs, build_closures};
pub use crate::args::solver::SolverArg;
pub use crate::commands::apply::ProgressView;
use crate::commands::apply::{ROLLOUT_COMPLETE, confirmed, follow_progress};
pub use crate::commands::status::unknown_service;
use crate::render::LiveText;
use crate::source::Source;

/// The heading of the options in the help.
const HEADING: &str = "Other platforms";

/// The default of `--base-image`.
pub const BASE_IMAGE: &str = "docker.io/library/debian:13-slim";

/// An orchestrator other than Icefield's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Platform {
    /// Needs the add-on icefield-kubernetes
    Kubernetes,
    /// Needs the add-on icefield-nomad
    Nomad,
}

impl Platform {
    /// Returns the value of `--on`, which is also the name of the add-on.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kubernetes",
            Self::Nomad => "nomad",
        }
    }
}

/// The options that choose another platform's cluster.
#[derive(Debug, Clone, Default, Args)]
pub struct OnArgs {
    /// Target a Kubernetes cluster (from your kubeconfig) or a Nomad cluster ($NOMAD_ADDR)
    #[arg(long, value_name = "PLATFORM", help_heading = HEADING)]
    pub on: Option<Platform>,
    /// The kubeconfig context; the current one if `None`.
    #[arg(from_global)]
    pub context: Option<String>,
    /// The platform's namespace for services without one [default: the cluster's name on Kubernetes]
    #[arg(long, value_name = "NAME", requires = "on", help_heading = HEADING)]
    pub namespace: Option<Name>,
}

/// The value of `--istio`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum IstioChoice {
    /// A proxy in each pod
    Sidecar,
    /// A proxy on each node
    Ambient,
    /// No Istio resources
    Off,
}

/// The Kubernetes settings that are not part of the config file.
#[derive(Debug, Args)]
pub struct KubernetesArgs {
    /// The Istio data plane mode that implements mesh() and allow()
    #[arg(long, value_name = "MODE", env = "ICEFIELD_ISTIO", help_heading = HEADING)]
    pub istio: Option<IstioChoice>,
    /// The GatewayClass of gateways [default: istio with --istio, else the cluster's only one]
    #[arg(long, value_name = "NAME", env = "ICEFIELD_GATEWAY_CLASS", help_heading = HEADING)]
    pub gateway_class: Option<String>,
    /// The image in which the files of exec(…, package = …) run on Kubernetes
    #[arg(long, value_name = "IMAGE", env = "ICEFIELD_BASE_IMAGE", default_value = BASE_IMAGE, help_heading = HEADING)]
    pub base_image: String,
}

/// A file to evaluate for a platform, with the options for building it.
#[derive(Debug)]
pub struct SpecSource<'a> {
    pub(crate) platform: Platform,
    pub(crate) source: &'a SourceArgs,
    pub(crate) build: &'a BuildArgs,
}

impl SpecSource<'_> {
    /// Evaluates the file, packs its packages and builds its closures. The platform's own nodes pull the images.
    pub fn build(&self) -> Result<Spec, CommandError> {
        let Self { platform, source, build } = self;
        let source = Source::find(source)?.with_default(PLATFORM_VARIABLE, platform.name());
        let mut spec = source.load()?.spec;
        packages::upload_binds(&mut spec, source.directory())?;
        packages::pack(&mut spec, source.directory())?;
        // Closures are built for the systems of the declared machines, and a file for another platform may have none.
        let has_machines = spec.node_count() > 0;
        if !has_machines {
            spec.nodes
                .insert(spec.cluster.clone(), Node { address: None, machine: Machine::new(Cpu::MAX, Bytes::MAX) });
        }
        build_closures(&mut spec, source.directory(), &build.options())?;
        if !has_machines {
            spec.nodes.clear();
        }
        Ok(spec)
    }
}

/// The action to take once the changes are computed.
#[derive(Debug, Clone, Copy)]
pub enum Intent {
    /// Only show the changes.
    Plan {
        /// True for `--json`.
        json: bool,
    },
    /// Apply the changes, and optionally wait for the rollout.
    Apply {
        /// True to skip the confirmation.
        yes: bool,
        /// The timeout; `None` for `--no-wait`.
        follow: Option<Duration>,
    },
}

/// The exit code of a plan with changes.
pub const EXIT_CHANGES_PENDING: u8 = 2;

/// Asks for confirmation unless `yes`. Fails if the user declines, or stdin is not a terminal.
pub fn confirm(yes: bool, question: &str) -> Result<(), CommandError> {
    if yes || confirmed(question)? { Ok(()) } else { Err(CommandError::new("not applied")) }
}

/// Waits for a rollout on another platform, until it is done or the user presses Ctrl-C.
pub async fn follow(
    platform: Platform,
    is_undo: bool,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<ProgressView, CommandError>,
) -> Result<u8, CommandError> {
    const POLL_INTERVAL: Duration = Duration::from_millis(250);
    let mut live = LiveText::new(Term::stdout());
    let mut pause = Duration::ZERO;
    let goal = if is_undo { "rollback complete" } else { ROLLOUT_COMPLETE };
    let next = async |_| {
        tokio::time::sleep(pause).await;
        let start = std::time::Instant::now();
        let view = look().await;
        // Poll a large or busy cluster less often.
        pause = start.elapsed().clamp(POLL_INTERVAL, 8 * POLL_INTERVAL);
        view.map(Some)
    };
    tokio::select! {
        followed = follow_progress(Some(platform), goal, limit, &mut live, next) => followed,
        _ = tokio::signal::ctrl_c() => Ok(INTERRUPTED),
    }
}

/// A user's action on one rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutRequest {
    /// Roll back to the previous revision.
    Undo,
    /// Try a failed rollout again.
    Retry,
    /// Promote a rollout that is waiting for approval.
    Promote,
}

/// Returns the error for something that works only on Icefield's own cluster.
pub fn unsupported(what: &str, platform: Platform) -> CommandError {
    CommandError::new(format!("{what} is not supported with --on {}", platform.name()))
}
