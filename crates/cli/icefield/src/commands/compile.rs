use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use icefield_cluster::reconcile::place_offline;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_emit::{Emitter, File, Target, agentless_warnings, nix_string, use_node_ports};
use icefield_infra::{Infrastructure, Layout};
use icefield_metrics::files::{NamedText, grafana_dashboards, openslo, prometheus_rules};
use icefield_nix::{LockFile, referenced_files};
use icefield_placement::{Placement, Solution, Unplaced};
use icefield_plan::{Fleet, NodeConfig, compile, units_of};
use icefield_provision::install::AGENT_PORT;
use icefield_spec::{Mesh, Name, NixModule, ResolvedSpec, Run, ServiceName, Spec};

use crate::args::SourceArgs;
use crate::args::build::BuildArgs;
use crate::output;
use crate::output_directory::OutputDirectory;
use crate::platform::{CompileTask, Delegation, KubernetesArgs, Platform, SpecSource, Task};
use crate::render::{count, unschedulable_count};
use crate::source::{Evaluated, Source};

/// Writes files for nodes, clouds, Kubernetes, Nomad or monitoring
///
/// Node configs are written for NixOS or for any Linux with systemd. Evaluates FILE and schedules its replicas on the machines that it
/// declares; no cluster is needed. The output is reproducible. Obsolete files from an earlier run are removed; nothing else in the
/// directory is touched.
#[derive(Debug, Args)]
pub(crate) struct CompileArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The format to write
    #[arg(long, value_parser = formats())]
    target: CompileFormat,
    /// The directory to write to
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Write the other replicas even if some are unschedulable
    #[arg(long)]
    allow_unplaced: bool,
    /// The target Kubernetes version
    #[arg(long, value_name = "VERSION", default_value = "1.34", help_heading = "Other platforms")]
    kubernetes_version: String,
    /// The Kubernetes namespace for services without one [default: the cluster's name]
    #[arg(long, value_name = "NAME", help_heading = "Other platforms")]
    namespace: Option<Name>,
    #[command(flatten)]
    kubernetes: KubernetesArgs,
    #[command(flatten)]
    build: BuildArgs,
}

/// Generates a monitoring tool's config files from a spec.
type Monitoring = fn(&Spec) -> Vec<NamedText>;

/// The formats for monitoring, each with its name and its summary.
const MONITORING: [(&str, &str, Monitoring); 3] = [
    ("prometheus", "Prometheus recording and alerting rules for each SLO", prometheus_rules),
    ("openslo", "Each SLO in OpenSLO v1", openslo),
    ("grafana", "Grafana dashboards for the cluster, its services and its SLOs", grafana_dashboards),
];

/// Generates files from the infrastructure definitions.
type MachineFiles = fn(&Spec, &Infrastructure) -> Vec<NamedText>;

/// The formats for machines, each with its name, its summary, and the functions that it is for.
const MACHINES: [(&str, &str, MachineFiles, &str); 2] = [
    (
        "terraform",
        "Cloud machines and resources, for OpenTofu or Terraform",
        |spec, all| if all.uses_terraform() { Layout::new(spec, all).files() } else { Vec::new() },
        "terraform() and no pool in a cloud",
    ),
    (
        "wsl",
        "A setup script and WSL 2 settings for each Windows machine",
        |spec, all| all.wsl_files(spec, &[AGENT_PORT, AGENT_PORT + 1]),
        "machine = wsl()",
    ),
];

/// The other orchestrators, each with its summary.
const PLATFORMS: [(Platform, &str); 2] = [
    (Platform::Kubernetes, "Kubernetes manifests and a kustomization.yaml; with --istio, also Istio resources"),
    (Platform::Nomad, "A Nomad job for each service and job"),
];

#[derive(Debug, Clone, Copy)]
enum CompileFormat {
    Nodes(Target),
    Monitoring(Monitoring),
    Machines(MachineFiles, &'static str),
    Platform(Platform),
}

fn formats() -> impl TypedValueParser<Value = CompileFormat> {
    let nodes = Target::ALL.map(|target| PossibleValue::new(target.name()).help(target.summary()));
    let monitoring = MONITORING.map(|(name, summary, _)| PossibleValue::new(name).help(summary));
    let machines = MACHINES.map(|(name, summary, ..)| PossibleValue::new(name).help(summary));
    let platforms = PLATFORMS.map(|(platform, summary)| PossibleValue::new(platform.name()).help(summary));
    let all = nodes.into_iter().chain(platforms).chain(machines).chain(monitoring);
    PossibleValuesParser::new(all).try_map(|name| {
        if let Some((platform, _)) = PLATFORMS.iter().find(|(platform, _)| platform.name() == name) {
            return Ok(CompileFormat::Platform(*platform));
        }
        if let Some((.., files, function)) = MACHINES.iter().find(|(own, ..)| *own == name) {
            return Ok(CompileFormat::Machines(*files, function));
        }
        match MONITORING.iter().find(|(own, ..)| *own == name) {
            Some((.., files)) => Ok(CompileFormat::Monitoring(*files)),
            None => name.parse().map(CompileFormat::Nodes),
        }
    })
}

pub(super) fn targets() -> impl TypedValueParser<Value = Target> {
    let values = Target::ALL.map(|target| PossibleValue::new(target.name()).help(target.summary()));
    PossibleValuesParser::new(values).try_map(|name| name.parse::<Target>())
}

impl CompileArgs {
    pub(crate) fn delegation(&self) -> Delegation<'_> {
        let CompileFormat::Platform(platform) = self.target else { return None };
        let task = CompileTask {
            source: SpecSource { platform, source: &self.source, build: &self.build },
            kubernetes: &self.kubernetes,
            kubernetes_version: &self.kubernetes_version,
            namespace: self.namespace.as_ref(),
            out: &self.out,
        };
        Some((platform, Task::Compile(task)))
    }
}

pub(crate) fn run(arguments: &CompileArgs) -> Result<u8, CommandError> {
    let start = Instant::now();
    let load = || {
        Source::find(&arguments.source)?
            .load()
            .map(|Evaluated { spec, infrastructure, .. }| (spec.resolve(), infrastructure))
    };
    match arguments.target {
        CompileFormat::Nodes(target) => write_nodes(target, load()?, arguments, start),
        CompileFormat::Monitoring(files) => write_texts(files(&load()?.0), &arguments.out, "slo()"),
        CompileFormat::Machines(files, function) => {
            let (spec, infrastructure) = load()?;
            write_texts(files(&spec, &infrastructure), &arguments.out, function)
        }
        CompileFormat::Platform(_) => unreachable!("`Cli::run` has forwarded it to an add-on"),
    }
    .map(|()| 0)
}

fn write_nodes(
    target: Target,
    (spec, infrastructure): (ResolvedSpec, Infrastructure),
    arguments: &CompileArgs,
    start: Instant,
) -> Result<(), CommandError> {
    agentless_warnings(&spec).iter().for_each(|warning| warn(warning));
    if !spec.ingress.routes.is_empty() {
        warn("these files do not serve the routes of services, because only agents run Icefield's proxy");
    }
    let (spec, left_out) = without_agents(&spec);
    for name in left_out {
        let effect = if name.as_str() == Mesh::NAME { "; calls are neither encrypted nor authorized" } else { "" };
        warn(&format!("{name} is skipped, because only agents run Icefield's proxy{effect}"));
    }
    let (placement, plans) = plans(&spec, arguments.allow_unplaced)?;
    let inexpressible = |error: icefield_emit::EmitError| CommandError::new(error.to_string());
    let schedule = super::plan::schedule_of(&spec, &infrastructure, false)?;
    let emitter =
        Emitter::new(target, &spec, &plans, icefield_template::render).map_err(inexpressible)?.with_schedule(schedule);
    let mut artefacts = OutputDirectory::open(&arguments.out)?;
    let mut shared = emitter.shared().map_err(inexpressible)?;
    if target == Target::Nix {
        complete_flake(&spec, Source::find(&arguments.source)?.directory(), &mut shared, &mut artefacts)?;
        warn_about_gaps(&spec);
    }
    artefacts.write(shared)?;
    if target == Target::Nix {
        for (name, pool) in infrastructure.kubernetes.iter() {
            let file =
                |module: NixModule| File { path: format!("kubernetes/{name}/{}", module.name), text: module.text };
            artefacts.write(pool.modules().into_iter().map(file).collect())?;
        }
    }
    // More threads than cores would only wait for the same disk.
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let share = plans.len().div_ceil(threads).max(1);
    let written = std::thread::scope(|scope| {
        let workers: Vec<_> = plans
            .chunks(share)
            .map(|plans| {
                let emitter = &emitter;
                let directory = artefacts.directory();
                let is_new = artefacts.is_new();
                scope.spawn(move || {
                    let mut paths = Vec::new();
                    for plan in plans {
                        let files = emitter.node(plan).map_err(inexpressible)?;
                        paths.extend(OutputDirectory::write_files(directory, files, is_new)?);
                    }
                    Ok::<_, CommandError>(paths)
                })
            })
            .collect();
        let joined = workers
            .into_iter()
            .map(|worker| worker.join().unwrap_or_else(|_| Err(CommandError::new("a compile thread panicked"))));
        joined.collect::<Result<Vec<_>, _>>()
    })?;
    written.into_iter().for_each(|paths| artefacts.add(paths));
    let files = artefacts.finish()?;
    output::line(&format!(
        "wrote {files} files for {} and {} to {} in {:.2} s",
        count(plans.len() as u64, "node"),
        count(placement.len() as u64, "replica"),
        arguments.out.display(),
        start.elapsed().as_secs_f64(),
    ))
}

/// Pins the inputs of the flake among `files`, and copies what its modules refer to from the config file's `directory`.
fn complete_flake(
    spec: &Spec,
    directory: &Path,
    files: &mut [File],
    artefacts: &mut OutputDirectory,
) -> Result<(), CommandError> {
    let failed = |error| CommandError::caused_by("cannot compile", &error);
    if let Some(flake) = files.iter_mut().find(|file| file.path == "flake.nix") {
        for (url, locked) in LockFile::read(directory).map_err(failed)?.flakes {
            flake.text = flake.text.replace(&nix_string(&url), &nix_string(&locked));
        }
    }
    let bases = spec.bases.iter().map(|(name, base)| (format!("bases/{name}"), &*base.modules));
    let services = spec.units().map(|(name, unit)| (format!("services/{}", name.file_name()), unit.run.modules()));
    for (destination, modules) in bases.chain(services).filter(|(_, modules)| !modules.is_empty()) {
        for (path, source) in referenced_files(directory, modules, &destination).map_err(failed)? {
            artefacts.copy(&source, &path)?;
        }
    }
    Ok(())
}

/// Warns about what the user must still add to the NixOS systems.
fn warn_about_gaps(spec: &Spec) {
    let may_have_hardware = |name: &Name| {
        spec.bases.get(name).is_some_and(|base| {
            base.flake.is_some()
                || !base.modules.is_empty()
                || base.nixos.keys().any(|key| key.starts_with("fileSystems"))
        })
    };
    if let Some(node) = spec.fleet().find(|node| !node.machine.base.as_ref().is_some_and(may_have_hardware)) {
        warn(&format!(
            "{} cannot be built without a root file system and a boot loader: give its base a hardware module",
            node.name
        ));
    }
    if let Some((name, _)) = spec.units().find(|(_, unit)| matches!(unit.run, Run::Exec { .. })) {
        warn(&format!(
            "exec() services such as {name} need the base to provide their executables and files; nix() services include them"
        ));
    }
}

/// Returns the spec for nodes without agents, and the proxies that it leaves out.
fn without_agents(spec: &Spec) -> (ResolvedSpec, Vec<ServiceName>) {
    let mut rest = spec.clone();
    let left_out = rest.remove_proxies();
    use_node_ports(&mut rest);
    (rest.resolve(), left_out)
}

fn plans(spec: &ResolvedSpec, allow_unplaced: bool) -> Result<(Placement, Vec<NodeConfig>), CommandError> {
    let placement = place(spec, allow_unplaced)?;
    let plans = compile(&Fleet { spec, units: &units_of(spec), addresses: &BTreeMap::new() }, &placement);
    Ok((placement, plans))
}

fn warn(text: &str) {
    output::print_to_stderr(&format!("{} {text}\n", style("!").yellow()));
}

/// Writes the files generated from calls to `function`.
pub(crate) fn write_texts(files: Vec<NamedText>, directory: &Path, function: &str) -> Result<(), CommandError> {
    let mut artefacts = OutputDirectory::open(directory)?;
    artefacts.write(files.into_iter().map(|(path, text)| File { path, text }).collect())?;
    match artefacts.finish()? {
        0 => output::line(&format!("wrote no files: the file declares no {function}")),
        written => output::line(&format!("wrote {} to {}", count(written as u64, "file"), directory.display())),
    }
}

/// Places every replica on the declared machines, all of them empty.
fn place(spec: &ResolvedSpec, allow_unplaced: bool) -> Result<Placement, CommandError> {
    let (Solution { unplaced, .. }, placement) = place_offline(spec);
    if !unplaced.is_empty() && !allow_unplaced {
        return Err(unschedulable_error(&unplaced));
    }
    Ok(placement)
}

fn unschedulable_error(unplaced: &[Unplaced]) -> CommandError {
    let error = CommandError::new(format!("{}; nothing was written", unschedulable_count(unplaced.len())));
    let error = unplaced.iter().take(3).fold(error, |error, unplaced| {
        let reasons: Vec<String> =
            unplaced.reasons.iter().map(|reason| format!("{}: {}", reason.rule, reason.fix)).collect();
        error.cause(format!("{}: {}", unplaced.replica, reasons.join("; ")))
    });
    error.hint("see `icefield plan` for details, or use --allow-unplaced to write the rest")
}
