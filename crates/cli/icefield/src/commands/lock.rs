use clap::Args;
use icefield_build::Scope;
use icefield_command::CommandError;
use icefield_nix::{LockFile, Nix, targets};

use crate::args::SourceArgs;
use crate::args::build::BuildArgs;
use crate::output;
use crate::source::Source;

/// Pins nixpkgs and other remote flakes in icefield.lock
///
/// Builds add missing entries to that file, too, but only --update changes one. The inputs of your own flake stay in its flake.lock.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Move all entries to their newest revisions
    #[arg(long)]
    update: bool,
    #[command(flatten)]
    build: BuildArgs,
}

pub(crate) fn run(arguments: &LockArgs) -> Result<u8, CommandError> {
    let source = Source::find(&arguments.source)?;
    let mut spec = source.load()?.spec;
    // Their images use the lock file.
    spec.bases.values_mut().for_each(|base| base.unmanaged = false);
    let mut scope = arguments.build.options().nix_scope(&Scope { directory: source.directory(), bases: true })?;
    let mut lock = scope.lock.clone();
    if arguments.update {
        scope.lock = LockFile::default();
    }
    let failed = |error| CommandError::caused_by(format!("cannot write {}", LockFile::NAME), &error);
    let mut changed = Nix::find(arguments.build.nix.config())
        .and_then(|nix| targets(&spec, &scope, &nix))
        .map_err(failed)?
        .lock
        .flakes;
    changed.retain(|flake, locked| lock.flakes.get(flake) != Some(locked));
    if changed.is_empty() {
        return output::line(&format!("{} is up to date", LockFile::NAME)).map(|()| 0);
    }
    // The other entries may be for other values of -D.
    lock.flakes.extend(changed.clone());
    lock.write(source.directory()).map_err(failed)?;
    changed.iter().try_for_each(|(flake, locked)| output::line(&format!("pinned {flake} to {locked}")))?;
    Ok(0)
}
