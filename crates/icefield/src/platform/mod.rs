//! The commands as they work with `--on kubernetes` and `--on nomad`.

mod bridge;
pub(crate) mod kubernetes;
pub(crate) mod nomad;
mod program_files;

use std::time::Duration;

use clap::{Args, ValueEnum};
use console::Term;
use icefield_lang::PLATFORM_VARIABLE;
use icefield_platforms::kubernetes::{IstioMode, Options, Version};
use icefield_platforms::{Difference, PackageFiles, Refused, summary};
use icefield_spec::{Bytes, Cpu, Machine, Name, Node, ResolvedSpec};

pub(crate) use self::bridge::{BridgeArgs, run as run_bridge};
use crate::args::SourceArgs;
use crate::building::{BuildArguments, build_closures};
use crate::command_error::CommandError;
use crate::commands::apply::{AS_DECLARED, INTERRUPTED, ProgressView, confirmed, follow_progress};
use crate::paint::{one_line, style};
use crate::render::LiveText;
use crate::source::Source;
use crate::{output, packages};

/// The heading of the options in the help.
const HEADING: &str = "Other platforms";

/// An orchestrator other than Icefield's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Platform {
    Kubernetes,
    Nomad,
}

impl Platform {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kubernetes",
            Self::Nomad => "nomad",
        }
    }
}

/// The options that choose another platform's cluster.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct OnArgs {
    /// Work on a cluster of Kubernetes (as kubectl finds it) or of Nomad ($NOMAD_ADDR)
    #[arg(long, value_name = "PLATFORM", help_heading = HEADING)]
    pub(crate) on: Option<Platform>,
    /// The context of the kubeconfig, if not its current one
    #[arg(long, value_name = "NAME", requires = "on", help_heading = HEADING)]
    pub(crate) context: Option<String>,
    /// The platform's namespace for services without one [default: the cluster's name on Kubernetes]
    #[arg(long, value_name = "NAME", requires = "on", help_heading = HEADING)]
    pub(crate) namespace: Option<Name>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum IstioChoice {
    Sidecar,
    Ambient,
    Off,
}

/// The facts about a Kubernetes cluster that a file does not have.
#[derive(Debug, Args)]
pub(crate) struct KubernetesArgs {
    /// The mode of Istio that carries out mesh() and allow()
    #[arg(long, value_name = "MODE", env = "ICEFIELD_ISTIO", help_heading = HEADING)]
    istio: Option<IstioChoice>,
    /// The GatewayClass of gateways [default: istio with --istio, else the cluster's only one]
    #[arg(long, value_name = "NAME", env = "ICEFIELD_GATEWAY_CLASS", help_heading = HEADING)]
    gateway_class: Option<String>,
    /// The image in which the files of exec(…, package = …) run on Kubernetes
    #[arg(long, value_name = "IMAGE", env = "ICEFIELD_BASE_IMAGE", default_value = Options::BASE_IMAGE, help_heading = HEADING)]
    base_image: String,
}

impl KubernetesArgs {
    /// Returns the options for compiling `loaded`.
    pub(crate) fn options(&self, loaded: &LoadedSpec, version: Version, namespace: Option<&Name>) -> Options {
        let istio = match self.istio {
            Some(IstioChoice::Sidecar) => Some(IstioMode::Sidecar),
            Some(IstioChoice::Ambient) => Some(IstioMode::Ambient),
            Some(IstioChoice::Off) | None => None,
        };
        let usual = Options::new(version, namespace.unwrap_or(&loaded.spec.cluster).clone());
        let gateway_class = self.gateway_class.clone().or(istio.map(|_| "istio".into())).unwrap_or(usual.gateway_class);
        Options {
            istio,
            gateway_class,
            base_image: self.base_image.clone(),
            packages: loaded.packages.clone(),
            ..usual
        }
    }
}

/// A spec with its closures built and the files of its programs read.
pub(crate) struct LoadedSpec {
    pub(crate) spec: ResolvedSpec,
    pub(crate) packages: PackageFiles,
}

/// Evaluates a file for a platform. The platform's own nodes pull the images.
pub(crate) fn load(
    platform: Platform,
    source: &SourceArgs,
    build: &BuildArguments,
) -> Result<LoadedSpec, CommandError> {
    let source = Source::find(source)?.with_default(PLATFORM_VARIABLE, platform.name());
    let mut spec = source.load()?.spec;
    packages::pack(&mut spec, source.folder())?;
    // Closures are built for the systems of the declared machines, and a file for another platform may have none.
    let has_machines = spec.node_count() > 0;
    if !has_machines {
        spec.nodes.insert(spec.cluster.clone(), Node { address: None, machine: Machine::new(Cpu::MAX, Bytes::MAX) });
    }
    build_closures(&mut spec, source.folder(), build)?;
    if !has_machines {
        spec.nodes.clear();
    }
    Ok(LoadedSpec { packages: program_files::read(&spec)?, spec: spec.resolve() })
}

impl From<Refused> for CommandError {
    fn from(Refused(reasons): Refused) -> Self {
        let error = summary(&reasons).into_iter().fold(Self::new("the file cannot run there as it is"), Self::cause);
        error.hint(format!("var({PLATFORM_VARIABLE:?}, default = \"icefield\") tells a file where it runs"))
    }
}

/// Writes a line for each difference to standard error.
pub(crate) fn report(differences: &[Difference]) {
    for line in summary(differences) {
        output::print_to_stderr(&format!("{} {}\n", style("!").yellow().for_stderr(), one_line(line)));
    }
}

/// The way in which a command goes on once it knows its changes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Intent {
    /// It only shows them.
    Plan { json: bool },
    /// It makes them, and follows them for at most this time.
    Apply { yes: bool, follow: Option<Duration> },
}

/// The exit code of a plan with changes.
const CHANGES: u8 = 2;

fn ask(yes: bool, question: &str) -> Result<(), CommandError> {
    if yes || confirmed(question)? { Ok(()) } else { Err(CommandError::new("not applied")) }
}

/// Follows a platform like Icefield's own cluster, until it is done or the user presses Ctrl-C.
async fn follow(
    platform: Platform,
    is_undo: bool,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<ProgressView, CommandError>,
) -> Result<u8, CommandError> {
    const PAUSE: Duration = Duration::from_millis(250);
    let (mut live, mut pause) = (LiveText::new(Term::stdout()), Duration::ZERO);
    let goal = if is_undo { "it is back" } else { AS_DECLARED };
    let next = async |_| {
        tokio::time::sleep(pause).await;
        let start = std::time::Instant::now();
        let view = look().await;
        // A large or busy cluster is asked less often.
        pause = start.elapsed().clamp(PAUSE, 8 * PAUSE);
        view.map(Some)
    };
    tokio::select! {
        followed = follow_progress(Some(platform), goal, limit, &mut live, next) => followed,
        _ = tokio::signal::ctrl_c() => Ok(INTERRUPTED),
    }
}

/// A person's request about one rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Steering {
    Undo,
    Retry,
    Confirm,
}

/// Returns the error for something that works only on Icefield's own cluster.
pub(crate) fn unsupported(what: &str, platform: Platform) -> CommandError {
    CommandError::new(format!("{what} does not work --on {}", platform.name()))
}

/// Returns the error for a service that several declarations have.
fn ambiguous(service: &str, declarations: &[&str]) -> CommandError {
    CommandError::new(format!("{service} is in several namespaces: {}", declarations.join(", ")))
        .hint("--namespace NAME chooses one")
}
