use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use icefield_build::cache::read;
use icefield_cache::{GcOptions, PathHash, StorePath};
use icefield_command::CommandError;
use icefield_spec::Millis;

use super::source::existing;
use crate::args::JsonArgs;
use crate::output;
use crate::render::{count, size};

/// Garbage-collects store paths in a cache directory
///
/// Safe while the cache is being served: downloads in progress complete, and an upload whose references were removed is rejected.
#[derive(Debug, Args)]
pub(crate) struct GcArgs {
    /// The cache's directory
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Keep the closures of the store paths in this file, one per line
    #[arg(long, value_name = "FILE")]
    keep_roots: Option<PathBuf>,
    /// Remove only paths that are older than this and that no newer path needs; an hour if only --keep-roots is given
    #[arg(long, value_name = "TIME", required_unless_present = "keep_roots")]
    older_than: Option<Millis>,
    /// Only list what would be removed
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    json: JsonArgs,
}

/// The default for --older-than. It protects fresh uploads that no root refers to yet.
const GRACE_PERIOD: Duration = Duration::from_secs(3600);

pub(super) fn run(arguments: &GcArgs) -> Result<u8, CommandError> {
    let directory = existing(&arguments.dir)?;
    let roots = match &arguments.keep_roots {
        None => None,
        Some(file) => {
            let text = read(file)?;
            let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty());
            let roots = lines.map(|(number, line)| {
                let name = line.rsplit_once('/').map_or(line, |(_, name)| name);
                name.parse::<StorePath>().map(|path| path.hash()).map_err(|error| {
                    CommandError::caused_by(format!("{}, line {number}", file.display()), &error)
                        .hint("nothing was removed; list full store paths, one per line")
                })
            });
            Some(roots.collect::<Result<Vec<PathHash>, _>>()?)
        }
    };
    let older_than = arguments.older_than.map_or(GRACE_PERIOD, |millis| Duration::from_millis(millis.get()));
    let options = GcOptions { roots, older_than, dry_run: arguments.dry_run };
    let collected = directory.collect(&options).map_err(|error| {
        CommandError::caused_by(format!("cannot garbage-collect {}", arguments.dir.display()), &error)
    })?;
    if arguments.json.json {
        output::json(&collected)?;
        return Ok(0);
    }
    for path in &collected.removed {
        output::line(path)?;
    }
    let what = if arguments.dry_run { "would be removed" } else { "removed" };
    let removed = count(collected.removed.len() as u64, "path");
    let size = size(collected.freed_bytes);
    output::line(&format!("{removed} {what} ({size}), {} kept", collected.kept))?;
    Ok(0)
}
