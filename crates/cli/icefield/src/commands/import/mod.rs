mod compose;
mod flake;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_build::hint_for;
use icefield_command::CommandError;
use icefield_nix::{Configuration, Nix, NixError};
use icefield_spec::{Bytes, Cpu, Name};
use parking_lot::Mutex;

use self::flake::{Imported, name_of};
use crate::args::build::NixArgs;
use crate::compose::{ComposeArgs, ComposeProject, is_compose_project};
use crate::output;
use crate::platform::{Delegation, ManifestImport, OnArgs, Task};
use crate::source::variables;

/// Converts Compose files, Kubernetes manifests or NixOS flakes
///
/// Compose services and Kubernetes workloads become services and jobs, with a note on everything that is not converted. Each of a flake's
/// `nixosConfigurations`, and each node of a Colmena hive, becomes a node with its own base: `icefield apply` then deploys that
/// configuration, with the agent added.
///
/// Exit code 3: the file was written, but something will not work. The output ends with those notes.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A Compose file or Kubernetes manifests (- for stdin), a directory with those or with a flake, a hive.nix, or a flake reference like
    /// github:me/infra
    #[arg(value_name = "SOURCE", default_value = ".")]
    flake: String,
    /// The file to write, which must not exist yet [default: stdout]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The cluster's name; without it, that of the project or the flake
    #[arg(long, value_name = "NAME")]
    cluster: Option<Name>,
    /// The CPU to declare for each node of a flake
    #[arg(long, value_name = "CORES", default_value = "1")]
    cpu: Cpu,
    /// The memory to declare for each node of a flake
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    memory: Bytes,
    /// Let a flake or a hive read everything that you can read; use it only for those that you trust
    #[arg(long)]
    impure: bool,
    /// Set a variable of a Compose file; may be repeated
    #[arg(short = 'D', long, value_name = "NAME=VALUE")]
    define: Vec<String>,
    #[command(flatten)]
    compose: ComposeArgs,
    #[command(flatten)]
    nix: NixArgs,
    #[command(flatten)]
    on: OnArgs,
}

/// The number of configurations that are evaluated at a time. Each has a process that holds a whole NixOS in memory.
const MAX_PARALLEL: usize = 4;

impl ImportArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        if self.compose.is_given() {
            return Ok(None);
        }
        let import = ManifestImport {
            on: &self.on,
            source: Path::new(&self.flake),
            cluster: self.cluster.as_ref(),
            out: self.out.as_deref(),
        };
        Ok(import.platform()?.map(|platform| (platform, Task::Import(import))))
    }
}

/// Imports the hosts of the flake in `directory` into the file `out`, with the default options.
pub(super) fn hosts_of_flake(directory: &Path, out: &Path) -> Result<u8, CommandError> {
    let command = crate::environment::ignore_empty_env_vars(ImportArgs::augment_args(clap::Command::new("import")));
    let arguments = command
        .try_get_matches_from([Path::new("import"), directory])
        .and_then(|matches| <ImportArgs as clap::FromArgMatches>::from_arg_matches(&matches))
        .map_err(|error| CommandError::caused_by("cannot import the flake", &error))?;
    run(&ImportArgs { out: Some(out.to_owned()), ..arguments })
}

pub(crate) fn run(arguments: &ImportArgs) -> Result<u8, CommandError> {
    let out = arguments.out.as_deref();
    let given = Path::new(&arguments.flake);
    let is_compose = given == Path::new("-") || is_compose_project(given) && !given.join("flake.nix").exists();
    if is_compose || arguments.compose.is_given() {
        let project = ComposeProject::new(given, &arguments.compose, variables(&arguments.define)?)?;
        return compose::run(&project, out, arguments.cluster.as_ref().map(Name::as_str));
    }
    let failed = |error: NixError| with_cause(CommandError::new("cannot import"), &error);
    let directory = directory(&arguments.flake)?;
    let flake = directory.as_ref().map_or_else(|| arguments.flake.clone(), |directory| directory.display().to_string());
    let nix = Nix::find(arguments.nix.config()).map_err(failed)?;
    let names = nix.configuration_names(&flake, arguments.impure).map_err(failed)?;
    if names.is_empty() {
        return Err(CommandError::new(format!("{flake} has no nixosConfigurations and no Colmena hive")));
    }
    output::print_to_stderr(&format!("evaluating {} …\n", names.join(", ")));
    let mut configurations = BTreeMap::new();
    let mut failures = BTreeMap::new();
    for (name, response) in evaluate(&nix, &flake, &names, arguments.impure) {
        match response {
            Ok(configuration) => {
                configurations.insert(name, configuration);
            }
            Err(error) => {
                failures.insert(name, error);
            }
        }
    }
    let found = configurations.len();
    let cluster = arguments.cluster.clone().or_else(|| name_of(last_part(flake.trim_end_matches("hive.nix"))));
    let imported = Imported {
        cluster: cluster.ok_or_else(|| CommandError::new("the cluster needs a name").hint("--cluster NAME"))?,
        flake: flake_reference(&arguments.flake, directory.as_deref(), out)?,
        cpu: arguments.cpu,
        memory: arguments.memory,
        configurations,
        skipped: failures.keys().cloned().collect(),
    };
    if found > 0 {
        let text = imported.text().map_err(|reason| CommandError::new("cannot import").cause(reason))?;
        write(out, &text)?;
    }
    if failures.is_empty() {
        return Ok(0);
    }
    let count = format!("{} of {} configurations could not be evaluated", failures.len(), names.len());
    let error =
        if found > 0 { CommandError::new(format!("{count}; they are skipped")) } else { CommandError::new(count) };
    Err(failures.values().fold(error, with_cause))
}

fn with_cause(error: CommandError, cause: &NixError) -> CommandError {
    let error = error.cause(cause.to_string());
    match hint_for(cause) {
        Some(hint) => error.hint(hint),
        None => error,
    }
}

/// Evaluates all configurations, several at a time. A failure does not stop the others.
fn evaluate(nix: &Nix, flake: &str, names: &[String], impure: bool) -> Vec<(String, Result<Configuration, NixError>)> {
    let left = Mutex::new(names.iter());
    let done = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..names.len().min(MAX_PARALLEL) {
            scope.spawn(|| {
                loop {
                    let next = left.lock().next();
                    let Some(name) = next else { return };
                    let response = nix.configuration(flake, name, impure);
                    done.lock().push((name.clone(), response));
                }
            });
        }
    });
    done.into_inner()
}

/// Returns the flake's directory; `None` if it is not on this machine.
fn directory(flake: &str) -> Result<Option<PathBuf>, CommandError> {
    let path = flake.strip_prefix("path:").unwrap_or(flake);
    // A bare word is more likely a mistyped path than an entry of Nix's registry, which `flake:NAME` names.
    if flake.contains(':') && !(flake.starts_with("path:") || path.starts_with(['.', '/'])) {
        return Ok(None);
    }
    let found = std::fs::canonicalize(path).map(|mut found| {
        if found.ends_with("flake.nix") {
            found.pop();
        } else if !found.join("flake.nix").exists() && found.join("hive.nix").exists() {
            found.push("hive.nix");
        }
        found
    });
    Ok(Some(found.map_err(|error| CommandError::caused_by(format!("cannot read {path}"), &error))?))
}

/// Returns the flake's reference for the config file: a relative path if the flake is in the config file's directory or below it.
fn flake_reference(given: &str, directory: Option<&Path>, out: Option<&Path>) -> Result<String, CommandError> {
    let Some(directory) = directory else { return Ok(given.to_owned()) };
    let beside = match out.and_then(Path::parent) {
        Some(beside) if beside != Path::new("") => beside,
        _ => Path::new("."),
    };
    let beside = std::fs::canonicalize(beside)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", beside.display()), &error))?;
    Ok(match directory.strip_prefix(&beside) {
        Ok(below) if below == Path::new("") => ".".to_owned(),
        Ok(below) => format!("./{}", below.display()),
        Err(_) => directory.display().to_string(),
    })
}

/// Returns the last part of a path or a reference: `infra` of `github:me/infra?ref=main`.
fn last_part(flake: &str) -> &str {
    let path = flake.split_once('?').map_or(flake, |(path, _)| path);
    path.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default()
}

/// Writes to a new file, or without one to stdout.
pub(crate) fn write(path: Option<&Path>, text: &str) -> Result<(), CommandError> {
    let Some(path) = path else { return output::content(text) };
    let written =
        OpenOptions::new().write(true).create_new(true).open(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| {
        let failure = CommandError::caused_by(format!("cannot write {}", path.display()), &error);
        if path.exists() {
            failure.hint("import never overwrites files; move the existing file first")
        } else {
            failure
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_last_part_of_a_flake() {
        for flake in ["github:me/infra", "/srv/infra/", "git+ssh://host/me/infra?ref=main", "flake:infra"] {
            assert_eq!(last_part(flake), "infra");
        }
    }
}
