//! The supervisor of a replica: a small process of its own, so that the replica outlives its agent.
//!
//! The agent starts `shim supervise DIRECTORY SHIM…`, where `SHIM…` is the command line of the shim itself. That process (`supervise`)
//! writes the logs and waits for the workload to exit. It starts `shim exec DIRECTORY PID` (`exec`), which joins the right session and
//! cgroups and then execs the workload. Everything they need is in the replica's directory, so neither depends on the agent.
//!
//! `shim command DIRECTORY PROGRAM ARGUMENTS…` execs another command with the replica's user and execution context (`command`). `shim check
//! DIRECTORY MILLISECONDS PROGRAM ARGUMENTS…` runs a health check in the same way, and kills its orphans (`check`). `shim bounded
//! MILLISECONDS USER PROGRAM ARGUMENTS…` does that for a command outside any replica, such as a log sink (`bounded`).
//!
//! `shim session DIRECTORY AGENT WORDS…` supervises a user's `exec` or `cp` (`session`). `WORDS…` invoke `shim command`, `shim terminal`,
//! which first acquires a controlling terminal, `shim run DIRECTORY OVERRIDES ARGUMENTS…` for a one-off container, or
//! `shim pack` and `shim unpack` (`copy`).
//!
//! For a container or a virtual machine, `shim exec` becomes its monitor instead ([`crate::driver::sandbox`]). `shim hook` sets up
//! the network of a container, `shim mounts` its volumes, `shim network` has the helpers of [`crate::network`], and `shim guest` runs within a virtual machine (`guest`).
//!
//! `shim freeze` pauses replicas for a backup ([`crate::freeze`]).
//!
//! To stop a replica, the agent writes a `StopRequest` to the directory and sends the supervisor SIGTERM. The supervisor sends the stop
//! signal to the workload and its descendants, and kills whatever remains after the grace period (`running_program`).
//!
//! The supervisor of a singleton also has a fence: a deadline at which it kills the program, unless the agent extends it.

mod bounded;
mod check;
mod command;
mod exec;
mod fence;
mod running_program;
mod session;
mod supervise;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;

pub use fence::extend_deadline;
pub use supervise::STARTED_LINE;

use crate::driver::{network_hook, set_up_mounts};
use crate::freeze::freeze_main;
use crate::guest::guest_main;
use crate::launch::{EXIT_INTERNAL_ERROR, Task};
use crate::network::network_main;

/// Runs as a supervisor. `args` are the arguments after the hidden subcommand that `AgentConfig::shim_command` names. Returns the
/// exit status.
pub fn shim_main(args: impl Iterator<Item = OsString>) -> i32 {
    let args: Vec<OsString> = args.collect();
    let words: Vec<Option<&str>> = args.iter().map(|arg| arg.to_str()).collect();
    let task = |task: Task| command::run(&PathBuf::from(&args[1]), &task);
    match words.as_slice() {
        [Some("supervise"), _, _, ..] => supervise::run(&PathBuf::from(&args[1]), &args[2..]),
        [Some("exec"), _, Some(parent)] => exec::run(&PathBuf::from(&args[1]), parent),
        [Some("command"), _, _, ..] => task(Task::Command(PathBuf::from(&args[2]), args[3..].to_vec())),
        [Some("terminal"), _, _, ..] => match session::take_terminal() {
            Ok(()) => task(Task::Command(PathBuf::from(&args[2]), args[3..].to_vec())),
            Err(status) => status,
        },
        [Some("run"), _, Some(overrides), ..] => {
            let Ok(overrides) = serde_json::from_str(overrides) else { return EXIT_INTERNAL_ERROR };
            let one_off = Task::OneOff(overrides, args[3..].to_vec());
            let taken = if std::io::stdin().is_terminal() { session::take_terminal() } else { Ok(()) };
            taken.map_or_else(|status| status, |()| task(one_off))
        }
        [Some("pack"), _, _] => task(Task::Pack(PathBuf::from(&args[2]))),
        [Some("unpack"), _, _] => task(Task::Unpack(PathBuf::from(&args[2]))),
        [Some("freeze"), Some(limit), ..] => freeze_main(limit, &args[2..]),
        [Some("hook"), _] => network_hook(&PathBuf::from(&args[1])),
        [Some("network"), ..] => network_main(&args[1..]),
        [Some("mounts"), _] => set_up_mounts(&PathBuf::from(&args[1])),
        [Some("guest"), ..] => guest_main(&args[1..]),
        [Some("session"), _, Some(agent), _, ..] => session::run(&PathBuf::from(&args[1]), agent, &args[3..]),
        [Some("check"), _, Some(limit), _, ..] => {
            check::run(&PathBuf::from(&args[1]), limit, &PathBuf::from(&args[3]), &args[4..])
        }
        [Some("bounded"), Some(limit), Some(user), _, ..] => bounded::run(limit, user, &args[3], &args[4..]),
        _ => EXIT_INTERNAL_ERROR,
    }
}
