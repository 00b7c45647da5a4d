//! Runs OpenTofu or Terraform in the directories of its states.
//!
//! If Terraform is killed, it loses track of resources that it is creating. So it writes to files instead of pipes, ignores a closed
//! terminal, and outlives this process. Ctrl-C still reaches it and triggers a graceful shutdown.

mod messages;
mod plan;

pub use self::messages::Completed;
use self::messages::Messages;
pub use self::plan::Action;
pub use self::plan::Change;
pub use self::plan::Plan;
use crate::system::Context as _;
use crate::system::tail;
use icefield_command::CommandError;
use icefield_fs::write_private;
use icefield_infra::State;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::BufRead as _;
use std::io::BufReader;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The file with the last plan of a state.
const PLAN: &str = "plan";
const LOCK_FILE: &str = ".terraform.lock.hcl";

/// An error running Terraform.
#[derive(Debug, thiserror::Error)]
pub enum TerraformError {
    /// Another command has locked the working directory.
    #[error("{} is locked by another command or its Terraform process", .0.display())]
    Busy(PathBuf),
    /// Another client holds the backend's state lock.
    #[error("Terraform state {state} is locked")]
    Locked {
        /// The name of the Terraform state.
        state: String,
        /// Terraform's description of the lock.
        holder: String,
    },
    /// Terraform exited with an error.
    #[error("Terraform cannot {command} the state {state}")]
    Failed {
        /// The Terraform subcommand that failed.
        command: String,
        /// The name of the Terraform state.
        state: String,
        /// The error diagnostics.
        reasons: Vec<String>,
    },
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<TerraformError> for CommandError {
    fn from(error: TerraformError) -> Self {
        let converted = Self::new(error.to_string());
        match error {
            TerraformError::Busy(_) => converted.hint("retry when the other command has finished"),
            TerraformError::Locked { holder, .. } => converted
                .cause(holder)
                .hint("retry when the lock is released; if its holder crashed, run `tofu force-unlock ID` in the state directory"),
            TerraformError::Failed { reasons, .. } => reasons.into_iter().fold(converted, Self::cause),
            TerraformError::Io(_) => converted,
        }
    }
}

/// A Terraform executable and its exclusively locked working directory, which has a subdirectory per state.
pub struct Terraform {
    program: PathBuf,
    directory: PathBuf,
    /// Extra environment variables, which contain secrets.
    variables: Vec<(String, String)>,
    lock: File,
}

impl Terraform {
    /// Locks `directory`, which only its owner can read. `variables` are Terraform input variables.
    ///
    /// # Errors
    /// The directory cannot be created, or is in use.
    pub fn open(
        program: PathBuf,
        directory: &Path,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, TerraformError> {
        let directory = std::path::absolute(directory)?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory.join("providers"));
        let lock =
            made.and_then(|()| File::options().append(true).create(true).read(true).open(directory.join(".lock")));
        let lock = lock.context(format_args!("use {}", directory.display()))?;
        lock.try_lock().map_err(|_| TerraformError::Busy(directory.clone()))?;
        let variables = variables.into_iter().map(|(name, value)| (format!("TF_VAR_{name}"), value)).collect();
        Ok(Self { program, directory, variables, lock })
    }

    /// Returns the directory of a state.
    pub fn directory(&self, state: &str) -> PathBuf {
        self.directory.join(state)
    }

    /// Writes a state's configuration and the values from the main state, and installs its providers if they have changed.
    ///
    /// # Errors
    /// A provider or the backend is unreachable.
    pub fn configure(&self, state: &str, configuration: &str, shared: Option<&Value>) -> Result<(), TerraformError> {
        let directory = self.directory(state);
        fs::create_dir_all(directory.join(".terraform"))?;
        fs::write(directory.join(State::FILE), configuration)?;
        let values = directory.join("shared.auto.tfvars.json");
        match shared {
            Some(shared) => write_private(&values, shared.to_string().as_bytes())?,
            None => drop(fs::remove_file(values)),
        }
        let needs = serde_json::from_str::<Value>(configuration).map_err(io::Error::other)?["terraform"].take();
        let needs = format!("{}\n{needs}\n", self.program.display());
        let mark = directory.join(".terraform/icefield");
        if fs::read_to_string(&mark).is_ok_and(|known| known == needs) {
            return Ok(());
        }
        // All states use the versions that the main one has chosen, and so the same copy of each provider.
        let has_versions = state != State::MAIN
            && fs::copy(self.directory(State::MAIN).join(LOCK_FILE), directory.join(LOCK_FILE)).is_ok();
        self.run(
            state,
            &["init", "-input=false", if has_versions { "-upgrade=false" } else { "-upgrade" }],
            &mut |_| {},
        )?;
        Ok(fs::write(mark, needs)?)
    }

    /// Plans a state, and saves the plan for [`Terraform::apply`]. The resources in `replace` are recreated.
    ///
    /// # Errors
    /// The configuration is rejected, the state is locked, or a cloud is unreachable.
    pub fn plan(&self, state: &str, replace: &[String]) -> Result<Plan, TerraformError> {
        let replace: Vec<String> = replace.iter().map(|address| format!("-replace={address}")).collect();
        let mut arguments = vec!["plan", "-json", "-input=false", "-out", PLAN];
        arguments.extend(replace.iter().map(String::as_str));
        self.run(state, &arguments, &mut |_| {})?;
        Ok(Plan::of(self.query(state, &["show", "-json", PLAN])?))
    }

    /// Applies the saved plan of a state, calling `completed` after each step.
    ///
    /// # Errors
    /// The apply fails. The state records the completed changes.
    pub fn apply(&self, state: &str, completed: &mut dyn FnMut(Completed)) -> Result<(), TerraformError> {
        let result = self.run(state, &["apply", "-json", "-input=false", PLAN], completed);
        self.delete_plan(state);
        result.map(drop)
    }

    /// Deletes the last plan of a state, which holds the values of secrets.
    pub fn delete_plan(&self, state: &str) {
        let _ = fs::remove_file(self.directory(state).join(PLAN));
    }

    /// Reads an output of the main state.
    ///
    /// # Errors
    /// The state was never applied.
    pub fn output<T: DeserializeOwned>(&self, name: &str) -> Result<T, TerraformError> {
        self.query(State::MAIN, &["output", "-json", name])
    }

    fn query<T: DeserializeOwned>(&self, state: &str, arguments: &[&str]) -> Result<T, TerraformError> {
        let path = self.run(state, arguments, &mut |_| {})?;
        let stdout = fs::read(&path)?;
        fs::remove_file(path)?;
        Ok(serde_json::from_slice(&stdout).context("parse Terraform's output")?)
    }

    /// Runs a subcommand to completion, and returns its output file.
    fn run(
        &self,
        state: &str,
        arguments: &[&str],
        completed: &mut dyn FnMut(Completed),
    ) -> Result<PathBuf, TerraformError> {
        let directory = self.directory(state);
        let subcommand = arguments[0];
        let [log, errors] = ["log", "errors"].map(|ending| directory.join(format!("{subcommand}.{ending}")));
        let mut command = Command::new("nohup");
        command.arg(&self.program).args([subcommand, "-no-color"]).args(&arguments[1..]).current_dir(&directory);
        command.envs(self.variables.iter().cloned()).env("TF_IN_AUTOMATION", "1").env("CHECKPOINT_DISABLE", "1");
        command
            .env("TF_PLUGIN_CACHE_DIR", self.directory.join("providers"))
            .env_remove("TF_DATA_DIR")
            .env_remove("TF_WORKSPACE");
        // With Go's default, a third of a plan's time is spent on collecting garbage.
        command.env("GOGC", "400").env("GOMEMLIMIT", "2GiB");
        // Terraform inherits the lock as its stdin, so the directory stays locked until it exits, even if this process dies first.
        command.stdin(self.lock.try_clone()?).stdout(File::create(&log)?).stderr(File::create(&errors)?);
        let mut child = command.spawn().context(format_args!("start {}", self.program.display()))?;
        let secrets =
            self.variables.iter().filter(|(name, value)| name.starts_with("TF_VAR_secret_") && !value.is_empty());
        let mut messages = Messages::redacting(secrets.map(|(_, value)| value.clone()).collect());
        let status = if subcommand == "apply" {
            let mut reader = BufReader::new(File::open(&log)?);
            let mut line = Vec::new();
            loop {
                let status = child.try_wait()?;
                // The last line may be half written.
                while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
                    messages.read(&std::mem::take(&mut line)).into_iter().for_each(&mut *completed);
                }
                match status {
                    Some(status) => break status,
                    None => std::thread::sleep(Duration::from_millis(50)),
                }
            }
        } else {
            child.wait()?
        };
        if status.success() {
            return Ok(log);
        }
        if subcommand == "plan" {
            BufReader::new(File::open(&log)?)
                .split(b'\n')
                .map_while(Result::ok)
                .for_each(|line| drop(messages.read(&line)));
        }
        let rest = Some(tail(&File::open(errors)?, 4 << 10)?).filter(|text| !text.is_empty());
        Err(messages.into_error(subcommand, state, rest.unwrap_or_else(|| format!("Terraform failed with {status}"))))
    }
}
