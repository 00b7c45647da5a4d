use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use icefield_cache::{Directory, Nix, NixStore, PublicKey, SecretKey, StoreDir};
use icefield_client::{Http, HttpOptions};

use crate::command_error::CommandError;
use crate::connect;
use crate::environment::variable;

/// The options that select a Nix store.
#[derive(Debug, Clone, Args)]
pub(super) struct StoreArgs {
    /// The root of the Nix store, if not the machine's own: its paths are in ROOT/nix/store
    #[arg(long, value_name = "ROOT")]
    store_root: Option<PathBuf>,
    /// The Nix executable
    #[arg(long, value_name = "PROGRAM", default_value = "nix")]
    nix: PathBuf,
}

impl StoreArgs {
    pub(super) fn open(&self) -> Result<NixStore, CommandError> {
        let dir = store_dir()?;
        let (store, real) = match &self.store_root {
            None => (None, PathBuf::from(dir.to_string())),
            Some(root) => {
                let root = std::path::absolute(root)?;
                let real = root.join(dir.to_string().trim_start_matches('/'));
                (Some(root.to_string_lossy().into_owned()), real)
            }
        };
        if !real.is_dir() {
            return Err(CommandError::new(format!("no Nix store found in {}", real.display()))
                .hint("select another store with --store-root ROOT"));
        }
        Ok(NixStore::new(Nix::new(&self.nix, store), dir, real))
    }
}

/// Returns the directory that all store paths begin with, from the same variable as Nix reads it.
pub(super) fn store_dir() -> Result<StoreDir, CommandError> {
    let Some(text) = variable("NIX_STORE_DIR") else { return Ok(StoreDir::default()) };
    let store = text.to_string_lossy().parse::<StoreDir>();
    store.map_err(|error| CommandError::caused_by("NIX_STORE_DIR is not a valid store directory", &error))
}

/// Opens the cache in an existing directory.
pub(super) fn existing(path: &Path) -> Result<Directory, CommandError> {
    if !path.join("nix-cache-info").is_file() {
        return Err(CommandError::new(format!("{} is not a Nix binary cache", path.display()))
            .hint("a cache directory contains nix-cache-info; create one with `icefield cache push --to DIR`"));
    }
    open(path, None)
}

pub(crate) fn open(path: &Path, store: Option<&StoreDir>) -> Result<Directory, CommandError> {
    Directory::open(path, store).map_err(|error| CommandError::caused_by("cannot open the cache", &error))
}

/// Reads a secret key from a file.
pub(crate) fn secret_key(path: &Path) -> Result<SecretKey, CommandError> {
    let text = read(path)?;
    text.parse().map_err(|error| {
        CommandError::caused_by(format!("{} is not a secret key", path.display()), &error)
            .hint("create one with `icefield cache key generate NAME --out FILE`")
    })
}

/// Parses a public key in Nix's format.
pub(crate) fn public_key(text: &str) -> Result<PublicKey, String> {
    text.parse().map_err(|error| format!("{error}"))
}

pub(super) fn read(path: &Path) -> Result<String, CommandError> {
    std::fs::read_to_string(path)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))
}

/// Returns an HTTP client for the cache at `url`. Over TLS, it trusts the CAs that this machine trusts.
pub(crate) fn http(url: &str) -> Result<Http, CommandError> {
    let options = HttpOptions { redirects: true, ..HttpOptions::default() };
    if url.starts_with("http://") {
        return Ok(Http::new(options, None));
    }
    connect::public_http(options)
}

/// Opens the store, to be shared between tasks.
pub(super) fn shared(arguments: &StoreArgs) -> Result<Arc<NixStore>, CommandError> {
    arguments.open().map(Arc::new)
}
