use std::path::PathBuf;

use crate::confinement::with_repositories;
use crate::reference::Reference;

/// The surroundings of a declaration.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The absolute path of the declaration's folder.
    pub folder: PathBuf,
    /// The default nixpkgs: a path or a flake reference.
    pub nixpkgs: String,
    /// Nix's search path (`NIX_PATH`), if there is one.
    pub search_path: Option<String>,
    /// True to build bases as well as services.
    pub bases: bool,
    /// True if expressions may read the environment and everything that the user may read. This is only for trusted expressions.
    pub impure: bool,
    /// True if this process runs in a sandbox that hides all secrets, so that Nix needs no confinement of its own.
    pub sandboxed: bool,
    /// The NixOS options that a flake's configuration may not set if it runs as a virtual machine.
    pub reserved: Vec<String>,
}

impl Scope {
    /// Returns the paths of this machine that expressions may read: the declaration's folder, and the nixpkgs that the
    /// user has named.
    pub(crate) fn readable(&self) -> Vec<PathBuf> {
        let nixpkgs = match Reference::parse(&self.nixpkgs, &self.folder) {
            Reference::Local { path, .. } => Some(path),
            Reference::Nixpkgs { .. } | Reference::Remote { .. } => None,
        };
        std::iter::once(self.folder.clone()).chain(nixpkgs).collect()
    }

    /// Returns the paths to which Nix is confined; `None` if it is not.
    pub(crate) fn confined_to(&self, has_flakes: bool) -> Option<Vec<PathBuf>> {
        if self.impure || self.sandboxed {
            return None;
        } else if has_flakes {
            return Some(with_repositories(&self.readable()));
        }
        let entries = self.search_path.iter().flat_map(|all| all.split(':'));
        let searched = entries.map(|entry| entry.split_once('=').map_or(entry, |(_, path)| path));
        // What is left of a URL begins with two slashes.
        let searched = searched.filter(|path| !path.is_empty() && !path.starts_with("//")).map(PathBuf::from);
        Some(self.readable().into_iter().chain(searched).collect())
    }
}
