use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::node::{Node, read_json};
use crate::Failure;

/// The agent's Podman, as `podman.json` describes it.
#[derive(Deserialize)]
pub(super) struct Podman {
    program: PathBuf,
    directory: PathBuf,
    memory: PathBuf,
    runtime: Option<PathBuf>,
}

impl Podman {
    pub(super) fn of(node: &Node) -> Result<Self, Failure> {
        Ok(serde_json::from_value(read_json(&node.data.join("containers/podman/podman.json"))?)?)
    }

    /// Returns the ids of the stored images.
    pub(super) fn images(&self) -> Result<Vec<String>, Failure> {
        Ok(self.run("images --quiet")?.lines().map(str::to_owned).collect())
    }

    /// Returns the time that `podman run -d` takes for `image`, and removes the container.
    pub(super) fn time_start(&self, image: &str) -> Result<Duration, Failure> {
        // Podman's default limits can be higher than this process may set.
        let limits = "--ulimit=nofile=1024:1024 --ulimit=nproc=4096:4096";
        let began = Instant::now();
        self.run(&format!("run -d --name=plain --network=host --pull=never {limits} {image} sleep 100000"))?;
        let time = began.elapsed();
        self.run("rm --force --time=0 plain")?;
        Ok(time)
    }

    /// Runs a subcommand with the agent's global options, and returns its output.
    fn run(&self, words: &str) -> Result<String, Failure> {
        let mut command = Command::new(&self.program);
        command.env("XDG_RUNTIME_DIR", &self.memory).env("TMPDIR", self.directory.join("tmp"));
        command.arg("--root").arg(self.directory.join("storage")).arg("--runroot").arg(self.memory.join("run"));
        command.arg("--tmpdir").arg(self.memory.join("tmp"));
        command.args(["--cgroup-manager=cgroupfs", "--events-backend=none", "--log-level=error"]);
        if let Some(runtime) = &self.runtime {
            command.arg("--runtime").arg(runtime);
        }
        let output = command.args(words.split(' ')).stdin(Stdio::null()).output()?;
        if !output.status.success() {
            return Err(format!("podman {words} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }
}
