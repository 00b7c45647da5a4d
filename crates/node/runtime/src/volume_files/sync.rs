//! Applies a project's changes to the volume of a writable bind, as a three-way merge of whole files.
//!
//! ```text
//! files/          the directory that containers mount
//! manifest.json   the project's files as they were last applied
//! incoming/       new files, until they are durable
//! replaced/TIME/  files that the project has deleted, and those of a container that it has overwritten
//! ```
//!
//! All of it is in the volume, so it is part of moves and exports. A conflict fails the whole merge: half of a local database mixed into the
//! one in production would destroy it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use icefield_cache::Hash;
use icefield_fs::untrusted::{Handle, remove_tree};
use icefield_spec::BindUpload;
use serde::{Deserialize, Serialize};

use super::{FileOwner, copy_entry, ensure_directory, entry_path, find, set_attributes, sync_file_system};
use crate::time::unix_time;

const PROJECT_FILES: &str = BindUpload::FILES_DIR;
const MANIFEST: &str = "manifest.json";
const INCOMING: &str = "incoming";
const REPLACED: &str = "replaced";
const MAX_MANIFEST_BYTES: u64 = 64 << 20;

/// An error of [`sync`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyncError {
    #[error(
        "both the project and a container have changed {0:?}; to keep the container's version, remove or exclude it in the project; to \
         replace it, use bind(overwrite = True), or in Compose `x-icefield: {{overwrite: true}}`"
    )]
    Conflict(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Default, Serialize, Deserialize)]
struct SyncManifest {
    /// The name of the applied package; `None` during a merge.
    package: Option<PathBuf>,
    /// The project's version of each path. After an interrupted merge, the volume may have any of several.
    files: BTreeMap<PathBuf, Vec<FileVersion>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FileVersion {
    Absent,
    Directory,
    File { sha256: String, executable: bool },
    Symlink(PathBuf),
    Special,
}

/// A path that has changed in the project.
struct FileChange {
    path: PathBuf,
    wanted: FileVersion,
    current: FileVersion,
    /// True if a container has written something else there.
    is_modified: bool,
}

/// Merges the unpacked `package` into `volume`, leaving `reserve` bytes free. Callers serialize this for each volume.
///
/// # Errors
/// [`SyncError::Conflict`] unless `overwrite` is set; nothing has changed then. After any other error, the next merge repairs the volume.
pub(crate) fn sync(package: &Path, volume: &Handle, overwrite: bool, reserve: u64) -> Result<(), SyncError> {
    let mut manifest = SyncManifest::read(volume)?;
    let name = package.file_name().map(PathBuf::from);
    if manifest.package == name {
        return Ok(());
    }
    let package = Handle::open(package)?;
    let files = ensure_directory(volume, PROJECT_FILES.as_ref())?;
    let changes = changes(&package, &files, &manifest)?;
    if !overwrite && let Some(conflict) = changes.iter().find(|change| change.is_modified) {
        return Err(SyncError::Conflict(conflict.path.clone()));
    }

    manifest.package = None;
    for change in &changes {
        let versions = manifest.files.entry(change.path.clone()).or_insert_with(|| vec![FileVersion::Absent]);
        if !versions.contains(&change.wanted) {
            versions.push(change.wanted.clone());
        }
    }
    manifest.write(volume)?;
    apply(&changes, &package, volume, &files, reserve)?;

    manifest.package = name;
    manifest.files.extend(changes.into_iter().map(|change| (change.path, vec![change.wanted])));
    manifest.files.retain(|_, versions| *versions != [FileVersion::Absent]);
    Ok(manifest.write(volume)?)
}

/// Gives the directory `imported` the layout of a bind's volume, unless it is the export of one. It is about to replace the volume
/// `current`, whose manifest it keeps, so that its files count as a container's changes.
///
/// # Errors
/// The disk cannot be written.
pub fn wrap_imported_bind(imported: &Path, current: &Path) -> io::Result<()> {
    let is = |name, kind: fn(&fs::Metadata) -> bool| {
        fs::symlink_metadata(imported.join(name)).is_ok_and(|found| kind(&found))
    };
    if is(MANIFEST, fs::Metadata::is_file) && is(PROJECT_FILES, fs::Metadata::is_dir) {
        return Ok(());
    }
    // No key of a volume has a dot.
    let content = imported.with_extension("content");
    fs::rename(imported, &content)?;
    fs::create_dir(imported)?;
    fs::rename(content, imported.join(PROJECT_FILES))?;
    SyncManifest::read(&Handle::open(current)?)?.write(&Handle::open(imported)?)
}

/// Returns the changes to apply, each directory before its entries.
fn changes(package: &Handle, files: &Handle, manifest: &SyncManifest) -> io::Result<Vec<FileChange>> {
    let mut project = BTreeMap::new();
    let mut changed: BTreeSet<PathBuf> = BTreeSet::new();
    for entry in package.walk()? {
        let (path, file) = entry?;
        let version = FileVersion::of(Some(&file))?;
        if manifest.versions(&path) != std::slice::from_ref(&version) {
            // A container may have replaced one of the parent directories.
            changed.extend(path.ancestors().filter(|path| path.file_name().is_some()).map(Into::into));
        }
        project.insert(path, version);
    }
    changed.extend(manifest.files.keys().filter(|path| !project.contains_key(*path)).cloned());

    let mut changes = Vec::new();
    for path in changed {
        let wanted = project.get(&path).cloned().unwrap_or(FileVersion::Absent);
        let current = FileVersion::of(find(files, &path)?.as_ref())?;
        let is_from_project =
            manifest.versions(&path).iter().chain([&wanted]).any(|version| version.has_content_of(&current));
        let is_modified = current != FileVersion::Absent && !is_from_project;
        changes.push(FileChange { path, wanted, current, is_modified });
    }
    // A fresh checkout lacks the data that the first upload had. That is no request to delete the part of it that is still unmodified.
    let is_deletion = |change: &FileChange| change.wanted == FileVersion::Absent;
    if project.is_empty() || changes.iter().any(|change| is_deletion(change) && change.is_modified) {
        changes.retain(|change| !is_deletion(change));
    }
    Ok(changes)
}

fn apply(changes: &[FileChange], package: &Handle, volume: &Handle, files: &Handle, reserve: u64) -> io::Result<()> {
    let changes: Vec<&FileChange> = changes.iter().filter(|change| change.current != change.wanted).collect();
    remove_tree(&entry_path(volume, INCOMING)?)?;
    let incoming = ensure_directory(volume, INCOMING.as_ref())?;
    for (number, change) in changes.iter().enumerate() {
        if let Some(source) = find(package, &change.path)?.filter(|source| !source.metadata().is_dir()) {
            copy_entry(&source, &incoming, number.to_string().as_ref(), reserve)?;
        }
    }
    sync_file_system(volume)?;

    let replaced = Path::new(REPLACED).join(unix_time().millis().to_string());
    let mut deleted_directories = Vec::new();
    for (number, change) in changes.iter().enumerate() {
        let (Some(directory), Some(name)) = (change.path.parent(), change.path.file_name()) else { continue };
        let before = find(files, &change.path)?;
        if change.wanted == FileVersion::Absent && before.as_ref().is_none_or(|file| file.metadata().is_dir()) {
            deleted_directories.push((directory, name));
            continue;
        }
        let parent = ensure_directory(files, directory)?;
        let keeps_type = std::mem::discriminant(&change.current) == std::mem::discriminant(&change.wanted);
        if before.is_some() && (change.is_modified || !keeps_type) {
            let backup = ensure_directory(volume, &replaced.join(directory))?;
            fs::rename(entry_path(&parent, name)?, entry_path(&backup, name)?)?;
        }
        if change.wanted == FileVersion::Directory {
            ensure_directory(&parent, name.as_ref())?;
        } else if change.wanted != FileVersion::Absent {
            let staged = number.to_string();
            let owner = FileOwner::of(before.as_ref().unwrap_or(&parent).metadata());
            set_attributes(&incoming.child(staged.as_ref())?, owner, change.wanted.mode())?;
            fs::rename(entry_path(&incoming, &staged)?, entry_path(&parent, name)?)?;
        }
    }
    for (directory, name) in deleted_directories.into_iter().rev() {
        if let Some(parent) = find(files, directory)? {
            // It stays if a container has files in it.
            let _ = entry_path(&parent, name).and_then(fs::remove_dir);
        }
    }
    remove_tree(&entry_path(volume, INCOMING)?)?;
    sync_file_system(volume)
}

impl SyncManifest {
    fn read(volume: &Handle) -> io::Result<Self> {
        let Some(file) = find(volume, MANIFEST.as_ref())? else { return Ok(Self::default()) };
        let manifest = serde_json::from_reader(BufReader::new(file.read()?.take(MAX_MANIFEST_BYTES)));
        manifest.map_err(|error| io::Error::new(ErrorKind::InvalidData, format!("invalid {MANIFEST}: {error}")))
    }

    fn write(&self, volume: &Handle) -> io::Result<()> {
        let draft = entry_path(volume, format!("{MANIFEST}.new"))?;
        remove_tree(&draft)?;
        let mut file = File::create_new(&draft)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(draft, entry_path(volume, MANIFEST)?)
    }

    fn versions(&self, path: &Path) -> &[FileVersion] {
        self.files.get(path).map_or(&[], Vec::as_slice)
    }
}

impl FileVersion {
    fn of(file: Option<&Handle>) -> io::Result<Self> {
        let Some(file) = file else { return Ok(Self::Absent) };
        let metadata = file.metadata();
        Ok(if metadata.is_dir() {
            Self::Directory
        } else if metadata.is_symlink() {
            Self::Symlink(file.read_link()?)
        } else if metadata.is_file() {
            Self::File { sha256: Hash::read(file.read()?)?.hex(), executable: metadata.mode() & 0o100 != 0 }
        } else {
            Self::Special
        })
    }

    /// Compares without the mode, which entry points often change.
    fn has_content_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File { sha256, .. }, Self::File { sha256: other, .. }) => sha256 == other,
            _ => self == other,
        }
    }

    const fn mode(&self) -> u32 {
        if matches!(self, Self::File { executable: false, .. }) { 0o644 } else { 0o755 }
    }
}
