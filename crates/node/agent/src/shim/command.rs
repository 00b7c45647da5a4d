use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::exec::join_groups;
use super::exec_error::ExecError;
use super::surroundings::take_on;
use super::{HELD_BACK, RunOrder, fail, pack, unpack};
use crate::data::{ReplicaHome, record};
use crate::driver::{Task, driver_of};

/// Has the driver do a task beside the replica in `folder`, and returns the exit status.
pub(super) fn run(folder: &Path, task: &Task) -> i32 {
    let home = ReplicaHome::new(folder);
    order(&home).map_or_else(|error| fail(&error), |order| driver_of(&order).exec(&order, &home, task))
}

/// Does a task with the user and the surroundings of a replica that has no sandbox.
///
/// A command keeps the streams of this process, and its working folder if the service declares none. It also keeps the environment,
/// in which the program's own variables have the prefix [`HELD_BACK`]. This only returns from a command that cannot be executed.
pub(crate) fn do_as_replica(order: &RunOrder, home: &ReplicaHome, task: &Task) -> i32 {
    if let Err(error) = become_part(order, home) {
        return fail(&error);
    }
    match task {
        Task::Command(program, arguments) => {
            let source = Command::new(program).args(arguments).env_clear().envs(variables()).exec();
            fail(&ExecError::Execute { name: String::new(), file: program.clone(), source, user: order.user_suffix() })
        }
        Task::Pack(path) => pack(path),
        Task::Unpack(path) => unpack(path),
    }
}

/// Reads the replica's order.
pub(crate) fn order(home: &ReplicaHome) -> Result<RunOrder, ExecError> {
    record::read(&home.run())?.ok_or_else(|| ExecError::NoOrder(home.run()))
}

/// Gives this process the control groups, the user and the surroundings of a replica.
pub(crate) fn become_part(order: &RunOrder, home: &ReplicaHome) -> Result<(), ExecError> {
    join_groups(order)?;
    take_on(order, home)?;
    order.surroundings.enter_workdir(order, home)
}

/// Returns the program's environment: the variables of this process, then those that were held back from it.
pub(super) fn variables() -> Vec<(OsString, OsString)> {
    let (held_back, others): (Vec<_>, Vec<_>) =
        std::env::vars_os().partition(|(name, _)| name.as_bytes().starts_with(HELD_BACK.as_bytes()));
    let own = held_back.into_iter().map(|(name, value)| {
        let name = OsStr::from_bytes(&name.as_bytes()[HELD_BACK.len()..]);
        (name.to_owned(), value)
    });
    others.into_iter().chain(own).collect()
}
