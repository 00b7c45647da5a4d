use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use icefield_cache::UnpackedPackages;
use icefield_plan::NodeConfig;
use icefield_spec::{StorePath, Unit};

use super::FetchedClosure;
use super::fetch::FetchError;

/// The closures that this node needs, and the packages, which the agent stores itself. A GC root keeps each closure in the Nix store while
/// the node uses it.
#[derive(Debug)]
pub(crate) struct Closures {
    /// The directory with the GC roots.
    directory: PathBuf,
    packages: UnpackedPackages,
    present: BTreeSet<StorePath>,
    /// The last error for each closure that could not be fetched.
    failures: BTreeMap<StorePath, FetchError>,
}

/// The kinds of released data that still need garbage collection.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// True if any GC roots were removed.
    pub(crate) closures: bool,
    /// True if the files of packages must be deleted.
    pub(crate) packages: bool,
}

/// Returns the closures that `node_config` needs.
pub(crate) fn planned_closures(node_config: &NodeConfig) -> BTreeSet<StorePath> {
    node_config
        .units
        .values()
        .flat_map(|planned| planned.unit.run.store_paths_for_system(&node_config.system))
        .cloned()
        .collect()
}

impl Closures {
    pub(crate) fn new(directory: PathBuf, packages: UnpackedPackages) -> Self {
        let present = BTreeSet::new();
        let failures = BTreeMap::new();
        Self { directory, packages, present, failures }
    }

    /// Returns the closures of `desired` that are not in the store yet.
    pub(crate) fn missing(&self, desired: &BTreeSet<StorePath>) -> BTreeSet<StorePath> {
        desired.difference(&self.present).cloned().collect()
    }

    /// Returns the reason why a unit cannot start, if its closure is missing.
    pub(crate) fn blocked_reason(&self, unit: &Unit, system: &str) -> Option<String> {
        let path = unit.run.store_paths_for_system(system).find(|path| !self.present.contains(*path))?;
        let name = if path.is_package() { format!("its package {}", path.short()) } else { path.to_string() };
        Some(match self.failures.get(path) {
            Some(error) => format!("waiting for {name}, which cannot be fetched: {error}"),
            None => format!("waiting for {name}, which is being fetched"),
        })
    }

    /// Returns true if `unit` lacks closures, and no attempt to fetch one of them has failed.
    pub(crate) fn is_fetching(&self, unit: &Unit, system: &str) -> bool {
        let mut missing =
            unit.run.store_paths_for_system(system).filter(|path| !self.present.contains(*path)).peekable();
        missing.peek().is_some() && missing.all(|path| !self.failures.contains_key(path))
    }

    /// Returns the last error of each closure that is still missing.
    pub(crate) fn errors(&self) -> impl Iterator<Item = String> {
        self.failures.values().map(ToString::to_string)
    }

    /// Records the result of a fetch.
    pub(crate) fn record(&mut self, FetchedClosure { path, result, peer_problems }: FetchedClosure) {
        for problem in peer_problems {
            tracing::warn!(%path, "skipped a peer: {problem}");
        }
        match result {
            Ok(()) => {
                tracing::info!(%path, "closure is in the store");
                self.failures.remove(&path);
                self.present.insert(path);
            }
            Err(error) => {
                tracing::warn!(%path, "cannot fetch the closure: {error}");
                self.failures.insert(path, error);
            }
        }
    }

    /// Releases all closures and packages except the `desired` ones and those that contain one of `programs`, which are still
    /// running.
    pub(crate) fn release_unused<'a>(
        &mut self,
        desired: &BTreeSet<StorePath>,
        programs: impl Iterator<Item = &'a Path> + Clone,
    ) -> Released {
        let is_needed = |name: &str| {
            let runs = || programs.clone().any(|program| program.iter().any(|part| *part == *name));
            desired.iter().any(|path| path.base_name() == name) || runs()
        };
        let mut released = Released::default();
        let links = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        for link in links {
            let Some(name) = link.file_name().to_str().map(str::to_owned).filter(|name| !is_needed(name)) else {
                continue;
            };
            released.closures |= fs::remove_file(link.path()).is_ok();
            self.forget(&name);
        }
        for name in self.packages.names().into_iter().filter(|name| !is_needed(name)) {
            match self.packages.move_to_trash(&name) {
                Ok(()) => released.packages = true,
                Err(error) => tracing::warn!(name, %error, "cannot delete an unused package"),
            }
            self.forget(&name);
        }
        released
    }

    fn forget(&mut self, name: &str) {
        self.present.retain(|path| path.base_name() != name);
        self.failures.retain(|path, _| path.base_name() != name);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use icefield_spec::{Bytes, Cpu, NixSource, Run};

    use super::*;

    fn path(name: &str) -> StorePath {
        format!("/nix/store/d8saylrbwdk1qrhr29965vdb9ahx5y0d-{name}").parse().unwrap()
    }

    #[test]
    fn a_unit_waits_until_its_closure_is_there() {
        let built = BTreeMap::from([("x86_64-linux".to_owned(), path("web"))]);
        let run =
            Run::Nix { package: NixSource::Reference("web".into()), command: vec!["web".into()], closures: built };
        let unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        let mut closures = Closures::new("/nowhere".into(), UnpackedPackages::new("/nowhere"));
        assert!(closures.blocked_reason(&unit, "x86_64-linux").unwrap().ends_with("is being fetched"));
        closures.record(FetchedClosure {
            path: path("web"),
            result: Err(FetchError::Nix("no such cache".into())),
            peer_problems: vec!["n2: bad".into()],
        });
        assert!(closures.blocked_reason(&unit, "x86_64-linux").unwrap().ends_with("cannot be fetched: no such cache"));
        closures.record(FetchedClosure { path: path("web"), result: Ok(()), peer_problems: Vec::new() });
        assert_eq!(closures.blocked_reason(&unit, "x86_64-linux"), None);
        // It was not built for this system. The driver reports that.
        assert_eq!(closures.blocked_reason(&unit, "aarch64-linux"), None);
    }

    #[test]
    fn an_unused_closure_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let mut closures =
            Closures::new(directory.path().into(), UnpackedPackages::new(directory.path().join("packages")));
        for name in ["a", "b", "c"] {
            symlink(path(name).as_str(), directory.path().join(path(name).base_name())).unwrap();
            closures.record(FetchedClosure { path: path(name), result: Ok(()), peer_problems: Vec::new() });
        }
        let program = format!("{}/bin/b", path("b"));
        closures.release_unused(&BTreeSet::from([path("a")]), [Path::new(&program)].into_iter());
        let mut left: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|link| link.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, [path("a").base_name(), path("b").base_name()]);
        let desired = BTreeSet::from([path("a"), path("c")]);
        assert_eq!(closures.missing(&desired), BTreeSet::from([path("c")]));
    }
}
