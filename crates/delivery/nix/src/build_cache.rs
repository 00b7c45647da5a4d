use std::fs;
use std::path::{Path, PathBuf};

use icefield_fs::Durability;
use icefield_spec::{Revision, ServiceName, StorePath};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::expression::Files;
use crate::target::{Kind, Target};
use crate::{Closure, NixError};

/// The result of building a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Built {
    /// The kind of the target.
    pub kind: Kind,
    /// The target's name.
    pub name: ServiceName,
    /// The Nix system type that it was built for.
    pub system: String,
    /// The store path of the result.
    pub path: StorePath,
    /// The runtime closure of the result.
    pub closure: Closure,
    /// The warnings of its evaluation.
    pub warnings: Vec<String>,
}

/// A cache of build results, keyed by the hash of all inputs.
///
/// ```text
/// memo/<key>.json        the result
/// work/<random>/         the expression, while Nix evaluates it
/// logs/<name>-<key>.log  the output of Nix
/// roots/<project>/…      links that protect the latest results from garbage collection
/// ```
#[derive(Debug, Clone)]
pub struct BuildCache {
    directory: PathBuf,
}

impl BuildCache {
    /// Creates a cache in `directory`.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into() }
    }

    /// Returns the cached result for `target`. It may have been garbage-collected from the store.
    pub(crate) fn find(&self, target: &Target) -> Option<Built> {
        if target.uncacheable.is_some() {
            return None;
        }
        let text = fs::read(self.record(&target.key)).ok()?;
        let built: Built = serde_json::from_slice(&text).ok()?;
        let is_same = built.kind == target.kind && built.system == target.system;
        // The same program may have been built for another namespace.
        is_same.then(|| Built { name: target.name.clone(), ..built })
    }

    /// Records a result.
    pub(crate) fn store(&self, target: &Target, built: &Built) -> Result<(), NixError> {
        let path = self.record(&target.key);
        let text = serde_json::to_string(built).expect("declared types can be written as JSON");
        make_directory_of(&path)?;
        icefield_fs::replace(&path, text.as_bytes(), 0o644, Durability::ThisBoot)
            .map_err(NixError::file("write", &path))
    }

    /// Writes the expression of `target` into a new directory, and deletes the log of its last build.
    pub(crate) fn write(&self, target: &Target) -> Result<TempDir, NixError> {
        let work = self.directory.join("work");
        let directory = fs::create_dir_all(&work)
            .and_then(|()| tempfile::tempdir_in(&work))
            .map_err(NixError::file("write", &work))?;
        write_files(directory.path(), &target.files)?;
        for (name, source) in &target.copies {
            let copy = directory.path().join(name);
            make_directory_of(&copy)?;
            fs::copy(source, copy).map_err(NixError::file("copy", source))?;
        }
        let _ = fs::remove_file(self.log(target));
        Ok(directory)
    }

    pub(crate) fn log(&self, target: &Target) -> PathBuf {
        self.directory.join("logs").join(format!("{}-{}.log", target.name.file_name(), target.key.short()))
    }

    /// Returns the path of the GC root for the result of `target`.
    pub(crate) fn gc_root(&self, target: &Target) -> Result<PathBuf, NixError> {
        let root = std::path::absolute(self.directory.join("roots").join(&target.root));
        let root = root.map_err(NixError::file("find", &self.directory))?;
        make_directory_of(&root)?;
        Ok(root)
    }

    fn record(&self, key: &Revision) -> PathBuf {
        self.directory.join("memo").join(format!("{key}.json"))
    }
}

fn write_files(directory: &Path, files: &Files) -> Result<(), NixError> {
    for (name, text) in files {
        let path = directory.join(name);
        make_directory_of(&path)?;
        fs::write(&path, text).map_err(NixError::file("write", &path))?;
    }
    Ok(())
}

fn make_directory_of(path: &Path) -> Result<(), NixError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(NixError::file("create", directory))
}
