//! The pipeline from a commit to a rollout: build in a sandbox, plan, apply, wait, and roll back on failure.

mod build;
mod deploy;
mod recommended;
mod rollout;
mod round;
mod worker;

use std::process::Command;
use std::path::Path;

use crate::{Lease, SandboxSettings, Session};
use icefield_command::{CommandError};
use icefield_build::{BuildOptions};
use icefield_spec::{DeclarationName, Spec};
use icefield_lang::{TeamContext};
use icefield_api::{PlanReport};
use icefield_client::{Client};

pub use self::deploy::{push, rollback};
pub use self::rollout::addresses;
pub use self::round::sync;
pub use self::worker::{BuildJob, Evaluator, run_build};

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

/// The way of one commit into force.
#[derive(Clone, Copy)]
struct Pipeline<'a> {
    session: &'a Session,
    workshop: &'a BuildSettings,
    /// A client with the rights of the user who is responsible for it.
    client: &'a Client,
    /// The lease that keeps others from changing the declaration meanwhile.
    lease: &'a Lease,
    /// Shows text to that user.
    say: &'a (dyn Fn(&str) + Sync),
}

/// Returns the surroundings of the file of the declaration `name`.
pub fn team_context(name: &DeclarationName, in_force: Spec) -> Result<TeamContext, CommandError> {
    let namespace =
        name.namespace().map_err(|error| CommandError::caused_by(format!("{name} can have no namespace"), &error))?;
    Ok(TeamContext { declaration: name.clone(), namespace, in_force })
}

/// Refuses to start without the programs that every push needs.
pub fn check_programs() -> Result<(), CommandError> {
    for (program, package) in [("git", "git"), ("bwrap", "bubblewrap"), ("unshare", "util-linux")] {
        if Command::new(program).arg("--version").output().is_err() {
            return Err(CommandError::new(format!("pushes need the program {program}"))
                .hint(format!("Debian: apt install {package}")));
        }
    }
    Ok(())
}

fn open_packages(directory: &Path) -> Result<icefield_cache::Packages, CommandError> {
    icefield_cache::Packages::open(directory)
        .map_err(|error| CommandError::caused_by("the files of programs cannot be stored", &error))
}
