//! The `icefield` command: the only place where the crates are wired together.
//!
//! Each subcommand is a module of `commands`; `dev` runs a local cluster; `render` formats API responses. Libraries print nothing and read
//! no environment variables: all of that happens here.
//!
//! The public items are what add-ons need to behave like built-in commands; see [`addon`]. They are released together with the
//! add-ons in this repository, and are not a stable interface.

pub mod addon;
pub mod args;
mod build_view;
mod builders;
mod building;
mod cli;
mod clock_arguments;
mod command_error;
mod command_groups;
mod commands;
pub mod connect;
pub mod daemon;
mod dev;
mod uploaded_files;
pub mod environment;
mod event_filter;
mod rollout_scope;
mod guest_arguments;
mod hardening;
mod home;
mod images;
mod imported;
mod local_secret;
mod log_merge;
mod log_order;
mod login_file;
pub mod open_files;
mod outage;
pub mod output;
mod output_directory;
mod private_files;
pub mod packages;
pub mod paint;
pub mod platform;
mod pool_image;
mod progress;
mod push;
pub mod render;
mod saved_plan;
mod selection;
mod source;
mod ssh_keys;
pub mod status_follower;
mod system_changes;
mod time_argument;
mod token_argument;
pub mod wanted;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use icefield_worker::TemplateWorker;

use crate::cli::Cli;
pub use crate::command_error::CommandError;

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    // Every replica's process has a shim beside it, so a shim starts before anything that would cost memory. So does a template
    // worker: every replica with templates gets one.
    let mut arguments = std::env::args_os().skip(1);
    match arguments.next() {
        Some(first) if first == *"shim" => return exit_code(icefield_agent::shim_main(arguments)),
        Some(first) if first == *TEMPLATE_WORKER => {
            return exit_code(icefield_template::worker_main(std::io::stdin().lock(), &mut std::io::stdout().lock()));
        }
        Some(first) if first == *icefield_gitops::Sandbox::ENTRY => {
            return finish(Err(icefield_gitops::enter_sandbox(arguments).into()));
        }
        _ => {}
    }
    if let Err(error) = addon::dispatch() {
        return finish(Err(error));
    }
    match Cli::from_command_line(std::env::args_os()) {
        Ok(cli) => finish(cli.run()),
        Err(error) => print_parse_error(&error).into(),
    }
}

/// Returns a path of the `icefield` binary, to start other parts of it as processes. It is valid as long as this process runs.
fn own_binary() -> OsString {
    if let Some(core) = addon::CORE_BINARY.get() {
        return core.into();
    }
    match std::env::current_exe() {
        Ok(path) if path.exists() => path.into(),
        // The file was replaced, for example by an upgrade. This link still leads to the running binary. `/proc/self` would not
        // do, because a child that passes the path on has another `self`.
        _ => format!("/proc/{}/exe", std::process::id()).into(),
    }
}

/// The hidden subcommand that renders templates.
const TEMPLATE_WORKER: &str = "template-worker";

/// Returns the renderer of templates, which runs this binary in worker processes with limits.
fn template_worker() -> TemplateWorker {
    TemplateWorker::new(vec![own_binary(), TEMPLATE_WORKER.into()])
}

fn finish(result: Result<u8, CommandError>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            output::report(&error);
            ExitCode::from(error.exit_code())
        }
    }
}

/// Prints a usage error, the help or the version, and returns the exit code.
fn print_parse_error(error: &clap::Error) -> u8 {
    let _ = error.print();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => 0,
        // Clap would exit with 2, which here means "there are changes" (see `icefield plan`).
        _ => 1,
    }
}

fn exit_code(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}
