use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use icefield_cache::{Hash, Packages, StoreDir};
use icefield_command::CommandError;
use icefield_command::environment::user_state_dir;
use icefield_spec::{Health, ImageFiles, Revision, StorePath, StoredImage};
use serde::Serialize;
use tempfile::TempDir;

use super::manifest::verify;

/// The retention period of an unused local image.
pub(super) const RETENTION: Duration = Duration::from_secs(14 * 24 * 3600);

/// The per-user cache of packaged images and layers.
pub(super) struct ImageStore<'a> {
    packages: Packages,
    /// The directory with a record for each image and each layer.
    records: PathBuf,
    /// The system types of the nodes that may run the image.
    pub(super) systems: &'a BTreeSet<String>,
}

fn records() -> Result<PathBuf, CommandError> {
    Ok(user_state_dir()?.join("packages/images"))
}

/// Returns the packages of recently used images, and evicts the other records.
pub(crate) fn recently_used() -> Vec<icefield_cache::StorePath> {
    let mut used = Vec::new();
    for entry in records().into_iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().flatten() {
        let age = entry.metadata().and_then(|record| record.modified()).ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age > RETENTION) {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        } else if let Some(image) = read_record::<StoredImage>(&entry.path()) {
            let paths = image.systems.values().flat_map(ImageFiles::paths);
            used.extend(paths.filter_map(|path| path.base_name().parse::<icefield_cache::StorePath>().ok()));
        }
    }
    used
}

fn read_record<T: serde::de::DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

impl<'a> ImageStore<'a> {
    pub(super) fn open(systems: &'a BTreeSet<String>) -> Result<Self, CommandError> {
        let packages = crate::packages::open()?;
        let records = records()?;
        fs::create_dir_all(&records)?;
        Ok(Self { packages, records, systems })
    }

    /// Returns a temporary directory on the store's file system.
    pub(super) fn scratch(&self) -> io::Result<TempDir> {
        tempfile::tempdir_in(&self.records)
    }

    /// Returns the cached image for `key` if all its packages still exist; otherwise calls `get`.
    pub(super) fn image(
        &self,
        key: &impl Serialize,
        get: impl FnOnce() -> io::Result<StoredImage>,
    ) -> io::Result<StoredImage> {
        let record = self.records.join(Revision::of(&(key, self.systems)).to_string());
        let is_here =
            |image: &StoredImage| image.systems.values().flat_map(ImageFiles::paths).all(|path| self.has(path));
        if let Some(image) = read_record(&record).filter(is_here) {
            let _ = File::open(record).and_then(|file| file.set_modified(SystemTime::now()));
            return Ok(image);
        }
        let image = get()?;
        // The record is only a cache.
        let _ = fs::write(record, serde_json::to_vec(&image)?);
        Ok(image)
    }

    /// Returns the package of a blob. On a cache miss for `digest`, `write` creates the file.
    pub(super) fn blob(
        &self,
        digest: Option<&str>,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<StorePath> {
        if let Some(path) = digest.and_then(|digest| self.find_blob(digest)) {
            return Ok(path);
        }
        let directory = self.scratch()?;
        let file = directory.path().join(ImageFiles::BLOB_FILE_NAME);
        write(&file)?;
        if let Some(digest) = digest {
            verify(digest, Hash::read(File::open(&file)?)?)?;
        }
        let packed = self.packages.pack(directory.path(), &mut |_| true)?;
        let path: StorePath = StoreDir::packages().join(&packed).parse().map_err(io::Error::other)?;
        if let Some(digest) = digest {
            self.record_blob(digest, &path);
        }
        Ok(path)
    }

    /// Returns the package of the blob with this digest. It may have a layer in another compression.
    pub(super) fn find_blob(&self, digest: &str) -> Option<StorePath> {
        read_record(&self.records.join(digest.replace(':', "-"))).filter(|path| self.has(path))
    }

    pub(super) fn record_blob(&self, digest: &str, package: &StorePath) {
        // The record is only a cache.
        let _ = fs::write(self.records.join(digest.replace(':', "-")), serde_json::json!(package).to_string());
    }

    /// Assembles a multi-platform image. Fails if no node can run it.
    pub(super) fn assemble(
        &self,
        digest: String,
        systems: BTreeMap<String, ImageFiles>,
        health: Option<Health>,
    ) -> io::Result<StoredImage> {
        if systems.is_empty() && !self.systems.is_empty() {
            let wanted: Vec<&str> = self.systems.iter().map(String::as_str).collect();
            return Err(io::Error::other(format!(
                "the image is not available for the nodes' platform: {}",
                wanted.join(" and ")
            )));
        }
        Ok(StoredImage { digest, systems, health })
    }

    fn has(&self, path: &StorePath) -> bool {
        let parsed = path.base_name().parse::<icefield_cache::StorePath>();
        parsed.is_ok_and(|path| self.packages.renew(path.hash()).unwrap_or(false))
    }
}
