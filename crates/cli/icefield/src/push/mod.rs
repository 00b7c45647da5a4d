//! The parts of a git session that involve stacks: building a commit, applying it, and the SSH commands. `icefield-gitops` provides git,
//! the connections and the sandbox.

mod build;
mod commands;
mod deploy;
mod recommended;
mod rollout;
mod round;
mod worker;

use std::path::Path;

use icefield_client::Client;
use icefield_gitops::{Lease, SandboxSettings, Session, Task, serve_git};

pub(crate) use self::worker::{BuildJob, work};
use crate::building::BuildOptions;
use crate::command_error::CommandError;

/// The endpoint's settings for builds.
#[derive(Debug)]
pub(crate) struct BuildSettings {
    /// The settings of sandboxes.
    pub(crate) sandbox: SandboxSettings,
    /// The store, the cache and the key for results.
    pub(crate) build: BuildOptions,
}

/// The pipeline that builds and deploys one commit.
#[derive(Clone, Copy)]
struct Pipeline<'a> {
    session: &'a Session,
    build_settings: &'a BuildSettings,
    /// A client with the permissions of the deploying user.
    client: &'a Client,
    /// The lease that prevents concurrent changes to the stack.
    lease: &'a Lease,
    /// Shows text to that user.
    say: &'a (dyn Fn(&str) + Sync),
}

/// Runs the task of a session, and returns the exit code.
pub(crate) fn run(session: &Session, build_settings: &BuildSettings) -> Result<u8, CommandError> {
    match &session.ticket.task {
        Task::Git(request) => Ok(serve_git(session, request, &deploy::Deploys { session, build_settings })),
        Task::Command(words) => commands::run(session, build_settings, words),
        Task::Round { stack, turn } => round::run(session, build_settings, stack.as_ref(), *turn).map(|()| 0),
    }
}

fn open_packages(directory: &Path) -> Result<icefield_cache::Packages, CommandError> {
    icefield_cache::Packages::open(directory)
        .map_err(|error| CommandError::caused_by("cannot open the package store", &error))
}
