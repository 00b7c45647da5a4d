use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::process::{ExitStatus, Output};
use std::sync::Arc;
use std::time::Duration;

use icefield_nix::{Sources, boot_settings};
use icefield_process::Run;
use icefield_runtime::data::trash::delete_or_warn;
use icefield_runtime::time::{Uptime, unix_time};
use icefield_spec::{BootSettings, StorePath, Timestamp};

use super::attempt::{MachineChange, MachineState, PreviousSystem};
use super::clock::Clock;
use super::step::Step;
use super::{failed_units, orphans};
use crate::exchange::Exchange;

/// The maximum number of characters of command output in an error message.
const MAX_OUTPUT: usize = 600;
/// The number of its last lines there. The very last one often only says that something has failed.
const MAX_LINES: usize = 3;

/// Runs a switch, and writes an ID and its exit status to a file, where the next agent finds them if the switch restarts this one.
const RECORD_STATUS: &str = r#"file=$1 id=$2; shift 2; "$@"; status=$?; echo "$id $status" > "$file"; exit $status"#;

/// The maximum number of store paths in the arguments of one command.
const MAX_PATHS_PER_COMMAND: usize = 500;

/// The settings for changing the NixOS system of a node.
#[derive(Debug, Clone)]
pub struct SystemConfig {
    /// The system profile: `/nix/var/nix/profiles/system`.
    pub profile: PathBuf,
    /// The directory with the links `current-system` and `booted-system`: `/run`.
    pub run: PathBuf,
    /// The environment of the commands; its `PATH` must lead to `nix-store` and `nix-env`.
    pub environment: BTreeMap<String, String>,
    /// The binary caches from which systems are fetched, and the keys whose signatures are trusted.
    pub sources: Sources,
    /// The wrapper that runs `switch-to-configuration` detached, so that it survives restarting the agent. It must forward stdin and
    /// stdout. May be empty.
    pub switch: Vec<String>,
    /// The command that reboots the machine.
    pub reboot: Vec<String>,
    /// The file with the machine's boot ID: `/proc/sys/kernel/random/boot_id`.
    pub boot_id: PathBuf,
}

/// The machine that the agent runs on.
#[derive(Debug)]
pub(super) struct Host {
    config: SystemConfig,
    /// A GC root that protects the fetched system until the profile does.
    root: PathBuf,
    /// The peer-to-peer fetcher, if enabled.
    pub(super) exchange: Option<Arc<Exchange>>,
    /// The stdin of every command. It identifies commands that have outlived their agent.
    input: PathBuf,
    /// The stdin of a detached switch, which is meant to outlive its agent.
    detached_input: PathBuf,
    /// The agent's data directory, with the output and the exit status of switches. A switch may outlive the agent, and nobody would
    /// read a pipe then.
    data: PathBuf,
}

impl Host {
    /// Creates the host, with its files in the data directory `data`. Kills all commands orphaned by previous agents, except a detached
    /// switch.
    pub(super) fn new(config: SystemConfig, data: &Path) -> io::Result<Self> {
        let file = |name: &str| {
            let path = data.join(name);
            File::options().create(true).append(true).open(&path)?;
            fs::canonicalize(path)
        };
        let input = file("activation-input")?;
        let detached_input = file("activation-input-apart")?;
        orphans::kill_all(&input);
        let root = data.join("activation-root");
        Ok(Self { config, root, exchange: None, input, detached_input, data: data.to_owned() })
    }

    /// True if a detached switch is running.
    pub(super) fn is_switching(&self) -> bool {
        orphans::any_running(&self.detached_input)
    }

    /// Kills a detached switch.
    pub(super) fn kill_switch(&self) {
        orphans::kill_all(&self.detached_input);
    }

    pub(super) fn clock(&self) -> Clock {
        // The kernel always has this file.
        let boot = fs::read_to_string(&self.config.boot_id).unwrap_or_default();
        Clock { wall: unix_time(), boot: boot.trim().to_owned(), uptime: Uptime::now() }
    }

    /// Returns the current state, including whether `desired` requires a reboot. Replica health is not known here.
    pub(super) fn state(&self, desired: Option<&StorePath>) -> MachineState {
        let booted = self.config.run.join("booted-system");
        MachineState {
            profile: self.profile(),
            running: resolve_link(&self.config.run.join("current-system")),
            booted: resolve_link(&booted),
            requires_reboot: desired.is_some_and(|desired| needs_reboot(&self.config.run, desired.as_ref())),
            ..MachineState::default()
        }
    }

    fn profile(&self) -> Option<PreviousSystem> {
        let link = fs::read_link(&self.config.profile).ok()?;
        let number = link.file_name()?.to_str()?.rsplit_once("-link")?.0.rsplit_once('-')?.1.parse().ok();
        Some(PreviousSystem { system: resolve_link(&self.config.profile)?, number })
    }

    /// Executes the action of a `step` of the attempt that was requested at `requested_at`. `limit` applies to each of its commands.
    ///
    /// # Errors
    /// One of its commands failed.
    pub(super) async fn execute(
        &self,
        action: MachineChange,
        (requested_at, step): (Timestamp, Step),
        limit: Duration,
    ) -> Result<(), HostError> {
        let id = format!("{}-{}-{step:?}", self.clock().boot, requested_at.millis());
        let log = if step == Step::SwitchBack { "rollback-log" } else { "activation-log" };
        match action {
            MachineChange::Fetch(path) => self.fetch(&path, limit).await,
            MachineChange::Verify(path) => self.verify(&path, limit).await,
            MachineChange::SetProfile(path) => self.set(&path, limit).await,
            MachineChange::RestoreProfile(before) => self.restore(&before, limit).await,
            MachineChange::Switch(path) => self.switch(&path, "switch", (&id, log), limit).await,
            MachineChange::Boot(path) => self.switch(&path, "boot", (&id, log), limit).await,
            MachineChange::Reboot => self.run(&self.config.reboot, limit).await.map(drop),
        }
    }

    /// Fetches a system, from other nodes if possible.
    async fn fetch(&self, path: &StorePath, limit: Duration) -> Result<(), HostError> {
        if !self.fetch_from_peers(path, limit).await {
            self.realise(path, &self.config.sources, limit).await?;
        }
        if let Some(exchange) = &self.exchange {
            exchange.close(path);
        }
        if !Path::new(path.as_str()).join("bin/switch-to-configuration").exists() {
            return Err(HostError::NoSystem(path.clone()));
        }
        Ok(())
    }

    /// Fetches a system from other nodes, unless it is already here. Returns true if that worked.
    async fn fetch_from_peers(&self, path: &StorePath, limit: Duration) -> bool {
        let Some(exchange) = self.exchange.as_ref() else {
            return false;
        };
        if Path::new(path.as_str()).exists() {
            return false;
        }
        let Some(cache) = exchange.open(path).await else { return false };
        let [first, second] = cache.sources_per_attempt();
        let mut fetched = self.realise(path, &first, limit).await;
        if fetched.is_err() {
            fetched = self.realise(path, &second, limit).await;
        }
        if let Err(error) = &fetched {
            tracing::warn!(%path, "cannot fetch from peers, falling back to binary caches: {error}");
        }
        for problem in cache.peer_problems() {
            tracing::warn!(%path, "skipped a peer: {problem}");
        }
        fetched.is_ok()
    }

    async fn realise(&self, path: &StorePath, sources: &Sources, limit: Duration) -> Result<(), HostError> {
        let mut command = words(&["nix-store", "--realise", path.as_str()]);
        command.extend(["--add-root".into(), self.root.to_string_lossy().into_owned(), "--indirect".into()]);
        command.extend(sources.options());
        self.run(&command, limit).await.map(drop)
    }

    async fn verify(&self, path: &StorePath, limit: Duration) -> Result<(), HostError> {
        let listed = self.run(&words(&["nix-store", "--query", "--requisites", path.as_str()]), limit).await?;
        let closure: Vec<&str> = listed.lines().filter(|line| !line.is_empty()).collect();
        for some in closure.chunks(MAX_PATHS_PER_COMMAND) {
            self.run(&[words(&["nix-store", "--verify-path"]), words(some)].concat(), limit).await?;
        }
        Ok(())
    }

    async fn set(&self, path: &StorePath, limit: Duration) -> Result<(), HostError> {
        let profile = self.config.profile.to_string_lossy();
        self.run(&words(&["nix-env", "--profile", &profile, "--set", path.as_str()]), limit).await.map(drop)
    }

    async fn restore(&self, before: &PreviousSystem, limit: Duration) -> Result<(), HostError> {
        if self.profile().is_some_and(|profile| profile.system == before.system) {
            return Ok(());
        }
        let profile = self.config.profile.to_string_lossy();
        if let Some(number) = before.number {
            let number = number.to_string();
            let command = words(&["nix-env", "--profile", &profile, "--switch-generation", &number]);
            if self.run(&command, limit).await.is_ok()
                && self.profile().is_some_and(|profile| profile.system == before.system)
            {
                return Ok(());
            }
        }
        // The profile may not have that generation any more.
        self.set(&before.system, limit).await
    }

    /// Runs `switch-to-configuration` with its output in the file `log`, unless the switch `id` has ended under an earlier agent.
    async fn switch(
        &self,
        path: &StorePath,
        how: &str,
        (id, log): (&str, &str),
        limit: Duration,
    ) -> Result<(), HostError> {
        let switch = [format!("{path}/bin/switch-to-configuration"), how.into()];
        let log = self.data.join(log);
        let record = self.data.join("activation-status");
        // There is no record unless the switch has ended.
        let recorded = fs::read_to_string(&record).unwrap_or_default();
        let status = match recorded.trim().strip_prefix(id).and_then(|code| code.trim().parse::<u8>().ok()) {
            Some(code) => ExitStatus::from_raw(i32::from(code) << 8),
            None => {
                let recorder = words(&["/bin/sh", "-c", RECORD_STATUS, "sh", &record.to_string_lossy(), id]);
                let command = [&self.config.switch[..], &recorder, &switch].concat();
                let input = if self.config.switch.is_empty() { &self.input } else { &self.detached_input };
                let unwritable = |source| HostError::Unwritable { path: log.clone(), source };
                let file = File::create(&log).map_err(unwritable)?;
                let to = Some((file.try_clone().map_err(unwritable)?, file));
                let ended = self.output(&command, input, to, limit).await.map_err(|error| match error {
                    HostError::TimedOut { limit, .. } => HostError::TimedOut { program: name_of(&switch), limit },
                    error => error,
                });
                ended?.status
            }
        };
        // A retry of the same step must run again.
        delete_or_warn(&record);
        // The status decides. The output only adds detail.
        let printed = fs::read(&log).unwrap_or_default();
        if status.code() == Some(failed_units::EXIT_CODE) {
            return Err(HostError::UnitsFailed(failed_units::parse(&String::from_utf8_lossy(&printed))));
        }
        check_status(&switch, status, &printed)
    }

    /// Runs a command and returns its output. Its process group is killed after the timeout `limit`.
    pub(super) async fn run(&self, command: &[String], limit: Duration) -> Result<String, HostError> {
        let output = self.output(command, &self.input, None, limit).await?;
        check_status(command, output.status, &output.stderr)?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs a command with the file `input` as its stdin. `to` is its stdout and its stderr; without it, they are captured.
    async fn output(
        &self,
        command: &[String],
        input: &Path,
        to: Option<(File, File)>,
        limit: Duration,
    ) -> Result<Output, HostError> {
        let (program, arguments) = command.split_first().ok_or(HostError::NoCommand)?;
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => HostError::ExecutableNotFound(name_of(command)),
            io::ErrorKind::TimedOut => {
                orphans::kill_all(input);
                HostError::TimedOut { program: name_of(command), limit }
            }
            _ => HostError::Spawn { program: name_of(command), source },
        };
        let mut process = Command::new(program);
        process.args(arguments).env_clear().envs(&self.config.environment);
        let run = Run::new(&mut process, limit).stdin(File::open(input).map_err(failed)?);
        let run = match to {
            Some((stdout, stderr)) => run.stdout(stdout).stderr(stderr),
            None => run,
        };
        run.output_async().await.map_err(failed)
    }
}

/// Returns the name of a command for messages.
fn name_of(command: &[String]) -> String {
    let program = command.first().map_or("", String::as_str);
    Path::new(program).file_name().map_or(program.into(), |name| name.to_string_lossy()).into_owned()
}

/// Returns an error if a command failed, with the last lines of its output.
fn check_status(command: &[String], status: ExitStatus, output: &[u8]) -> Result<(), HostError> {
    if status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(output);
    let mut lines: Vec<&str> =
        output.lines().map(str::trim).filter(|line| !line.is_empty()).rev().take(MAX_LINES).collect();
    lines.reverse();
    let lines: Vec<String> = lines.iter().map(|line| line.chars().take(MAX_OUTPUT / lines.len()).collect()).collect();
    let output = lines.join("; ");
    Err(HostError::Failed { program: name_of(command), status, output })
}

/// An error while changing the machine.
#[derive(Debug, thiserror::Error)]
pub(super) enum HostError {
    #[error("the command is empty")]
    NoCommand,
    #[error("{0} not found")]
    ExecutableNotFound(String),
    #[error("{program}: {source}")]
    Spawn { program: String, source: io::Error },
    #[error("{program} timed out after {} ms", limit.as_millis())]
    TimedOut { program: String, limit: Duration },
    /// The command failed. `output` is the end of its output.
    #[error("{program} failed with {status}{}{output}", if output.is_empty() { "" } else { ": " })]
    Failed { program: String, status: ExitStatus, output: String },
    /// The system is active, but these units have failed.
    #[error("these units have failed: {}", .0.join(", "))]
    UnitsFailed(Vec<String>),
    #[error("{0} is not a NixOS system: it has no bin/switch-to-configuration")]
    NoSystem(StorePath),
    #[error("cannot write {}: {source}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Resolves a symlink to its store path.
fn resolve_link(link: &Path) -> Option<StorePath> {
    StorePath::new(fs::canonicalize(link).ok()?.to_str()?).ok()
}

/// True if the machine with the directory `run` must reboot to run the system `desired`.
fn needs_reboot(run: &Path, desired: &Path) -> bool {
    let booted = run.join("booted-system");
    let inhibitors = boot_settings(&run.join("current-system")).inhibitors;
    booted.exists()
        && !BootSettings { inhibitors, ..boot_settings(&booted) }.reboot_reasons(&boot_settings(desired)).is_empty()
}
