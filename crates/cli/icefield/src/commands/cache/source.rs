use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use icefield_build::cache::open;
use icefield_cache::{Directory, Nix, NixStore, StoreDir};
use icefield_command::CommandError;
use icefield_command::environment::variable;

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

/// Opens the store, to be shared between tasks.
pub(super) fn shared(arguments: &StoreArgs) -> Result<Arc<NixStore>, CommandError> {
    arguments.open().map(Arc::new)
}
