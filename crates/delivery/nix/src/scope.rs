use std::path::PathBuf;

use crate::LockFile;
use crate::confinement::with_repositories;
use crate::reference::Reference;

/// The build context of a project.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The absolute path of the project directory.
    pub directory: PathBuf,
    /// The default nixpkgs, as a path or flake reference. If unset, the project flake's `nixpkgs` input is used, or else
    /// [`Self::DEFAULT_NIXPKGS`].
    pub nixpkgs: Option<String>,
    /// The revisions of remote flakes. Others are resolved, and returned in [`crate::Targets::lock`].
    pub lock: LockFile,
    /// The `icefield` binary for bases and images. Without one, they must set `services.icefield.package`.
    pub program: Option<PathBuf>,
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
    /// The default NixOS release.
    pub const DEFAULT_NIXPKGS: &str = "github:NixOS/nixpkgs/nixos-26.05";

    pub(crate) fn nixpkgs(&self) -> &str {
        self.nixpkgs.as_deref().unwrap_or(Self::DEFAULT_NIXPKGS)
    }

    /// Returns the paths of this machine that expressions may read: the project directory, and the nixpkgs that the user has named.
    pub(crate) fn readable(&self) -> Vec<PathBuf> {
        let nixpkgs = match Reference::parse(self.nixpkgs(), &self.directory) {
            Reference::Local { path, .. } => Some(path),
            Reference::Nixpkgs { .. } | Reference::Remote { .. } => None,
        };
        std::iter::once(self.directory.clone()).chain(nixpkgs).collect()
    }

    /// Returns the paths to which Nix is confined; `None` if it is not.
    pub(crate) fn confined_to(&self, has_flakes: bool) -> Option<Vec<PathBuf>> {
        if self.impure || self.sandboxed {
            return None;
        } else if has_flakes {
            return Some(with_repositories(&self.readable()));
        }
        Some(
            self.readable()
                .into_iter()
                .chain(search_path_directories(self.search_path.as_deref().unwrap_or_default()))
                .collect(),
        )
    }
}

/// Returns the directories in a value of `NIX_PATH`.
pub(crate) fn search_path_directories(search_path: &str) -> impl Iterator<Item = PathBuf> {
    let paths = search_path.split(':').map(|entry| entry.split_once('=').map_or(entry, |(_, path)| path));
    // What is left of a URL begins with two slashes.
    paths.filter(|path| !path.is_empty() && !path.starts_with("//")).map(PathBuf::from)
}
