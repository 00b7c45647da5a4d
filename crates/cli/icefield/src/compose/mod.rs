//! Compose projects as the input of `import`, `dev`, `check`, `plan` and `apply`.

mod files;
mod stack;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::SecretValue;
use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::compose::{
    ComposeConversion, ComposeOptions, FILE_NAMES, ProjectFiles as _, SecretSource, convert,
};
use icefield_spec::{SecretName, StackName};

pub(crate) use self::files::ComposeDirectory;
pub(crate) use self::stack::{Prerequisites, default_stack, initial_fleet};

/// The values of a project's secrets, by name.
pub(crate) type ProjectSecrets = BTreeMap<SecretName, SecretValue>;

const HEADING: &str = "Compose projects";

/// The options of `docker compose` that select a project.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct ComposeArgs {
    /// Merge exactly these Compose files, without looking for an override file; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", help_heading = HEADING)]
    compose_files: Vec<PathBuf>,
    /// Activate a profile, instead of those in COMPOSE_PROFILES; may be repeated
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    profile: Vec<String>,
    /// Read variables from this file instead of .env; may be repeated
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    env_file: Vec<PathBuf>,
    /// The project's name, which is its stack and namespace in a cluster
    #[arg(short, long, value_name = "NAME", help_heading = HEADING)]
    project_name: Option<String>,
    /// The directory that paths are relative to, instead of that of the first file
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    project_directory: Option<PathBuf>,
}

impl ComposeArgs {
    /// True if any of the options is given.
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Returns the options as a command line, for a process in the same working directory.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut all = Vec::new();
        all.extend(self.compose_files.iter().flat_map(|file| ["--file".into(), file.into()]));
        all.extend(self.profile.iter().flat_map(|name| ["--profile".into(), name.into()]));
        all.extend(self.env_file.iter().flat_map(|file| ["--env-file".into(), file.into()]));
        all.extend(self.project_name.iter().flat_map(|name| ["--project-name".into(), name.into()]));
        all.extend(self.project_directory.iter().flat_map(|path| ["--project-directory".into(), path.into()]));
        all
    }

    /// True if `given` and these options mean a Compose project rather than an Icefield config.
    pub(crate) fn selects(&self, given: &Path) -> bool {
        !self.compose_files.is_empty() || is_compose_project(given) && !given.join(ROOT_FILE).exists()
    }
}

/// True for a YAML file, and for a directory that has a Compose file or for which `COMPOSE_FILE` names one.
pub(crate) fn is_compose_project(given: &Path) -> bool {
    if !given.is_dir() {
        return given.extension().is_some_and(|ending| ending == "yaml" || ending == "yml");
    }
    if FILE_NAMES.iter().any(|name| given.join(name).is_file()) {
        return true;
    }
    let dotenv = canonical(given).ok().and_then(|directory| ComposeDirectory::confined(directory).read(".env"));
    dotenv.unwrap_or_default().lines().any(|line| line.trim_start_matches("export ").starts_with("COMPOSE_FILE="))
        || given == Path::new(".") && icefield_command::environment::variable("COMPOSE_FILE").is_some()
}

/// A Compose project on this machine. Each conversion reads its files again.
#[derive(Debug, Clone)]
pub(crate) struct ComposeProject {
    options: ComposeOptions,
    /// The content of the file `-`.
    stdin: Option<&'static str>,
}

impl ComposeProject {
    /// Selects the project of a file, a directory, or `-`. `variables` take precedence over the environment.
    pub(crate) fn new(
        given: &Path,
        arguments: &ComposeArgs,
        variables: BTreeMap<String, String>,
    ) -> Result<Self, CommandError> {
        let mut files = arguments.compose_files.clone();
        if !given.is_dir() {
            files.insert(0, given.to_owned());
        }
        let directory = match (&arguments.project_directory, files.first()) {
            (Some(directory), _) => canonical(directory)?,
            (None, Some(first)) => directory_of(first)?,
            (None, None) => canonical(given)?,
        };
        let mut environment: BTreeMap<String, String> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        // Files with ${PWD} expect Compose to run in their directory.
        environment.insert("PWD".to_owned(), directory.to_string_lossy().into_owned());
        environment.extend(variables);
        let options = ComposeOptions {
            directory,
            files: files.iter().map(|file| absolute(file)).collect::<Result<_, _>>()?,
            find_override: arguments.compose_files.is_empty(),
            env_files: arguments.env_file.iter().map(|file| absolute(file)).collect::<Result<_, _>>()?,
            environment,
            profiles: arguments.profile.clone(),
            name: arguments.project_name.clone(),
            ..ComposeOptions::default()
        };
        let reads_stdin = options.files.iter().any(|file| file == "-");
        Ok(Self { options, stdin: reads_stdin.then(crate::stdin::text).transpose()? })
    }

    /// Adapts the conversion to the cluster and the stack, as a push does.
    pub(crate) fn deploy_as(&mut self, stack: &StackName, has_gateway: bool, secrets: BTreeSet<SecretName>) {
        self.options.secrets = Some(secrets);
        self.options.has_gateway = has_gateway;
        self.options.is_branch = stack.branch.is_some();
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.options.directory
    }

    /// Returns a new view of the files, which records those that are accessed.
    pub(crate) fn files(&self) -> ComposeDirectory {
        ComposeDirectory::local(self.options.directory.clone(), self.stdin)
    }

    /// Converts the project before the cluster's secrets are known, which may have what its files lack.
    pub(crate) fn convert_provisionally(&self) -> Result<ComposeConversion, CommandError> {
        let options = ComposeOptions { is_provisional: true, ..self.options.clone() };
        self.convert(&self.files()).or_else(|error| convert(&options, &self.files()).map_err(|_| error))
    }

    pub(crate) fn convert(&self, files: &ComposeDirectory) -> Result<ComposeConversion, CommandError> {
        convert(&self.options, files).map_err(|error| {
            CommandError::caused_by(format!("cannot load the Compose project {}", self.directory().display()), &error)
        })
    }
}

/// Reads the values of the secrets that a project provides.
pub(crate) fn read_secrets(
    conversion: &ComposeConversion,
    files: &ComposeDirectory,
) -> Result<ProjectSecrets, CommandError> {
    let mut secrets = ProjectSecrets::new();
    for (name, source) in &conversion.secrets {
        let failed =
            |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot read the secret {name}"), error);
        let bytes = match source {
            SecretSource::Value(value) => value.clone().into_bytes(),
            SecretSource::File(path) => {
                files.read_bytes(path, SecretValue::MAX_BYTES).map_err(|error| failed(&error))?
            }
        };
        secrets.insert(name.clone(), bytes.into());
    }
    Ok(secrets)
}

/// Returns a project's secrets as its Dockerfiles may mount them.
pub(crate) fn build_secrets(secrets: &ProjectSecrets) -> icefield_build::BuildSecrets {
    secrets.iter().map(|(name, value)| (name.clone(), (Default::default(), value.clone()))).collect()
}

fn canonical(path: &Path) -> Result<PathBuf, CommandError> {
    fs::canonicalize(path).map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))
}

/// Returns the canonical path of the directory that contains `file`.
pub(crate) fn directory_of(file: &Path) -> Result<PathBuf, CommandError> {
    canonical(file.parent().filter(|directory| *directory != Path::new("")).unwrap_or(Path::new(".")))
}

/// Resolves a file of the command line. The user has named it, so it may be a link to anywhere.
fn absolute(file: &Path) -> Result<String, CommandError> {
    if file == Path::new("-") {
        return Ok("-".to_owned());
    }
    Ok(canonical(file)?.to_string_lossy().into_owned())
}
