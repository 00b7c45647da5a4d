use std::path::PathBuf;

use clap::Args;
use icefield_cache::PublicKey;
use icefield_command::CommandError;

use super::source::existing;
use crate::args::JsonArgs;
use crate::output;
use crate::render::{count, size};

/// Checks a cache directory for corrupt files; exits with 1 if there are any
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The cache's directory
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Also check that this public key (NAME:BASE64) has signed each path; may be repeated, and one of the keys is enough
    #[arg(long, value_name = "KEY")]
    trusted_key: Vec<PublicKey>,
    /// Move corrupt files to .quarantine in the directory, so that they can be pushed again
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    json: JsonArgs,
}

pub(super) fn run(arguments: &VerifyArgs) -> Result<u8, CommandError> {
    let directory = existing(&arguments.dir)?;
    let verification = directory
        .verify(&arguments.trusted_key, arguments.repair)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", arguments.dir.display()), &error))?;
    let bad = verification.bad.len();
    if arguments.json.json {
        output::json(&verification)?;
    } else {
        for one in &verification.bad {
            let moved = if one.quarantined { " (moved to .quarantine)" } else { "" };
            output::line(&format!("{}: {}{moved}", one.file, one.problem))?;
        }
        let paths = count(verification.paths as u64, "path");
        let size = size(verification.bytes);
        let errors = count(bad as u64, "error");
        output::line(&format!("{paths} ({size}) checked, {errors}"))?;
    }
    Ok(u8::from(bad > 0))
}
