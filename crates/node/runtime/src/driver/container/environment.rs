//! Passes variables to containers. They must be neither on Podman's command line, which is world-readable, nor in its environment,
//! where they would affect Podman itself.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use icefield_spec::SecretVariable;
use zeroize::Zeroizing;

use super::SECRETS_MARKER_FILE;
use super::spec::{ContainerRun, ContainerSpec};
use crate::context::Context as _;
use crate::driver::sandbox::{Podman, run_tool};
use crate::launch::{LaunchSpec, SecretValues, SecretVariables};

/// The maximum length of a value in an env file, in bytes.
const MAX_LINE_LENGTH: usize = 60_000;

/// Returns the tmpfs file from which Podman reads the variables of the container that is starting.
pub(super) fn env_file_path(settings: &ContainerSpec) -> PathBuf {
    settings.podman.memory.join(format!("{}.env", settings.main.name))
}

/// Replaces each [`SecretVariable::deferred_reference`] in a word of a command by the `value` of its variable.
pub(super) fn fill_in_secrets<'a>(word: &str, value: impl Fn(&str) -> Option<&'a str>) -> String {
    let start = format!("${{{}", SecretVariable::REFERENCE_PREFIX);
    let mut pieces = word.split(&start);
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        filled.extend(
            piece.split_once('}').and_then(|(name, rest)| Some([value(name)?, rest])).unwrap_or([&start, piece]),
        );
    }
    filled
}

/// The variables of all containers of a run.
pub(super) struct ContainerVariables<'a> {
    spec: &'a LaunchSpec,
    settings: &'a ContainerSpec,
    secrets: SecretValues,
    /// The names of the Podman secrets created so far, by [`SecretVariables::key`]. A restarted sidecar uses them again.
    stored: BTreeMap<String, String>,
}

impl<'a> ContainerVariables<'a> {
    pub(super) const fn new(spec: &'a LaunchSpec, settings: &'a ContainerSpec, secrets: SecretValues) -> Self {
        Self { spec, settings, secrets, stored: BTreeMap::new() }
    }

    /// Returns the secret variables of `container`.
    pub(super) fn secrets_of(&self, container: &ContainerRun) -> BTreeMap<String, String> {
        let task = container.task.as_ref();
        self.secrets
            .iter()
            .filter_map(|(key, value)| Some((SecretVariables::name(task, key)?.to_owned(), value.as_str().to_owned())))
            .collect()
    }

    /// Writes the env file of `container` to `path`, and returns the options of `podman run` for its variables.
    pub(super) fn options(&mut self, container: &ContainerRun, path: &Path) -> io::Result<Vec<String>> {
        let mut options = Vec::new();
        let task = container.task.as_ref();
        let plain = match task {
            Some(_) => &container.variables,
            None if self.settings.pause.as_ref().is_some_and(|pause| pause.name == container.name) => {
                return Ok(options);
            }
            None => &self.spec.program.environment,
        };
        let plain = plain.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let secret =
            self.secrets.iter().filter_map(|(key, value)| Some((SecretVariables::name(task, key)?, value.as_str())));
        let write = |text: &str| {
            let mut file = File::options().create(true).truncate(true).write(true).mode(0o600).open(path)?;
            file.write_all(text.as_bytes())
        };
        let mut lines = Zeroizing::new(String::new());
        for (name, value) in plain.chain(secret) {
            if value.len() <= MAX_LINE_LENGTH && !value.contains(['\n', '\r']) && !name.starts_with(['#', ' ']) {
                lines.extend([name, "=", value, "\n"]);
                continue;
            }
            // An env file cannot hold this variable, but a Podman secret can, unless the name would end its option.
            if name.contains(',') {
                return Err(io::Error::other(format!(
                    "Podman cannot set {name:?} to this value; remove the comma from the name"
                )));
            }
            let key = SecretVariables::key(task, name);
            if !self.stored.contains_key(&key) {
                self.stored.insert(key.clone(), format!("run-{}-{}", self.spec.run, self.stored.len()));
                fs::write(SECRETS_MARKER_FILE, self.stored.values().cloned().collect::<Vec<_>>().join("\n"))?;
                write(value)?;
                let mut create = self.settings.podman.command();
                create.args(["secret", "create", &self.stored[&key]]).arg(path);
                run_tool(&mut create, Podman::TIMEOUT).context(format_args!("set the environment variable {name}"))?;
            }
            options.push(format!("--secret={},type=env,target={name}", self.stored[&key]));
        }
        write(&lines)?;
        options.push(format!("--env-file={}", path.display()));
        Ok(options)
    }
}
