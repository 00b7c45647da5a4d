//! The part of a build that runs in the sandbox. It reads a [`BuildJob`], and writes a [`BuildResponse`] as a line of JSON, followed by the
//! packages that it lists. Human-readable output goes to stderr.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use icefield_api::{BranchName, RegistryLogin, RegistryLoginRequest};
use icefield_build::{BuildListener, BuildOptions, BuildSecrets, ImagePins, Scope, mounted_secrets, packages};
use icefield_command::environment::{own_binary, path_in_repository};
use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::compose::{FILE_NAMES, ProjectFiles};
use icefield_compose::propose::{Destination, Exposure, Proposal, Push, propose};
use icefield_lang::{Limits, Request, TeamContext, evaluate_isolated};
use icefield_nix::{Nix, is_needed};
use icefield_spec::{
    Base, Image, Name, NixModule, Package, PushPolicy, Run, SecretName, ServiceName, Spec, StorePath, Unit, Vmm,
};
use serde::{Deserialize, Serialize};

use crate::flake_machine::FlakeMachine;

/// The binary cache directory under `/tmp` that closures are exported to.
pub(super) const CLOSURES_DIR: &str = "closures";

/// A build request for a sandbox.
#[derive(Debug, Serialize, Deserialize)]
pub struct BuildJob {
    /// The subdirectory of the checkout that contains the config file.
    pub(super) directory: String,
    pub(super) policy: PushPolicy,
    pub(super) step: BuildStep,
}

/// The steps of a build. Most pushes need only the evaluation, in which no program of the repository runs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BuildStep {
    /// Responds with a JSON list of the paths outside its directory that the config file names. It has no network.
    ListSharedPaths { team: Option<Box<TeamContext>>, variables: BTreeMap<String, String> },
    /// Evaluates the config file, and packs its files if that is all it needs. It has no network.
    Evaluate(EvaluationInput),
    /// Downloads and builds what an evaluated spec needs.
    Build {
        spec: Box<Spec>,
        logins: Vec<(RegistryLoginRequest, RegistryLogin)>,
        systems: BTreeMap<Name, String>,
        pins: ImagePins,
        secrets: BuildSecrets,
        /// The name of the stack; empty for the fleet's.
        stack: String,
    },
}

/// The arguments of [`BuildStep::Evaluate`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EvaluationInput {
    pub(super) team: Option<Box<TeamContext>>,
    pub(super) branch: BranchName,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) exposure: Exposure,
    /// The secrets of the team's namespace.
    pub(super) secrets: BTreeSet<SecretName>,
}

/// The result of a sandboxed build step, which the git endpoint treats as untrusted.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BuildResponse {
    pub(super) spec: Spec,
    /// The packages that follow, each with its size in bytes; `None` if the spec needs [`BuildStep::Build`].
    pub(super) packages: Option<Vec<(StorePath, u64)>>,
    /// The secrets that [`BuildStep::Build`] needs.
    pub(super) secrets: BTreeSet<SecretName>,
}

/// Returns the units of a spec's services and jobs, each with its namespace.
pub(super) fn units(spec: &mut Spec) -> impl Iterator<Item = (Option<&Name>, &mut Unit)> {
    let services = spec.services.values_mut().map(|service| (service.namespace.as_ref(), &mut service.unit));
    services.chain(spec.jobs.values_mut().map(|job| (job.namespace.as_ref(), &mut job.unit)))
}

/// The language front end of a build, which also shows the user the diagnostics.
pub trait Evaluator {
    /// Returns the files of the project in `directory`, from which a missing `icefield.star` is generated.
    fn project(&self, directory: &Path) -> impl ProjectFiles;

    /// Evaluates the `icefield.star` in `directory`, or `text` in its place.
    fn evaluate(
        &self,
        directory: &Path,
        text: Option<String>,
        variables: BTreeMap<String, String>,
        team: Option<TeamContext>,
    ) -> Result<Spec, CommandError>;
}

/// Runs a job inside the sandbox, and writes the response and the packages to `output`.
pub fn run_build(
    BuildJob { directory, policy, step }: BuildJob,
    mut build: BuildOptions,
    evaluator: &impl Evaluator,
    listener: &dyn BuildListener,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let directory = packages::within(Path::new("/source"), &directory)?;
    let mut spec = match step {
        BuildStep::ListSharedPaths { team, variables } => {
            return write(output, &shared_paths(&directory, team.map(|team| *team), variables));
        }
        BuildStep::Evaluate(input) => {
            let is_team = input.team.is_some();
            let mut spec = evaluate(&directory, input, &policy, evaluator, listener)?;
            customise(&mut spec, if is_team { policy.customise.as_ref() } else { None })?;
            if is_team {
                // The fleet's bases are present only to validate the team's file.
                spec.bases.values_mut().for_each(|base| *base = Base { unmanaged: true, ..Base::default() });
            }
            if is_needed(&spec, true) || units(&mut spec).any(|(_, unit)| needs_network(&unit.run)) {
                return write(
                    output,
                    &BuildResponse { secrets: mounted_secrets(&spec, &directory), spec, packages: None },
                );
            }
            spec
        }
        BuildStep::Build { spec, logins, systems, pins, secrets, stack } => {
            configure_podman()?;
            build.logins = logins;
            build.pins = pins;
            build.secrets = secrets;
            build.cache_owner = Some(stack);
            build.systems = systems;
            build.reserved = policy.reserved;
            *spec
        }
    };
    build.build_timeout = policy.build_time;
    build.sandboxed = true;
    build.build(&mut spec, &Scope { directory: &directory, bases: true }, listener)?;
    export_systems(&spec, &build)?;
    export_closures(&mut spec, &build)?;
    let packed = packages::open()?;
    let mut files = Vec::new();
    for path in spec.packages() {
        let name = path.base_name().parse().map_err(io::Error::other)?;
        files.extend(packed.open_nar(&name)?.map(|(file, size)| (path.clone(), file, size)));
    }
    let packages = Some(files.iter().map(|(path, _, size)| (path.clone(), *size)).collect());
    write(output, &BuildResponse { spec, packages, secrets: BTreeSet::new() })?;
    files.into_iter().try_for_each(|(_, mut file, _)| io::copy(&mut file, output).map(drop))?;
    Ok(output.flush()?)
}

/// Evaluates the config file only for the paths that it names. Errors are expected while some of them are not checked out.
fn shared_paths(directory: &Path, team: Option<TeamContext>, vars: BTreeMap<String, String>) -> BTreeSet<String> {
    if !directory.join(ROOT_FILE).exists() {
        // Compose files name their parent directory in too many ways to list the paths.
        let texts = FILE_NAMES.iter().filter_map(|name| std::fs::read_to_string(directory.join(name)).ok());
        return texts.filter(|text| text.contains("..")).map(|_| String::new()).collect();
    }
    let request = Request {
        directory: directory.to_owned(),
        subdirectory: path_in_repository(directory),
        root: ROOT_FILE.to_owned(),
        overlay: BTreeMap::new(),
        vars,
        limits: Limits::default(),
        team,
    };
    let mut worker = Command::new(own_binary());
    worker.arg("eval-worker");
    evaluate_isolated(worker, &request).shared_paths
}

fn write(output: &mut dyn Write, response: &impl Serialize) -> Result<(), CommandError> {
    Ok(writeln!(output, "{}", serde_json::to_string(response).map_err(io::Error::other)?)?)
}

/// Evaluates the commit's `icefield.star`, or a generated one, and reports which was used.
fn evaluate(
    directory: &Path,
    EvaluationInput { team, branch, mut variables, exposure, secrets }: EvaluationInput,
    policy: &PushPolicy,
    evaluator: &impl Evaluator,
    listener: &dyn BuildListener,
) -> Result<Spec, CommandError> {
    let team = team.map(|team| *team);
    if directory.join(ROOT_FILE).exists() {
        listener.note(&format!("found {ROOT_FILE}"));
        return evaluator.evaluate(directory, None, variables, team);
    }
    let mut team = team.ok_or_else(|| CommandError::new(format!("the branch has no {ROOT_FILE}")))?;
    let push = Push { directory: &path_in_repository(directory), secrets: &secrets, quota: team.quota() };
    let destination = Destination { stack: &team.stack, exposure, push: Some(push) };
    let proposal = propose(&destination, &evaluator.project(directory), &mut variables)
        .map_err(|error| CommandError::from_lines(&error))?;
    let text = match proposal {
        Proposal::Flake => {
            let name =
                team.stack.branch.clone().map_or_else(|| Name::new(branch.as_str()), Ok).map_err(io::Error::other)?;
            // The machines of a flake belong together.
            team.namespace = team.stack.team().clone();
            listener.note(&format!(
                "found flake.nix: nixosConfigurations.{branch} becomes the virtual machine {}/{name}",
                team.namespace
            ));
            let namespace = &team.namespace;
            let applied =
                team.applied.services.get(&ServiceName::new(Some(namespace), &name)).map(|service| &service.unit);
            let machine = FlakeMachine { namespace, name: &name, configuration: branch.as_str(), policy, applied };
            machine.starlark(&evaluator.project(directory))?
        }
        Proposal::Compose { found, starlark, notes } => {
            listener.note(format!("found {found}\n{}", notes.warnings()).trim_end());
            starlark
        }
        Proposal::Application { found, starlark, warnings, .. } => {
            listener.note(&format!(
                "found {found} and no {ROOT_FILE}, so this generated one is used. To customize it, commit it or run `icefield init`:"
            ));
            listener.note(&format!("┈┈┈ {ROOT_FILE}\n{}\n┈┈┈", starlark.trim_end()));
            for warning in warnings {
                listener.note(&format!("! {warning}"));
            }
            starlark
        }
    };
    evaluator.evaluate(directory, Some(text), variables, Some(team))
}

/// Adds the operator's module to all NixOS guests.
fn customise(spec: &mut Spec, module: Option<&NixModule>) -> Result<(), CommandError> {
    for (_, unit) in units(spec) {
        let Run::Microvm(machine) = &mut unit.run else { continue };
        if machine.is_nixos() {
            // Its store is a compressed disk, in which paths cannot be renamed by their contents.
            if machine.vm.vmm == Vmm::Firecracker {
                return Err(CommandError::new(
                    "a NixOS guest built by the cluster requires QEMU; Firecracker is not supported",
                ));
            }
            // With its path, it would import the tenant's files.
            machine.modules.extend(module.map(|module| NixModule { path: None, ..module.clone() }));
        }
    }
    Ok(())
}

/// True if building `spec` runs programs of its author, and does not only download and pack files.
pub(super) fn runs_programs(spec: &Spec) -> bool {
    let has_dockerfile = |unit: &Unit| unit.run.containers().any(|one| matches!(one.image, Image::Dockerfile(_)));
    is_needed(spec, true) || spec.units().any(|(_, unit)| unit.run.closures().is_some() || has_dockerfile(unit))
}

fn needs_network(run: &Run) -> bool {
    let is_download = |package: &&Package| matches!(package, Package::Download { .. });
    run.closures().is_some() || matches!(run, Run::Container(_)) || run.packages().iter().any(is_download)
}

/// Exports the built NixOS systems for the endpoint.
fn export_systems(spec: &Spec, build: &BuildOptions) -> Result<(), CommandError> {
    let config = build.nix.clone();
    let systems = spec.bases.values().filter_map(|base| base.system.clone());
    let built: Vec<StorePath> =
        systems.filter(|path| Path::new(&config.physical_path(path.as_str())).exists()).collect();
    if built.is_empty() {
        return Ok(());
    }
    let exported =
        Nix::find(config).and_then(|nix| nix.export_unchanged(&built, &Path::new("/tmp").join(CLOSURES_DIR)));
    exported.map_err(|error| CommandError::caused_by("cannot export the NixOS systems", &error))
}

/// Makes a spec's closures content-addressed, and exports them for the endpoint.
fn export_closures(spec: &mut Spec, build: &BuildOptions) -> Result<(), CommandError> {
    let closures = units(spec).filter_map(|(_, unit)| unit.run.closures_mut());
    let mut paths: Vec<&mut StorePath> = closures.flat_map(|closures| closures.values_mut()).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let built: Vec<StorePath> = paths.iter().map(|path| StorePath::clone(path)).collect();
    let exported =
        Nix::find(build.nix.clone()).and_then(|nix| nix.export(&built, &Path::new("/tmp").join(CLOSURES_DIR)));
    let renamed = exported.map_err(|error| CommandError::caused_by("cannot export the build outputs", &error))?;
    paths.iter_mut().for_each(|path| **path = renamed.get(path).unwrap_or(path).clone());
    Ok(())
}

/// Configures Podman for builds in the sandbox: no cgroups, networks or runtime of its own.
fn configure_podman() -> io::Result<()> {
    const OVERLAYFS: i64 = 0x794c_7630;
    // The overlay driver does not work on top of overlayfs.
    let driver = if rustix::fs::statfs("/work")?.f_type == OVERLAYFS { "vfs" } else { "overlay" };
    let storage = format!(
        "[storage]\ndriver = \"{driver}\"\ngraphroot = \"/work/images\"\nrunroot = \"/tmp/podman/run\"\n\
         [storage.options.{driver}]\nignore_chown_errors = \"true\"\n"
    );
    let engine = "[containers]\ndefault_ulimits = []\nnetns = \"host\"\ncgroups = \"disabled\"\n\
                  [engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\nlock_type = \"file\"\n\
                  tmp_dir = \"/tmp/podman/engine\"\nimage_copy_tmp_dir = \"/tmp\"\n\
                  [network]\nnetwork_config_dir = \"/tmp/podman/network\"\n";
    // Podman keeps the directories of `RUN --mount=type=cache` among its temporary files. Their name depends on its version.
    std::fs::create_dir_all("/work/mounts")?;
    for name in ["/tmp/buildah-cache", "/tmp/buildah-cache-0"] {
        std::os::unix::fs::symlink("/work/mounts", name)?;
    }
    std::fs::write(STORAGE_SETTINGS, storage).and_then(|()| std::fs::write(ENGINE_SETTINGS, engine))
}

const STORAGE_SETTINGS: &str = "/tmp/storage.conf";
const ENGINE_SETTINGS: &str = "/tmp/containers.conf";

/// The environment of the worker.
pub(super) const VARIABLES: [(&str, &str); 7] = [
    ("ICEFIELD_REPOSITORY", "/source"),
    ("ICEFIELD_HOME", "/work/icefield"),
    ("XDG_RUNTIME_DIR", "/tmp"),
    ("CONTAINERS_STORAGE_CONF", STORAGE_SETTINGS),
    ("CONTAINERS_CONF", ENGINE_SETTINGS),
    ("BUILDAH_ISOLATION", "chroot"),
    // After `pivot_root`, Podman 5 would remount the sandbox's read-only root, which it may not.
    ("BUILDAH_NOPIVOT", "true"),
];
