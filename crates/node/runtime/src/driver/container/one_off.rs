//! One-off containers, and the secrets in the commands of health checks.
//!
//! Only the monitor knows a run's network options and secrets. So it leaves them in Podman's memory, for the processes that enter the run.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::ONE_OFF_MARKER_FILE;
use super::environment::fill_in_secrets;
use super::spec::{ContainerRun, ContainerSpec};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::launch::{Overrides, Task};

/// The settings of a one-off container. Its `image` has no arguments.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OneOffSpec {
    pub(super) run: ContainerRun,
    pub(super) entrypoint: Vec<String>,
}

/// The part of a run that only its monitor knows.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RunRecord {
    /// All options of `podman run` for a one-off container, except those for its name and its streams.
    pub(super) options: Vec<String>,
    /// The secret variables of the main container.
    pub(super) secrets: BTreeMap<String, String>,
}

impl RunRecord {
    /// Returns the paths of the record, and of the env file that its options name.
    pub(super) fn paths(settings: &ContainerSpec) -> [PathBuf; 2] {
        ["json", "env"]
            .map(|extension| settings.podman.memory.join(format!("{}.one-off.{extension}", settings.main.name)))
    }

    pub(super) fn write(&self, settings: &ContainerSpec) -> io::Result<()> {
        let [path, _] = Self::paths(settings);
        let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(path)?;
        Ok(serde_json::to_writer(io::BufWriter::new(file), self)?)
    }

    pub(super) fn read(settings: &ContainerSpec) -> io::Result<Self> {
        let [path, _] = Self::paths(settings);
        Ok(serde_json::from_slice(&fs::read(path).context("find the running container")?)?)
    }

    pub(super) fn fill_in(&self, word: &str) -> String {
        fill_in_secrets(word, |name| self.secrets.get(name).map(String::as_str))
    }
}

/// Becomes the `podman run` of a one-off container. `podman` has that subcommand, and the options for the streams.
pub(super) fn run(
    mut podman: Command,
    settings: &ContainerSpec,
    dirs: &ReplicaDir,
    overrides: &Overrides,
    arguments: &[OsString],
) -> io::Result<Infallible> {
    let one_off = settings.one_off.as_ref().ok_or_else(|| io::Error::other(Task::NO_CONTAINER))?;
    let record = RunRecord::read(settings)?;
    let mut words: Vec<String> = match overrides.entrypoint.as_deref() {
        Some("") => Vec::new(),
        Some(program) => vec![program.to_owned()],
        None => one_off.entrypoint.iter().map(|word| record.fill_in(word)).collect(),
    };
    words.extend(arguments.iter().map(|word| word.to_string_lossy().into_owned()));
    let (program, arguments) = words.split_first().ok_or_else(|| io::Error::other("no command given"))?;
    fs::write(dirs.root().join(ONE_OFF_MARKER_FILE), &settings.first().name)?;
    podman.args(&record.options).arg(format!("--entrypoint={}", serde_json::json!([program])));
    podman.args(overrides.env.iter().map(|(name, value)| format!("--env={name}={value}")));
    podman.args(["--log-driver=none", &format!("--name={}-{}", one_off.run.name, std::process::id())]);
    Err(podman.args(&one_off.run.image).args(arguments).exec()).context("start Podman")
}
