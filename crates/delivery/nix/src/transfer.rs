//! Transfers closures out of an untrusted store.
//!
//! Whoever controls a store can put anything under an input-addressed path such as glibc's. Signing and caching that path would poison
//! every build that uses glibc. So only content-addressed paths are imported, which the receiving Nix verifies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use icefield_spec::StorePath;
use serde::Deserialize;

use crate::call::Call;
use crate::{Nix, NixError};

/// The maximum size of a narinfo, in bytes.
const MAX_NARINFO_SIZE: u64 = 1 << 20;

impl Nix {
    /// Rewrites the closures of `paths` into content-addressed ones, and copies those into the directory `to` as a binary cache.
    /// Returns the new path for each.
    ///
    /// # Errors
    /// Nix fails.
    pub fn export(&self, paths: &[StorePath], to: &Path) -> Result<BTreeMap<StorePath, StorePath>, NixError> {
        #[derive(Deserialize)]
        struct RewriteOutput {
            rewrites: BTreeMap<StorePath, StorePath>,
        }
        let what = "making build outputs content-addressed";
        let mut command = self.command(["store", "make-content-addressed", "--json"]);
        command.args(paths.iter().map(StorePath::as_str));
        let response = Call::new(command, what).run()?;
        let unreadable =
            |_| NixError::InvalidOutput { what: what.into(), response: response.chars().take(200).collect() };
        let RewriteOutput { rewrites } = serde_json::from_str(&response).map_err(unreadable)?;
        self.copy_to(&rewrites.values().cloned().collect::<Vec<_>>(), &self.cache_url(to))?;
        Ok(rewrites)
    }

    /// Imports the closures of `paths` from a directory written by [`Self::export`]. The store should be empty, because Nix does not verify
    /// paths that it already has. The directory must not change during the import.
    ///
    /// # Errors
    /// A path is missing, is not content-addressed, or does not match its content hash.
    pub fn import(&self, paths: &[StorePath], from: &Path) -> Result<(), NixError> {
        check_cache(from).map_err(NixError::file("read", from))?;
        let mut command = self.command(["copy", "--from", &self.cache_url(from)]);
        command.args([
            "--option",
            "require-sigs",
            "true",
            "--option",
            "trusted-public-keys",
            "",
            "--option",
            "secret-key-files",
            "",
        ]);
        command.args(paths.iter().map(StorePath::as_str));
        Call::new(command, "verifying build outputs").run().map(drop)
    }

    /// Copies the closures of `paths` into the directory `to` as they are. An initrd has store paths in compressed form, so a NixOS
    /// system cannot be rewritten.
    ///
    /// # Errors
    /// Nix fails.
    pub fn export_unchanged(&self, paths: &[StorePath], to: &Path) -> Result<(), NixError> {
        self.copy_to(paths, &self.cache_url(to))
    }

    /// Imports the output of [`Self::export_unchanged`]. These paths cannot be verified, so an operator must have built them.
    ///
    /// # Errors
    /// A path is missing or corrupt.
    pub fn import_unchecked(&self, paths: &[StorePath], from: &Path) -> Result<(), NixError> {
        check_cache(from).map_err(NixError::file("read", from))?;
        let mut command = self.command(["copy", "--no-check-sigs", "--from", &self.cache_url(from)]);
        command.args(paths.iter().map(StorePath::as_str));
        Call::new(command, "importing NixOS systems").run().map(drop)
    }

    fn cache_url(&self, directory: &Path) -> String {
        format!("file://{}?compression=none&store={}", directory.display(), self.config().store_directory())
    }
}

/// Rejects a cache that would make Nix read anything but the plain files in it, or unpack them.
fn check_cache(directory: &Path) -> std::io::Result<()> {
    let rejected =
        |path: &Path| std::io::Error::other(format!("unexpected file {} in the binary cache", path.display()));
    let is_nar = |url: &str| {
        let hash = url.strip_prefix("nar/").and_then(|file| file.strip_suffix(".nar"));
        hash.is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    };
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        if !fs::symlink_metadata(&next)?.is_dir() {
            return Err(rejected(&next));
        }
        for entry in fs::read_dir(&next)? {
            let (found, path) = entry.and_then(|entry| Ok((entry.metadata()?, entry.path())))?;
            if found.is_dir() && next == directory {
                directories.push(path);
            } else if !found.is_file() || (next == directory && found.len() > MAX_NARINFO_SIZE) {
                return Err(rejected(&path));
            } else if path.extension().is_some_and(|ending| ending == "narinfo") {
                let text = fs::read_to_string(&path)?;
                let values =
                    |key: &'static str| text.lines().filter_map(move |line| line.strip_prefix(key)).collect::<Vec<_>>();
                if !matches!(values("URL: ")[..], [url] if is_nar(url) && text.matches("URL:").count() == 1)
                    || values("Compression: ") != ["none"]
                    || text.matches("Compression:").count() != 1
                {
                    return Err(rejected(&path));
                }
            }
        }
    }
    Ok(())
}
