//! The pipeline from a commit to a rollout: build in a sandbox, plan, apply, wait, and roll back on failure.

mod access;
mod build;
mod deploy;
mod recommended;
mod remote_build;
mod rollout;
mod sync;
mod urls;
mod worker;

use std::path::Path;
use std::process::Command;

use icefield_api::PlanReport;
use icefield_build::BuildOptions;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_process::{Run, SHORT};

pub use self::deploy::{push, rollback, unknown_stack};
pub use self::remote_build::run_remote_build;
pub use self::rollout::addresses;
pub use self::sync::sync;
pub use self::urls::{describe_route, routes_of};
pub use self::worker::{BuildJob, Evaluator, run_build};
use crate::{Lease, SandboxSettings, Session};

/// The endpoint's settings for builds.
#[derive(Debug)]
pub struct BuildSettings {
    /// The settings of sandboxes.
    pub sandbox: SandboxSettings,
    /// The store, the cache and the key for results.
    pub build: BuildOptions,
    /// Formats a plan for the user who pushed.
    pub render_plan: fn(&PlanReport) -> String,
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
    /// Prints a progress message to the deploying user.
    notify: &'a (dyn Fn(&str) + Sync),
}

/// Checks that the tools every push needs are installed.
pub fn check_tools() -> Result<(), CommandError> {
    for (program, package) in [("git", "git"), ("bwrap", "bubblewrap"), ("unshare", "util-linux")] {
        if Run::new(Command::new(program).arg("--version"), SHORT).output().is_err() {
            return Err(CommandError::new(format!("{program} is required for pushes, but is not installed"))
                .hint(format!("Debian: apt install {package}")));
        }
    }
    Ok(())
}

fn open_packages(directory: &Path) -> Result<icefield_cache::Packages, CommandError> {
    icefield_cache::Packages::open(directory)
        .map_err(|error| CommandError::caused_by("cannot open the package store", &error))
}
