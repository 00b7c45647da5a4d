use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Instant;

use serde_json::Value;
use tempfile::TempDir;

use super::{WAIT_TIMEOUT, back_off};

/// An `icefield` program, with a home and a work directory for one test or measurement. Clones share them.
#[derive(Clone)]
pub struct TestEnvironment {
    program: PathBuf,
    directory: Arc<TempDir>,
    variables: Vec<(String, String)>,
}

/// The output and the exit code of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code; `None` if it was killed.
    pub code: Option<i32>,
    /// Its stdout.
    pub stdout: String,
    /// Its stderr.
    pub stderr: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl TestEnvironment {
    /// Creates the directories for a test of the [`built_program`].
    #[expect(clippy::new_without_default, reason = "it has side effects")]
    pub fn new() -> Self {
        let mut environment = Self::of(&built_program());
        // This machine's own chrony would change what events and logs show.
        environment.set("ICEFIELD_CHRONY", "127.0.0.1:9");
        // Each agent would start a container, and a virtual machine.
        environment.set("ICEFIELD_NO_DRIVER_CHECKS", "true");
        // Most tests use a dev cluster in the place of an installed one.
        environment.set("ICEFIELD_PRODUCTION_TIMING", "true");
        environment
    }

    /// Like [`Self::new`], for dev clusters that skip the waiting times of rollouts, as they do for users.
    pub fn without_waits() -> Self {
        let mut environment = Self::new();
        environment.set("ICEFIELD_PRODUCTION_TIMING", "false");
        environment
    }

    /// Creates the directories for any build, with its default settings.
    pub fn of(program: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        // An agent that runs as root starts services as other users, who must be able to reach their directories.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o711)).unwrap();
        Self { program: std::path::absolute(program).unwrap(), directory: Arc::new(directory), variables: Vec::new() }
    }

    /// Sets an environment variable for all commands.
    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        self.variables.push((name.to_owned(), value.into()));
    }

    /// Points all commands at a Nix store in the work directory. A login in that directory needs `--impure`.
    pub fn use_own_store(&mut self) {
        let at = |name: &str| self.path(name).display().to_string();
        let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
        self.set("ICEFIELD_NIX_STORE", store);
        // The real binary is too large to copy into each store.
        self.set("ICEFIELD_PROGRAM", "/bin/true");
        self.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\n");
    }

    /// Returns a path in the work directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file in the work directory.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    /// Copies the files of an example to `directory` in the work directory.
    pub fn copy_example(&self, name: &str, directory: &str) {
        assert!(Command::new("cp").arg("-rT").arg(example(name)).arg(self.path(directory)).status().unwrap().success());
    }

    /// Returns an `icefield` command that uses this environment's home directory and ignores the developer's settings.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command
            .env("ICEFIELD_HOME", self.path("home"))
            .env_remove("ICEFIELD_CONTEXT")
            .env_remove("ICEFIELD_SERVER")
            .env_remove("ICEFIELD_TOKEN")
            .env_remove("ICEFIELD_JOIN_TOKEN")
            .env_remove("AWS_ACCESS_KEY_ID")
            .env("NO_COLOR", "1")
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .current_dir(self.directory.path());
        command
    }

    /// Runs `icefield` with these arguments.
    pub fn run<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Outcome {
        self.command().args(arguments).output().unwrap().into()
    }

    /// Runs `icefield`, and returns its output.
    ///
    /// # Errors
    /// It has failed, with this stderr.
    pub fn try_run<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Result<String, String> {
        let outcome = self.run(arguments);
        if outcome.code == Some(0) { Ok(outcome.stdout) } else { Err(outcome.stderr) }
    }

    /// Returns a command like [`Self::command`], which runs `icefield` by way of the program and the arguments in `wrapper`.
    pub fn command_through(&self, wrapper: &[&str]) -> Command {
        let own = self.command();
        let mut command = Command::new("env");
        command.args(wrapper).arg(own.get_program()).current_dir(self.directory.path()).stdin(Stdio::null());
        for (name, value) in own.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Waits until `condition` is true of the output of a command with `--json`, and returns the output.
    pub fn until(&self, what: &str, arguments: &[&str], condition: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        loop {
            let outcome = self.run(arguments);
            if outcome.code == Some(0) {
                let answer = serde_json::from_str(&outcome.stdout).unwrap();
                if condition(&answer) {
                    return answer;
                }
            }
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "waited in vain until {what}:\n{}{}",
                outcome.stdout,
                outcome.stderr
            );
            back_off(start);
        }
    }

    /// Runs `icefield`, expects success and returns its output.
    pub fn ok<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> String {
        let outcome = self.run(arguments);
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        outcome.stdout
    }

    /// Runs `icefield`, expects success and parses its output as JSON.
    pub fn json<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Value {
        let text = self.ok(arguments);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }
}

/// Returns the path of a file or directory in `examples`.
pub fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples").join(name)
}

/// Returns the `icefield` that Cargo has built with the running test.
pub fn built_program() -> PathBuf {
    // Tests are somewhere below target/PROFILE.
    let test = std::env::current_exe().unwrap();
    let built = test.ancestors().map(|directory| directory.join("icefield")).find(|program| program.is_file());
    built.expect("there is no icefield: run `cargo build`")
}
