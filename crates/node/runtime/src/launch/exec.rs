use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{self};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_cgroup::{group_for_monitor, oom_score_adjustment};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use zeroize::Zeroizing;

use super::exec_context::apply_context;
use super::exec_error::ExecError;
use super::{DEFERRED_ENV_PREFIX, LaunchSpec, fail, pack, too_long, unpack};
use crate::data::{ReplicaDir, record};

/// Makes the kernel kill this process when its parent exits. Returns false if the parent has already exited.
pub(crate) fn die_with_parent(parent: &str) -> bool {
    set_parent_process_death_signal(Some(Signal::KILL)).is_ok()
        // The kernel does not send the signal if the parent exited before the request.
        && getppid().is_some_and(|pid| pid.as_raw_nonzero().to_string() == parent)
}

/// Execs the replica's command. Returns only on failure.
pub(crate) fn exec_program(spec: &LaunchSpec, dirs: &ReplicaDir, parent: &str) -> ExecError {
    if let Err(error) = join_cgroups(spec) {
        return error;
    }
    let program = &spec.program;
    let name = program.arguments.first().cloned().unwrap_or_default();
    let secret = match take_secret_variables(spec) {
        Ok(secret) => secret,
        Err(error) => return error,
    };
    if let Err(error) = apply_context(spec, dirs) {
        return error;
    }
    // The kernel clears the parent-death signal when a process changes its UID.
    if !die_with_parent(parent) {
        return ExecError::NoSupervisor;
    }
    if let Err(source) = std::env::set_current_dir(&program.directory) {
        return ExecError::Directory { directory: program.directory.clone(), source, user: spec.user_suffix() };
    }
    if let Err(error) = spec.exec_context.enter_workdir(spec, dirs) {
        return error;
    }
    let source = Command::new(&program.program)
        .arg0(&name)
        .args(program.arguments.iter().skip(1))
        .env_clear()
        .envs(&program.environment)
        .envs(secret.iter().map(|(name, value)| (name, value.as_str())))
        .exec();
    if source.kind() == io::ErrorKind::ArgumentListTooLong {
        return ExecError::TooLong { name, problem: too_long::explain(program, &secret) };
    }
    ExecError::Execute { name: format!("{name}: "), file: program.program.clone(), source, user: spec.user_suffix() }
}

/// The values of secret variables, by name.
pub(crate) type SecretValues = BTreeMap<String, Zeroizing<String>>;

/// Reads the secret variables of a run, and deletes the file that contains them.
pub(crate) fn take_secret_variables(spec: &LaunchSpec) -> Result<SecretValues, ExecError> {
    let Some(secret) = &spec.secret else { return Ok(SecretValues::new()) };
    let read = record::read::<BTreeMap<String, String>>(&secret.file);
    record::delete(&secret.file)?;
    let read = read.map_err(|_| ExecError::UnreadableSecrets(secret.file.clone()))?;
    let variables = read.ok_or(ExecError::NoSecrets)?;
    Ok(variables.into_iter().map(|(name, value)| (name, Zeroizing::new(value))).collect())
}

/// Moves this process into the cgroups of the replica, and gives it its OOM score. It must have only one thread.
pub(crate) fn join_cgroups(spec: &LaunchSpec) -> Result<(), ExecError> {
    if spec.max_memory() != Some(spec.memory) {
        // This fails only if the inherited value is higher still.
        let _ = std::fs::write("/proc/self/oom_score_adj", oom_score_adjustment(spec.memory).to_string());
    }
    spec.groups.iter().try_for_each(|group| join_cgroup(group))
}

/// Moves this process under the replica's limits, in a way that still allows child cgroups for the container.
pub(crate) fn join_monitor_cgroups(spec: &LaunchSpec) -> Result<(), ExecError> {
    for group in &spec.groups {
        let own = group_for_monitor(group).map_err(|source| ExecError::JoinCgroup { group: group.clone(), source })?;
        join_cgroup(&own)?;
    }
    Ok(())
}

fn join_cgroup(group: &Path) -> Result<(), ExecError> {
    // Cgroup v1 can move a single thread. To move a process, the kernel waits for all CPUs, which takes 10 ms and more.
    let tasks = group.join("tasks");
    let file = if tasks.exists() { tasks } else { group.join("cgroup.procs") };
    // `0` stands for the writer.
    std::fs::write(file, "0").map_err(|source| ExecError::JoinCgroup { group: group.to_owned(), source })
}

/// An `exec` or `cp` operation in a running replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Runs a program with these arguments.
    Command(PathBuf, Vec<OsString>),
    /// Runs a new container like the replica's own, with these arguments of the entry point.
    OneOff(Overrides, Vec<OsString>),
    /// Writes an archive of a file or directory to stdout.
    Pack(PathBuf),
    /// Unpacks the archive on stdin at a path.
    Unpack(PathBuf),
}

/// The settings in which a one-off container differs from its replica. The shim takes them as JSON.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct Overrides {
    /// The program to run instead of the entry point; empty for none.
    pub entrypoint: Option<String>,
    /// Further variables.
    pub env: BTreeMap<String, String>,
}

impl Task {
    pub(crate) const NO_CONTAINER: &str = "only a container() can have a one-off container; use `icefield exec`";
}

/// Runs a task with the user and the execution context of a replica that has no sandbox.
///
/// A command keeps the streams of this process, and its working directory if the service declares none. It also keeps the environment,
/// in which the program's own variables have the prefix [`DEFERRED_ENV_PREFIX`]. This only returns from a command that cannot be executed.
pub(crate) fn run_task(spec: &LaunchSpec, dirs: &ReplicaDir, task: &Task) -> i32 {
    if let Err(error) = enter_replica(spec, dirs) {
        return fail(&error);
    }
    match task {
        Task::Command(program, arguments) => {
            let source = Command::new(program).args(arguments).env_clear().envs(variables()).exec();
            fail(&ExecError::Execute { name: String::new(), file: program.clone(), source, user: spec.user_suffix() })
        }
        Task::OneOff(..) => fail(&std::io::Error::other(Task::NO_CONTAINER)),
        Task::Pack(path) => pack(path),
        Task::Unpack(path) => unpack(path),
    }
}

/// Reads the replica's launch spec.
pub fn read_spec(dirs: &ReplicaDir) -> Result<LaunchSpec, ExecError> {
    record::read(&dirs.run())?.ok_or_else(|| ExecError::NoLaunchSpec(dirs.run()))
}

/// Gives this process the cgroups, the user and the execution context of a replica.
pub(crate) fn enter_replica(spec: &LaunchSpec, dirs: &ReplicaDir) -> Result<(), ExecError> {
    join_cgroups(spec)?;
    apply_context(spec, dirs)?;
    spec.exec_context.enter_workdir(spec, dirs)
}

/// Returns the program's environment: the variables of this process, then those that were held back from it.
pub(crate) fn variables() -> Vec<(OsString, OsString)> {
    let (held_back, others): (Vec<_>, Vec<_>) =
        std::env::vars_os().partition(|(name, _)| name.as_bytes().starts_with(DEFERRED_ENV_PREFIX.as_bytes()));
    let own = held_back.into_iter().map(|(name, value)| {
        let name = OsStr::from_bytes(&name.as_bytes()[DEFERRED_ENV_PREFIX.len()..]);
        (name.to_owned(), value)
    });
    others.into_iter().chain(own).collect()
}
