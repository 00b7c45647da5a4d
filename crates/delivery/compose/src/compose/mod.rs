//! Converts a Compose project to `icefield.star`.
//!
//! `load` does the work of `docker compose config`: it yields one tree in the long syntax. The other modules translate that tree. They
//! remove each key that they read, and `keys` ranks those that remain, so no key is dropped without a note.
//!
//! There is no I/O: files are accessed through [`ProjectFiles`].

mod container;
mod keys;
mod lifecycle;
mod load;
mod mounts;
mod networks;
mod paths;
mod ports;
mod project;
mod relations;
mod secrets;
mod service;
#[cfg(test)]
mod tests;
mod units;
mod website;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use icefield_spec::SecretName;

pub use self::load::parse_env_file;
use crate::notes::Notes;

/// The size limit for each Compose file and environment file, in bytes.
pub const MAX_FILE_SIZE: usize = 1 << 20;

/// The default names of a Compose file, the preferred one first.
pub const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Access to a project's files. Paths are relative to its directory, or absolute; an implementation may refuse those outside it.
pub trait ProjectFiles {
    /// Returns the file type at a path.
    fn kind(&self, path: &str) -> ProjectEntry;
    /// Reads a file. Returns `None` if it is missing, not text, or larger than [`MAX_FILE_SIZE`].
    fn read(&self, path: &str) -> Option<String>;
}

/// The file type at a project path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectEntry {
    /// A missing path or an empty directory.
    Empty,
    /// A non-empty directory.
    Directory,
    /// A file that is not executable.
    File,
    /// An executable file.
    Program,
}

/// The selection of a project, like the global options of `docker compose`. Paths are relative to `directory`, or absolute.
#[derive(Clone, Debug, Default)]
pub struct ComposeOptions {
    /// The absolute path of the project's directory.
    pub directory: PathBuf,
    /// The files to merge, in order. If empty, those of `COMPOSE_FILE`, or else the default file and its override file.
    pub files: Vec<String>,
    /// True to add the override file, if `files` is a single file with a default name.
    pub find_override: bool,
    /// The files with variables; `.env` if empty.
    pub env_files: Vec<String>,
    /// The variables of the shell, which take precedence over `env_files`.
    pub environment: BTreeMap<String, String>,
    /// The active profiles; those of `COMPOSE_PROFILES` if empty.
    pub profiles: Vec<String>,
    /// The project's name; by default `COMPOSE_PROJECT_NAME`, the file's `name`, or the directory's name.
    pub name: Option<String>,
    /// True if the cluster has a shared gateway. The project's website then gets a route, and only `x-icefield` publishes ports.
    pub has_gateway: bool,
    /// True for a branch's environment, which must leave the published ports to production.
    pub is_branch: bool,
    /// True to give each service a memory limit and to reserve all of it, as a memory quota requires.
    pub reserve_memory_limits: bool,
    /// The secrets of the project's namespace, which take precedence over `env_files`; `None` without a cluster.
    pub secrets: Option<BTreeSet<SecretName>>,
    /// The root of the repository, if the project is a pushed commit. Its files then provide no secrets, and paths may lead up to there.
    pub repository: Option<PathBuf>,
    /// True to go on without required variables and environment files, for a conversion that only finds the name and the root.
    pub is_provisional: bool,
}

/// The result of a conversion.
pub struct ComposeConversion {
    /// The project's name, as a DNS label.
    pub name: String,
    /// The directory that the generated paths are relative to: the project's, or an ancestor if builds or mounts use `..`.
    pub root: PathBuf,
    /// The differences from Compose.
    pub notes: Notes,
    /// The secrets that services use and the project provides, by their names in the cluster.
    pub secrets: BTreeMap<SecretName, SecretSource>,
    /// The Starlark for the services, jobs and rules: all that a team's stack needs.
    pub workloads: String,
    /// True if a service has a route.
    pub has_routes: bool,
    /// The Starlark for a node that fits them.
    node: String,
}

impl ComposeConversion {
    /// Returns the text of `icefield.star` for the cluster with this name. It ends with the notes.
    pub fn starlark(&self, cluster: &str) -> String {
        let cluster = crate::starlark::quote(cluster);
        format!(
            "# Imported from a Compose project.\n\ncluster({cluster})\n{}{}{}",
            self.node,
            self.workloads,
            self.notes.comments()
        )
    }
}

/// The origin of a secret's value.
pub enum SecretSource {
    /// A path for [`ProjectFiles`].
    File(String),
    /// The value of a variable.
    Value(String),
}

/// Loads and converts a project.
///
/// # Errors
/// Compose would reject the project too, or it exceeds a limit. Settings without a counterpart are notes, not errors.
pub fn convert(options: &ComposeOptions, files: &dyn ProjectFiles) -> Result<ComposeConversion, ComposeError> {
    project::translate(load::load(options, files)?, options, files)
}

/// An error loading a Compose project.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    /// A required file cannot be read.
    #[error("cannot read {0:?}: it must be a text file of at most 1 MiB, and not a link that leaves the project")]
    Unreadable(String),
    /// A file is malformed, or its aliases or its depth exceed the parser's budget.
    #[error("invalid syntax in {file:?}: {reason}")]
    Syntax {
        /// The file's path.
        file: String,
        /// The parser's message.
        reason: String,
    },
    /// A key has a value that the specification does not allow.
    #[error("invalid {key}: {value:?}")]
    Invalid {
        /// The key, such as `ports`.
        key: &'static str,
        /// The offending text.
        value: String,
    },
    /// A service refers to one that does not exist.
    #[error("{from:?} refers to the service {service:?}, which is undefined or not in an active profile")]
    UnknownService {
        /// The referring service.
        from: String,
        /// The missing service.
        service: String,
    },
    /// References form a cycle, or are nested too deeply.
    #[error("{0} has a cycle, or is nested too deeply")]
    Cycle(&'static str),
    /// The file with this path is not a Compose file.
    #[error("{0} is a Kubernetes manifest; convert it with `icefield import {0} --out icefield.star`")]
    Kubernetes(String),
    /// The project has nothing to run.
    #[error("no services found; if all of them have profiles, select one with --profile")]
    NoServices,
    /// The project exceeds a limit of the conversion.
    #[error("the Compose project is too large once its variables and referenced files are included; split it")]
    TooLarge,
    /// A string has a malformed reference to a variable, or a NUL character.
    #[error("{0:?} has a NUL character or a malformed ${{…}}; write $$ for a literal $")]
    Interpolation(String),
    /// Required variables have no value: those in `${NAME:?message}`, and for a push also passwords without a default.
    #[error("required variables have no value: {0}; set them in .env, or with -D NAME=VALUE")]
    MissingVariables(String),
    /// A required environment file is missing, and no secrets take its place.
    #[error("the env_file {0:?} does not exist")]
    MissingEnvFile(String),
    /// Secrets are used where the conversion needs their values.
    #[error("these secrets are used outside environment, command and healthcheck, where their values would be public: {}", .0.join(", "))]
    MisplacedSecrets(Vec<String>),
}
