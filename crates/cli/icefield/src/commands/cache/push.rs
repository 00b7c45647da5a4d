use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use icefield_build::cache::{http, open, secret_key};
use icefield_cache::{Destination, Push, PushError, Pushed, StorePath};
use icefield_command::CommandError;
use icefield_command::token_argument::token_or_file;
use serde::Serialize;

use super::source::{StoreArgs, shared};
use crate::args::JsonArgs;
use crate::render::{count, size};
use crate::{connect, output};

/// Uploads store paths and their closures to a cache
///
/// Paths that the cache already has are skipped, so an interrupted push can be resumed.
#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// The store paths, or links to them such as `result`
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// The cache: its URL, or a directory
    #[arg(long, value_name = "URL|DIR")]
    to: String,
    #[command(flatten)]
    store: StoreArgs,
    /// Sign the paths with the secret key in this file; may be repeated
    #[arg(long, value_name = "FILE")]
    key: Vec<PathBuf>,
    /// The upload token, or @FILE to read it from a file
    #[arg(long, env = "ICEFIELD_CACHE_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// The Zstandard compression level from 1 to 19; 0 does not compress
    #[arg(long, value_name = "LEVEL", default_value_t = 3, value_parser = clap::value_parser!(i32).range(0..=19))]
    level: i32,
    #[command(flatten)]
    json: JsonArgs,
}

/// The result as JSON.
#[derive(Debug, Default, Serialize)]
struct PushJson {
    schema: u32,
    sent: Vec<String>,
    sent_bytes: u64,
    already_present: usize,
}

pub(super) fn run(arguments: PushArgs) -> Result<u8, CommandError> {
    let store = shared(&arguments.store)?;
    let paths: Vec<StorePath> =
        arguments.paths.iter().map(|path| store_path(path, &store)).collect::<Result<_, _>>()?;
    let to = if arguments.to.contains("://") {
        let url = connect::checked(&arguments.to)?;
        let token = arguments.token.as_deref().map(token_or_file).transpose()?;
        Destination::Url { http: http(&url)?, url, token }
    } else {
        Destination::Directory(Arc::new(open(arguments.to.as_ref(), Some(store.dir()))?))
    };
    let keys = arguments.key.iter().map(|path| secret_key(path)).collect::<Result<_, _>>()?;
    let push = Push { store, to, keys, level: Some(arguments.level).filter(|level| *level > 0) };
    let mut report = PushJson { schema: 1, ..PushJson::default() };
    let pushed = connect::runtime()?.block_on(push.run(&paths, &mut |pushed| match pushed {
        Pushed::AlreadyPresent(_) => report.already_present += 1,
        Pushed::Sent(path, bytes) => {
            if !arguments.json.json {
                output::print_to_stderr(&format!("sent {path} ({})\n", size(bytes)));
            }
            report.sent.push(path.to_string());
            report.sent_bytes += bytes;
        }
    }));
    pushed.map_err(|error| failed(&arguments.to, &error))?;
    if arguments.json.json {
        output::json(&report)?;
    } else {
        let sent = count(report.sent.len() as u64, "path");
        let size = size(report.sent_bytes);
        output::line(&format!("{sent} sent ({size}), {} already present", report.already_present))?;
    }
    Ok(0)
}

/// Returns the store path that `path` names or links to.
fn store_path(path: &PathBuf, store: &icefield_cache::NixStore) -> Result<StorePath, CommandError> {
    let text = path.to_string_lossy();
    // A path that is written like a store path need not exist on this machine.
    if let Ok(found) = store.dir().path(&text) {
        return Ok(found);
    }
    let target = std::fs::canonicalize(path)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))?;
    store.dir().path(&target.to_string_lossy()).map_err(|_| {
        CommandError::new(format!("{} does not resolve to a path in {}", path.display(), store.dir()))
            .hint("add a file to the store with `nix-store --add PATH`")
    })
}

fn failed(to: &str, error: &PushError) -> CommandError {
    let command = CommandError::caused_by(format!("cannot push all paths to {to}"), error);
    match error {
        PushError::Unauthorized { .. } => {
            command.hint("--token must be listed in the file passed to `icefield cache serve --tokens`")
        }
        _ => command.hint("retry; paths that were already uploaded are skipped"),
    }
}
