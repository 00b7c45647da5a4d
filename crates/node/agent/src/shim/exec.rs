use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use icefield_cgroup::group_for_monitor;
use rustix::process::{Signal, getppid, set_parent_process_death_signal, setsid};

use zeroize::Zeroizing;

use super::exec_error::ExecError;
use super::surroundings::take_on;
use super::{FAILED, NOT_EXECUTED, RunOrder, too_long};
use crate::data::{ReplicaHome, record};
use crate::driver::driver_of;

/// Has the driver start the program of the replica in `folder`, and returns the exit status unless this process becomes the program.
pub(super) fn run(folder: &Path, parent: &str) -> i32 {
    let home = ReplicaHome::new(folder);
    if setsid().is_err() || !die_with_parent(parent) {
        return FAILED;
    }
    // This is opened now because the replica's user may not write there. It stays empty if the program starts.
    let start_error = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(home.start_error());
    let error = match record::read::<RunOrder>(&home.run()) {
        Ok(Some(order)) => match driver_of(&order).start(&order, &home, parent) {
            Ok(()) => return 0,
            Err(error) => error,
        },
        Ok(None) => ExecError::NoOrder(home.run()),
        Err(error) => error.into(),
    };
    // If this cannot be written, the exit status alone must report the failure.
    let _ = start_error.and_then(|mut file| file.write_all(error.to_string().as_bytes()));
    NOT_EXECUTED
}

/// Makes the kernel kill this process when its parent ends. Returns false if the parent has already ended.
fn die_with_parent(parent: &str) -> bool {
    set_parent_process_death_signal(Some(Signal::KILL)).is_ok()
        // The kernel does not send the signal if the parent ended before the request.
        && getppid().is_some_and(|pid| pid.as_raw_nonzero().to_string() == parent)
}

/// Executes the program. Only returns if that fails.
pub(crate) fn become_program(order: &RunOrder, home: &ReplicaHome, parent: &str) -> ExecError {
    if let Err(error) = join_groups(order) {
        return error;
    }
    let program = &order.program;
    let name = program.arguments.first().cloned().unwrap_or_default();
    let secret = match secrets_of(order) {
        Ok(secret) => secret,
        Err(error) => return error,
    };
    if let Err(error) = take_on(order, home) {
        return error;
    }
    // The kernel drops the request when a process changes its user.
    if !die_with_parent(parent) {
        return ExecError::NoSupervisor;
    }
    if let Err(source) = std::env::set_current_dir(&program.folder) {
        return ExecError::Folder { folder: program.folder.clone(), source, user: order.user_suffix() };
    }
    if let Err(error) = order.surroundings.enter_workdir(order, home) {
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
    ExecError::Execute { name: format!("{name}: "), file: program.program.clone(), source, user: order.user_suffix() }
}

/// The values of secret variables, by name.
pub(crate) type SecretValues = BTreeMap<String, Zeroizing<String>>;

/// Reads the secret variables of a run, and deletes the file that contains them.
pub(crate) fn secrets_of(order: &RunOrder) -> Result<SecretValues, ExecError> {
    let Some(secret) = &order.secret else { return Ok(SecretValues::new()) };
    let read = record::read::<BTreeMap<String, String>>(&secret.file);
    record::delete(&secret.file)?;
    let read = read.map_err(|_| ExecError::UnreadableSecrets(secret.file.clone()))?;
    let variables = read.ok_or(ExecError::NoSecrets)?;
    Ok(variables.into_iter().map(|(name, value)| (name, Zeroizing::new(value))).collect())
}

/// Moves this process into the control groups of the replica. It must have only one thread.
pub(super) fn join_groups(order: &RunOrder) -> Result<(), ExecError> {
    order.groups.iter().try_for_each(|group| join_group(group))
}

/// Moves this process under the limits of the replica, and leaves room for the groups of a container.
pub(crate) fn join_beside_container(order: &RunOrder) -> Result<(), ExecError> {
    for group in &order.groups {
        let own = group_for_monitor(group).map_err(|source| ExecError::JoinGroup { group: group.clone(), source })?;
        join_group(&own)?;
    }
    Ok(())
}

fn join_group(group: &Path) -> Result<(), ExecError> {
    // Version 1 can move a single thread. To move a process, the kernel waits for all processors, which takes 10 ms and more.
    let tasks = group.join("tasks");
    let file = if tasks.exists() { tasks } else { group.join("cgroup.procs") };
    // `0` stands for the writer.
    std::fs::write(file, "0").map_err(|source| ExecError::JoinGroup { group: group.to_owned(), source })
}
