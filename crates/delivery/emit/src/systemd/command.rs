//! The command that a replica's unit starts.

use std::collections::BTreeMap;

use icefield_spec::{InvalidReference, ReplicaIndex, Run, ServiceName, Unit, expand};

use super::word::is_plain_path;
use crate::EmitError;
use crate::fleet::endpoint_file;
use crate::package::Package;
use crate::replica::ENDPOINTS;
use crate::{exec_context, files, sandbox, secrets, volumes};

/// The search path for programs: first the directory of a Nix that was installed on another Linux distribution, then
/// systemd's defaults.
pub(super) const NIX_PATH: &str =
    "/nix/var/nix/profiles/default/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The start command of a replica.
pub(super) enum Start {
    /// An executable and its arguments.
    Program(Vec<String>),
    Container(PodmanRun),
}

/// The arguments of `podman run`.
pub(super) struct PodmanRun {
    pub(super) name: String,
    pub(super) options: Vec<String>,
    pub(super) image: String,
    pub(super) command: Vec<String>,
}

/// Returns the program and its arguments, with all references expanded.
///
/// Programs without a plain absolute path are started by `env`, because systemd would not search the unit's own path.
pub(super) fn start(
    service: &ServiceName,
    index: ReplicaIndex,
    unit: &Unit,
    system: &str,
    variables: &BTreeMap<String, String>,
) -> Result<Start, EmitError> {
    let expanded = |argument: &String| expand(argument, &|name| variables.get(name).cloned());
    let command: Result<Vec<String>, InvalidReference> = unit.run.command().iter().map(expanded).collect();
    let command = command.map_err(|source| EmitError::Reference {
        service: service.clone(),
        place: "the command".into(),
        source,
    })?;
    Ok(match &unit.run {
        Run::Container(container) => Start::Container(PodmanRun {
            name: format!("icefield-{}-{index}", service.file_name()),
            options: podman_options(service, index, unit, variables, workdir(service, unit, variables)?),
            image: sandbox::image(container),
            command,
        }),
        Run::Nix { package, closures, .. } => {
            Start::Program(nix(service, &Package::of(service, package, closures)?, system, command)?)
        }
        _ if command.first().is_some_and(|program| is_plain_path(program)) => Start::Program(command),
        _ => Start::Program(std::iter::once("/usr/bin/env".to_owned()).chain(command).collect()),
    })
}

/// Returns the working directory that a service declares, with all references expanded.
pub(super) fn workdir(
    service: &ServiceName,
    unit: &Unit,
    variables: &BTreeMap<String, String>,
) -> Result<Option<String>, EmitError> {
    let expanded = |text: &String| expand(text, &|name| variables.get(name).cloned());
    unit.process.workdir.as_ref().map(expanded).transpose().map_err(|source| EmitError::Reference {
        service: service.clone(),
        place: "the working directory".into(),
        source,
    })
}

/// Returns the options of `podman run`. Variables are among them, because podman's own environment could affect podman.
fn podman_options(
    service: &ServiceName,
    index: ReplicaIndex,
    unit: &Unit,
    variables: &BTreeMap<String, String>,
    workdir: Option<String>,
) -> Vec<String> {
    let mut argv = vec!["--network=host".to_owned()];
    argv.extend(unit.user.iter().map(|user| format!("--user={user}")));
    argv.extend(exec_context::podman_options(unit));
    argv.extend(workdir.map(|directory| format!("--workdir={directory}")));
    argv.extend(variables.iter().map(|(name, value)| format!("--env={name}={value}")));
    if !unit.secret_env.is_empty() {
        argv.push(format!("--env-file={}", secrets::environment_file(service)));
    }
    for used in &unit.uses {
        let file = format!("{ENDPOINTS}/{}", endpoint_file(service, used));
        argv.push(format!("--volume={file}:{file}:ro"));
    }
    argv.extend(files::on_node(service, index, unit).map(|(path, on_node)| format!("--volume={on_node}:{path}:ro")));
    argv.extend(volumes::paths(service, index, unit).map(|path| format!("--volume={path}:{path}")));
    for (volume, path) in sandbox::mounted_volumes(unit) {
        argv.push(format!("--volume={}/{volume}:{path}", volumes::directory(service, index)));
    }
    argv
}

/// Returns the command that runs a program of a Nix package. A package that has been built runs from its closure. For any other
/// package the store path is unknown, so `nix shell` is asked at each start, and builds or fetches the package at the first one.
fn nix(
    service: &ServiceName,
    package: &Package<'_>,
    system: &str,
    mut command: Vec<String>,
) -> Result<Vec<String>, EmitError> {
    let installable = match package {
        Package::Built { closures } => {
            let Some(closure) = closures.get(system) else {
                let reason = "was not built for the system type of one of its nodes";
                let program = command.swap_remove(0);
                return Err(EmitError::Program { service: service.clone(), program, reason });
            };
            if let Some(program) = command.first_mut().filter(|program| !program.starts_with('/')) {
                let directory = if program.contains('/') { "" } else { "bin/" };
                *program = format!("{closure}/{directory}{program}");
            }
            return Ok(command);
        }
        Package::Nixpkgs { attributes } => format!("nixpkgs#{}", attributes.join(".")),
        Package::Flake { url, attributes } => format!("{url}#{}", attributes.join(".")),
    };
    if let Some(program) = command.first().filter(|program| program.contains('/') && !program.starts_with('/')) {
        return Err(EmitError::Program {
            service: service.clone(),
            program: program.clone(),
            reason: "is a path inside its package, which target systemd cannot resolve; name an executable in its bin directory, or use \
             target nix",
        });
    }
    let nix = ["/usr/bin/env", "nix", "--extra-experimental-features", "nix-command flakes", "shell"];
    let argv = nix.map(str::to_owned).into_iter().chain([installable, "--command".to_owned()]);
    Ok(argv.chain(command).collect())
}
