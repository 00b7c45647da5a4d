//! The volumes on the node's own disk. Only this module creates them, and writes their metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use icefield_api::{StoredVolume, VolumeInventory, VolumeMetadata, VolumeOwner};
use icefield_plan::{Epoch, PlannedVolume, VolumeId, VolumeSend};
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{DataDir, VolumeDir};
use icefield_spec::Name;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx, syncfs};

use super::btrfs;
use super::removal::{delete_removed, move_to_trash};
use crate::backups::dump::discard_load;

/// The volumes on the node's disk. All methods block.
#[derive(Debug, Clone)]
pub(crate) struct VolumeStore {
    dirs: DataDir,
    /// Serializes read-modify-write cycles on metadata.
    changes: Arc<Mutex<()>>,
}

/// A volume of the node's config.
#[derive(Debug, Clone)]
pub(crate) struct DesiredVolume {
    pub(crate) planned: PlannedVolume,
    pub(crate) owner: VolumeOwner,
    pub(crate) key: Name,
}

/// The result of [`VolumeStore::sync`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The volumes on the disk.
    pub(crate) volumes: BTreeMap<VolumeId, StoredVolume>,
    /// The desired volumes that could not be prepared.
    pub(crate) errors: BTreeMap<VolumeId, io::Error>,
    /// The volumes with a restored dump that has not been loaded yet.
    pub(crate) pending_loads: BTreeSet<VolumeId>,
}

impl VolumeStore {
    pub(crate) fn new(dirs: DataDir) -> Self {
        Self { dirs, changes: Arc::default() }
    }

    pub(crate) const fn dirs(&self) -> &DataDir {
        &self.dirs
    }

    /// Prepares the `desired` volumes as their node config says, and returns all volumes.
    ///
    /// # Errors
    /// The volumes cannot be listed, or an import cannot be finished.
    pub(crate) fn sync(&self, desired: &[DesiredVolume]) -> io::Result<Scan> {
        let _changes = self.lock();
        self.finish_imports()?;
        let mut scan = Scan::default();
        for DesiredVolume { planned, owner, key } in desired {
            let stored = self.inspect(planned.id);
            if let Some(metadata) = VolumeMetadata::update(planned, owner, key, stored.as_ref())
                && let Err(error) = self.write(&metadata, stored.is_none())
            {
                scan.errors.insert(planned.id, error);
            }
        }
        // The planned ones come first, in case there are too many to report.
        let planned = desired.iter().map(|volume| volume.planned.id);
        for id in planned.chain(volume_ids(&self.dirs.volumes())?) {
            if scan.volumes.len() < VolumeInventory::MAX {
                scan.volumes.extend(self.inspect(id).map(|stored| (id, stored)));
            }
        }
        scan.pending_loads = scan.volumes.keys().copied().filter(|id| self.has_pending_load(*id)).collect();
        Ok(scan)
    }

    /// Returns true if the volume's data may be incomplete, because its restored dump has not been loaded yet.
    pub(crate) fn has_pending_load(&self, id: VolumeId) -> bool {
        self.dirs.volume(id).pending_load().try_exists().unwrap_or(true)
    }

    /// Returns the on-disk state of a volume; `None` if it has no data directory. A symlink does not count, because the agent would chown
    /// its target to the replica's user.
    pub(crate) fn inspect(&self, id: VolumeId) -> Option<StoredVolume> {
        let volume = self.dirs.volume(id);
        fs::symlink_metadata(volume.data()).ok().filter(fs::Metadata::is_dir)?;
        let metadata = record::read_or_warn::<VolumeMetadata>(&volume.metadata());
        Some(StoredVolume { metadata: metadata.filter(|own| own.id == id), mounted: is_mount_point(&volume.data()) })
    }

    /// Marks a volume as migrated away, so that no replica starts on this copy unless the migration is aborted.
    ///
    /// # Errors
    /// The disk does not have the copy that is to be sent, or cannot be written.
    pub(crate) fn seal(&self, send: &VolumeSend) -> io::Result<()> {
        let _changes = self.lock();
        if self.has_pending_load(send.original.id) {
            return Err(io::Error::other("the volume is still being restored from a dump"));
        }
        let stored = self.inspect(send.original.id);
        let sealed = VolumeMetadata::seal(send, stored.as_ref());
        self.write(
            &sealed.ok_or_else(|| io::Error::other("this node does not have the expected copy of the volume"))?,
            stored.is_none(),
        )
    }

    /// Makes the complete directory `staged`, which has a subdirectory `data`, a volume with this metadata.
    ///
    /// # Errors
    /// The disk cannot be written, or has a copy of the volume already.
    pub(crate) fn add_copy(&self, staged: &Path, metadata: &VolumeMetadata) -> io::Result<()> {
        btrfs::convert_to_subvolume(&VolumeDir::new(staged).data())?;
        write_metadata(&VolumeDir::new(staged), metadata)?;
        syncfs(File::open(staged)?)?;
        fs::rename(staged, self.dirs.volume(metadata.id).root())?;
        sync_directory(&self.dirs.volumes())
    }

    /// Gives an orphaned copy of the volume `id` another ID, if there is one, to make room for a copy with `epoch`.
    ///
    /// # Errors
    /// The copy is not older than that, or the disk cannot be written.
    pub(crate) fn set_aside(&self, id: VolumeId, epoch: Epoch) -> io::Result<()> {
        let _changes = self.lock();
        let volume = self.dirs.volume(id);
        if !volume.root().try_exists()? {
            return Ok(());
        }
        let metadata = record::read_or_warn::<VolumeMetadata>(&volume.metadata()).filter(|own| own.epoch < epoch);
        let metadata = metadata.ok_or_else(|| io::Error::other(format!("this node has another copy of {id}")))?;
        // The metadata comes first, and the new ID does not depend on it, so that this can be repeated after a crash.
        let aside = VolumeId::derive(&(id, metadata.epoch));
        write_metadata(&volume, &VolumeMetadata { id: aside, sent_to: None, is_set_aside: true, ..metadata })?;
        fs::rename(volume.root(), self.dirs.volume(aside).root())?;
        sync_directory(&self.dirs.volumes())
    }

    /// Deletes the copies that have at most these epochs.
    pub(crate) fn remove_orphans(&self, removals: &BTreeMap<VolumeId, Epoch>) {
        let _changes = self.lock();
        for (id, epoch) in removals {
            if self.inspect(*id).and_then(|stored| stored.epoch()).is_some_and(|stored| stored <= *epoch)
                && let Err(error) = super::removal::remove(&self.dirs, *id)
            {
                tracing::warn!(volume = %id, %error, throttled = true, "cannot remove a volume");
            }
        }
    }

    /// Replaces the data of `volumes` by the subdirectories of `staged` that are named by their keys. A volume without one becomes
    /// empty. After a crash, either none is replaced or the next [`Self::sync`] replaces the rest.
    ///
    /// # Errors
    /// A volume is missing or on another file system, or the disk cannot be written.
    pub(crate) fn import(&self, staged: &Path, volumes: &BTreeMap<Name, VolumeId>) -> io::Result<()> {
        for (key, id) in volumes {
            let data = self.dirs.volume(*id).data();
            // Not that of `data`: a btrfs subvolume has its own device number.
            let device = fs::metadata(data.join(".."))
                .map_err(|error| io::Error::other(format!("volume {key}: {error}")))?
                .dev();
            if is_mount_point(&data) || device != fs::metadata(staged)?.dev() {
                return Err(io::Error::other(format!("the volume {key} is on a separate file system")));
            }
            create_directory(&staged.join(key.as_str()))?;
            super::owner::unify_owners(&staged.join(key.as_str()))?;
            fs::rename(staged.join(key.as_str()), staged.join(id.to_string()))?;
            btrfs::convert_to_subvolume(&staged.join(id.to_string()))?;
        }
        syncfs(File::open(staged)?)?;
        let _changes = self.lock();
        self.finish_imports()?;
        fs::rename(staged, self.dirs.imported_volumes())?;
        sync_directory(&self.dirs.volumes())?;
        self.finish_imports()
    }

    fn finish_imports(&self) -> io::Result<()> {
        let imported = self.dirs.imported_volumes();
        if !imported.exists() {
            return Ok(());
        }
        for id in volume_ids(&imported)? {
            let volume = self.dirs.volume(id);
            if volume.data().exists() {
                move_to_trash(&self.dirs, &volume.data())?;
            }
            discard_load(&volume)?;
            fs::rename(imported.join(id.to_string()), volume.data())?;
            sync_directory(volume.root())?;
        }
        fs::remove_dir(&imported)?;
        delete_removed(&self.dirs);
        sync_directory(&self.dirs.volumes())
    }

    fn write(&self, metadata: &VolumeMetadata, is_new: bool) -> io::Result<()> {
        let volume = self.dirs.volume(metadata.id);
        if is_new {
            create_directory(volume.root())?;
            btrfs::create_subvolume(&volume.data()).or_else(|_| create_directory(&volume.data()))?;
            sync_directory(&self.dirs.volumes())?;
            sync_directory(self.dirs.root())?;
        }
        write_metadata(&volume, metadata)
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.changes.lock()
    }
}

/// Returns the IDs that entries of `directory` are named by; none if it does not exist.
fn volume_ids(directory: &Path) -> io::Result<Vec<VolumeId>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

fn write_metadata(volume: &VolumeDir, metadata: &VolumeMetadata) -> io::Result<()> {
    record::write(&volume.metadata(), metadata, Durability::PowerLoss).map_err(io::Error::other)
}

fn is_mount_point(directory: &Path) -> bool {
    let status = statx(CWD, directory, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use icefield_api::VolumeFault;
    use icefield_plan::Preparation;
    use tempfile::TempDir;

    use super::*;

    fn desired(key: &str, preparation: Option<Preparation>) -> DesiredVolume {
        let planned = PlannedVolume { id: VolumeId::derive(&key), epoch: Epoch::FIRST, preparation };
        DesiredVolume { planned, owner: "db/0".parse().unwrap(), key: key.parse().unwrap() }
    }

    /// Returns a store with these volumes. Each has a file `rows` that contains its key.
    fn store_with(keys: &[&str]) -> (TempDir, VolumeStore) {
        let root = TempDir::new().unwrap();
        let store = VolumeStore::new(DataDir::new(root.path()));
        for key in keys {
            store.sync(&[desired(key, Some(Preparation::Create))]).unwrap();
            fs::write(data(&store, key).join("rows"), key).unwrap();
        }
        (root, store)
    }

    fn data(store: &VolumeStore, key: &str) -> std::path::PathBuf {
        store.dirs.volume(VolumeId::derive(&key)).data()
    }

    fn fault(store: &VolumeStore, key: &str) -> Option<VolumeFault> {
        let desired = desired(key, None);
        let scan = store.sync(std::slice::from_ref(&desired)).unwrap();
        VolumeFault::of(&desired.planned, scan.volumes.get(&desired.planned.id))
    }

    #[test]
    fn a_missing_volume_is_not_created_again() {
        let (root, store) = store_with(&["data"]);
        assert_eq!(fault(&store, "data"), None);
        fs::rename(store.dirs.volumes(), root.path().join("away")).unwrap();
        assert_eq!(fault(&store, "data"), Some(VolumeFault::Missing));
        assert!(!store.dirs.volumes().exists());
        fs::rename(root.path().join("away"), store.dirs.volumes()).unwrap();
        assert_eq!(fault(&store, "data"), None);
    }

    #[test]
    fn neither_a_link_nor_another_volume_passes_for_the_data() {
        let (_root, store) = store_with(&["data", "logs"]);
        let [own, other] = ["data", "logs"].map(|key| store.dirs.volume(VolumeId::derive(&key)));
        fs::copy(other.metadata(), own.metadata()).unwrap();
        assert_eq!(fault(&store, "data"), Some(VolumeFault::Damaged));
        fs::remove_dir_all(other.data()).unwrap();
        std::os::unix::fs::symlink("/etc", other.data()).unwrap();
        assert_eq!(fault(&store, "logs"), Some(VolumeFault::Missing));
    }

    #[test]
    fn an_import_that_a_crash_has_interrupted_is_finished() {
        let (_root, store) = store_with(&["data", "logs"]);
        for key in ["data", "logs"] {
            let imported = store.dirs.imported_volumes().join(VolumeId::derive(&key).to_string());
            fs::create_dir_all(&imported).unwrap();
            fs::write(imported.join("rows"), "imported").unwrap();
        }
        move_to_trash(&store.dirs, &data(&store, "data")).unwrap();
        assert_eq!(fault(&store, "data"), None);
        for key in ["data", "logs"] {
            assert_eq!(fs::read_to_string(data(&store, key).join("rows")).unwrap(), "imported");
        }
    }

    mod system {
        use std::process::Command;

        use super::*;

        #[test]
        fn an_empty_mount_point_does_not_pass_for_the_data() {
            icefield_lab::require::root();
            let (_root, store) = store_with(&["data"]);
            let run = |command: &mut Command| assert!(command.arg(data(&store, "data")).status().unwrap().success());
            run(Command::new("mount").args(["-t", "tmpfs", "disk"]));
            let while_mounted = fault(&store, "data");
            run(&mut Command::new("umount"));
            assert_eq!(while_mounted, None);
            assert_eq!(fault(&store, "data"), Some(VolumeFault::NotMounted));
        }
    }
}
