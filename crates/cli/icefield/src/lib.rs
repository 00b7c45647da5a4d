//! The `icefield` command: the only place where the crates are wired together.
//!
//! Each subcommand is a module of `commands`; `dev` runs a local cluster; `render` formats API responses. Libraries print nothing and read
//! no environment variables: all of that happens here.
//!
//! The public items are what add-ons need to behave like built-in commands; see [`addon`]. They are released together with the
//! add-ons in this repository, and are not a stable interface.
//!
//! Without the feature `linux`, this is only the client, which also builds for macOS.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]
#![cfg_attr(not(feature = "linux"), expect(dead_code, reason = "shared modules have items for the omitted commands"))]

pub mod addon;
pub mod args;
mod build_view;
mod cli;
mod command_groups;
mod commands;
mod compose;
pub mod connect;
mod contexts;
pub mod daemon;
#[cfg(feature = "linux")]
mod dev;
pub mod environment;
mod event_filter;
mod guesses;
#[cfg(feature = "linux")]
mod hardening;
pub mod open_files;
mod outage;
pub mod output;
mod output_directory;
pub mod platform;
pub mod render;
mod saved_plan;
mod selection;
mod source;
mod stdin;
mod system_changes;
mod unshipped;
#[cfg(feature = "linux")]
mod uploaded_files;

use std::process::ExitCode;

use clap::error::ErrorKind;
pub use icefield_build::{apply, packages};
use icefield_command::environment::own_binary;
pub use icefield_command::{CommandError, paint};
use icefield_worker::TemplateWorker;

use crate::cli::Cli;

/// Runs the network-facing process of a git endpoint.
#[cfg(feature = "linux")]
fn git_listener(mut arguments: impl Iterator<Item = std::ffi::OsString>) -> Result<u8, CommandError> {
    use icefield_gitops::Listener;
    if !arguments.any(|word| word == Listener::PLAIN) {
        Listener::confine()
            .map_err(|error| CommandError::caused_by("cannot drop the listener's privileges", &error))?;
    }
    daemon::log_to_stderr();
    connect::runtime()?.block_on(Listener::serve())?;
    Ok(0)
}

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    // Every replica's process has a shim beside it, so a shim starts before anything that would cost memory. So does a template
    // worker: every replica with templates gets one.
    let mut arguments = std::env::args_os().skip(1);
    match arguments.next() {
        #[cfg(feature = "linux")]
        Some(first) if first == *"shim" => return exit_code(icefield_agent::shim_main(arguments)),
        Some(first) if first == *TEMPLATE_WORKER => {
            return exit_code(icefield_template::worker_main(std::io::stdin().lock(), &mut std::io::stdout().lock()));
        }
        Some(first) if first == *icefield_registry::WORKER_SUBCOMMAND => {
            let result = icefield_registry::worker_main(std::io::stdin().lock(), std::io::stdout().lock());
            return finish(result.map(|()| 0).map_err(Into::into));
        }
        #[cfg(feature = "linux")]
        Some(first) if first == *icefield_gitops::Sandbox::ENTRY => {
            return finish(Err(icefield_gitops::enter_sandbox(arguments).into()));
        }
        #[cfg(feature = "linux")]
        Some(first) if first == *icefield_gitops::Listener::ENTRY => return finish(git_listener(arguments)),
        _ => {}
    }
    commands::completions::answer_shell();
    if let Err(error) = addon::dispatch() {
        return finish(Err(error));
    }
    match Cli::from_command_line(std::env::args_os()) {
        Ok(cli) => finish(cli.run()),
        Err(error) => print_parse_error(&error).into(),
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
