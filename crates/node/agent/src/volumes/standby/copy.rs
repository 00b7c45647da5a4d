//! A standby copy on the disk. All methods block.
//!
//! ```text
//! copy.json       describes the last complete copy; absent until there is one
//! vol-…/contents  the files of each volume, by number, and their listing
//! journal         the round that is being received
//! next.json       describes that round, once the journal has all of it
//! ```
//!
//! A round changes the files only after it is complete in the journal, and is replayed after a crash. So a transfer that is cut leaves the
//! last complete copy.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use icefield_api::{CopyProgress, StandbyCopy, VolumeMetadata};
use icefield_archive::{MirrorReceiver, MirrorRecord};
use icefield_fs::untrusted::remove_tree;
use icefield_plan::{Epoch, StandbyId, StandbyVolume, VolumeId};
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{VolumeDir, is_under_pressure};
use icefield_spec::{Bytes, Timestamp};
use rustix::fs::syncfs;
use serde::{Deserialize, Serialize};

use super::{Frame, Round, read_records, write_records};
use crate::volumes::removal::{delete_removed, move_to_trash};
use crate::volumes::{SpaceLimitedReader, VolumeStore, available_space, btrfs};

/// The number of bytes between two checks of the disk, and between two reports of the progress.
const CHECK_EVERY_BYTES: u64 = 16 << 20;
/// The space that a file may take beyond its content, in bytes.
const FILE_OVERHEAD: u64 = 4096;

/// The content of `copy.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StoredCopy {
    pub(super) copy: StandbyCopy,
    volumes: BTreeMap<VolumeId, StandbyVolume>,
    /// The epochs with which it has become volumes. Its files are then theirs.
    pub(super) promoted: Option<BTreeMap<VolumeId, Epoch>>,
}

/// The directory of a standby.
#[derive(Debug, Clone)]
pub(super) struct CopyDirectory {
    store: VolumeStore,
    root: PathBuf,
}

impl CopyDirectory {
    pub(super) fn new(store: VolumeStore, id: StandbyId) -> Self {
        Self { root: store.dirs().standbys().join(id.to_string()), store }
    }

    /// Completes what was interrupted, and returns the last complete copy. Call it before anything else.
    pub(super) fn recover(&self) -> io::Result<Option<StoredCopy>> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
        if let Some(next) = self.read("next.json")? {
            self.replay(&next)?;
        }
        remove_tree(&self.root.join("journal"))?;
        let stored = self.read("copy.json")?;
        stored.iter().try_for_each(|stored| self.install(stored))?;
        Ok(stored)
    }

    /// Describes all blocks that it has of `volumes`.
    pub(super) fn write_inventory(&self, volumes: &[VolumeId], mut to: impl Write) -> io::Result<()> {
        volumes.iter().try_for_each(|id| write_records(&mut to, *id, |sink| self.receiver(*id)?.inventory(sink)))
    }

    /// Receives the round of `volumes` that was asked for at the time `asked`, and makes it the last complete copy.
    ///
    /// # Errors
    /// [`ErrorKind::StorageFull`] if the disk is low. Otherwise the source has failed, the stream is cut, or the disk cannot be written.
    pub(super) fn receive(
        &self,
        volumes: &BTreeMap<VolumeId, StandbyVolume>,
        stream: impl io::Read,
        asked: Timestamp,
        report: impl Fn(CopyProgress),
    ) -> io::Result<Round> {
        let mut stream = BufReader::new(SpaceLimitedReader::new(stream, &self.root));
        // `syncfs` reports only the errors since its descriptor was opened.
        let directory = File::open(&self.root)?;
        // A first copy has nothing to protect, and would need its space twice.
        let has_copy = self.root.join("copy.json").try_exists()?;
        let mut journal = has_copy.then(|| File::create(self.root.join("journal")).map(BufWriter::new)).transpose()?;
        let mut meter = Meter { root: &self.root, total: 0, growth: 0, checked: 0, report };
        let round = loop {
            match Frame::read(&mut stream)?.ok_or(ErrorKind::UnexpectedEof)? {
                Frame::Idle => {}
                Frame::Size(total) => meter.total = total.get(),
                Frame::Records(id) if !volumes.contains_key(&id) => return Err(other_volumes()),
                Frame::Records(id) => match &mut journal {
                    Some(journal) => write_records(journal, id, |sink| meter.pass_on(&mut stream, sink))?,
                    None => {
                        let mut receiver = self.receiver(id)?;
                        meter.pass_on(&mut stream, &mut |record| receiver.apply(record))?;
                    }
                },
                Frame::Failed(reason) => return Err(io::Error::other(reason)),
                Frame::Complete(round) if round.epochs.keys().eq(volumes.keys()) => break round,
                Frame::Complete(_) => return Err(other_volumes()),
            }
        };
        let time = (asked + round.after).min(icefield_runtime::time::unix_time());
        let copy = StandbyCopy { time, epochs: round.epochs.clone(), pause: round.pause };
        let stored = StoredCopy { copy, volumes: volumes.clone(), promoted: None };
        let Some(journal) = journal else {
            syncfs(&directory)?;
            return self.write("copy.json", &stored).map(|()| round);
        };
        journal.into_inner()?.sync_all()?;
        // A replay that runs out of space would leave no usable copy until there is some.
        if available_space(&self.root)? < meter.growth {
            return Err(disk_low());
        }
        self.write("next.json", &stored)?;
        self.replay(&stored).map(|()| round)
    }

    fn replay(&self, next: &StoredCopy) -> io::Result<()> {
        let directory = File::open(&self.root)?;
        let mut journal = BufReader::new(File::open(self.root.join("journal"))?);
        while let Some(Frame::Records(id)) = Frame::read(&mut journal)? {
            let mut receiver = self.receiver(id)?;
            read_records(&mut journal, &mut |record| receiver.apply(record))?;
        }
        for entry in fs::read_dir(&self.root)? {
            let id = entry?.file_name().to_str().and_then(|name| name.parse().ok());
            id.filter(|id| !next.volumes.contains_key(id)).map_or(Ok(()), |id| remove_tree(&self.volume(id)))?;
        }
        syncfs(&directory)?;
        fs::rename(self.root.join("next.json"), self.root.join("copy.json"))?;
        directory.sync_all()
    }

    /// Turns the copy into volumes with these epochs. After a crash, either the copy is unchanged, or [`Self::recover`] completes them all.
    pub(super) fn promote(&self, stored: StoredCopy, epochs: BTreeMap<VolumeId, Epoch>) -> io::Result<()> {
        let directory = File::open(&self.root)?;
        for (id, epoch) in &epochs {
            self.store.set_aside(*id, *epoch)?;
            self.receiver(*id)?.build()?;
            btrfs::convert_to_subvolume(&VolumeDir::new(self.volume(*id)).data())?;
        }
        syncfs(&directory)?;
        let stored = StoredCopy { promoted: Some(epochs), ..stored };
        self.write("copy.json", &stored)?;
        self.install(&stored)
    }

    /// Moves the trees of a promoted copy among the node's volumes, and deletes those that a failed promotion has left.
    fn install(&self, stored: &StoredCopy) -> io::Result<()> {
        for (id, StandbyVolume { owner, key, .. }) in &stored.volumes {
            let staged = self.volume(*id);
            match stored.promoted.as_ref().and_then(|epochs| epochs.get(id)) {
                Some(epoch) if staged.try_exists()? => {
                    MirrorReceiver::new(&staged)?.discard_contents()?;
                    self.store.add_copy(&staged, &VolumeMetadata::new(*id, *epoch, owner.clone(), key.clone()))?;
                }
                Some(_) => {}
                None => remove_tree(&VolumeDir::new(staged).data())?,
            }
        }
        Ok(())
    }

    /// Deletes it, with its files in the background.
    pub(super) fn delete(&self) -> io::Result<()> {
        move_to_trash(self.store.dirs(), &self.root)?;
        delete_removed(self.store.dirs());
        Ok(())
    }

    fn volume(&self, id: VolumeId) -> PathBuf {
        self.root.join(id.to_string())
    }

    fn receiver(&self, id: VolumeId) -> io::Result<MirrorReceiver> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.volume(id))?;
        MirrorReceiver::new(&self.volume(id))
    }

    fn read(&self, name: &str) -> io::Result<Option<StoredCopy>> {
        record::read(&self.root.join(name)).map_err(io::Error::other)
    }

    fn write(&self, name: &str, stored: &StoredCopy) -> io::Result<()> {
        record::write(&self.root.join(name), stored, Durability::PowerLoss).map_err(io::Error::other)
    }
}

/// Counts the space that a round needs, and stops it before it takes that of the node's own replicas.
struct Meter<'a, F> {
    root: &'a Path,
    /// The size of the volumes, if the source has said so; all figures are in bytes.
    total: u64,
    growth: u64,
    checked: u64,
    report: F,
}

impl<F: Fn(CopyProgress)> Meter<'_, F> {
    fn pass_on(&mut self, from: impl BufRead, sink: &mut super::Sink<'_>) -> io::Result<()> {
        read_records(from, &mut |record| {
            self.growth += match record {
                MirrorRecord::Write { data, .. } => data.len() as u64,
                _ => FILE_OVERHEAD,
            };
            if self.growth - self.checked >= CHECK_EVERY_BYTES {
                self.checked = self.growth;
                if is_under_pressure(self.root) {
                    return Err(disk_low());
                }
                if self.total > 0 {
                    let [copied, total] = [self.growth.min(self.total), self.total].map(Bytes::new);
                    (self.report)(CopyProgress { copied, total });
                }
            }
            sink(record)
        })
    }
}

fn disk_low() -> io::Error {
    io::Error::new(ErrorKind::StorageFull, "not enough disk space")
}

fn other_volumes() -> io::Error {
    io::Error::other("the source has another list of volumes")
}

#[cfg(test)]
mod tests {
    use icefield_archive::MirrorSender;
    use icefield_plan::PlannedVolume;
    use icefield_runtime::data::DataDir;
    use icefield_spec::Millis;
    use tempfile::TempDir;

    use super::*;

    struct Fixture {
        root: TempDir,
        copy: CopyDirectory,
        volumes: BTreeMap<VolumeId, StandbyVolume>,
    }

    impl Fixture {
        /// Creates a standby with a complete copy of two volumes.
        fn new() -> Self {
            let root = TempDir::new().unwrap();
            let copy = CopyDirectory::new(VolumeStore::new(DataDir::new(root.path())), StandbyId::derive(&0));
            let volume = |key: &str| {
                let original = PlannedVolume { id: VolumeId::derive(&key), epoch: Epoch::FIRST, preparation: None };
                (original.id, StandbyVolume { owner: "db/0".parse().unwrap(), key: key.parse().unwrap(), original })
            };
            let fixture = Self { root, copy, volumes: ["data", "log"].map(volume).into() };
            assert!(fixture.copy.recover().unwrap().is_none());
            fixture.receive(&fixture.round("first")).unwrap();
            fixture
        }

        /// Returns a round after which each volume has the file `rows` with this text.
        fn round(&self, text: &str) -> Vec<u8> {
            let source = TempDir::new_in(self.root.path()).unwrap();
            fs::write(source.path().join("rows"), text).unwrap();
            let mut stream = Vec::new();
            for id in self.volumes.keys() {
                write_records(&mut stream, *id, |sink| MirrorSender::new(source.path()).final_pass(sink)).unwrap();
            }
            let (after, pause) = (Millis::new(0), Millis::new(0));
            let round = Round { token: 1, after, pause, epochs: self.epochs(1), switchover: None };
            Frame::Complete(round).write(&mut stream).unwrap();
            stream
        }

        fn receive(&self, stream: &[u8]) -> io::Result<Round> {
            self.copy.receive(&self.volumes, stream, Timestamp::EPOCH, drop)
        }

        fn epochs(&self, epoch: u64) -> BTreeMap<VolumeId, Epoch> {
            self.volumes.keys().map(|id| (*id, Epoch::new(epoch))).collect()
        }

        /// Promotes the copy, and returns the text in each volume.
        fn promote(&self, epoch: u64) -> Vec<String> {
            self.copy.promote(self.copy.recover().unwrap().unwrap(), self.epochs(epoch)).unwrap();
            self.volumes.keys().map(|id| self.rows(*id)).collect()
        }

        fn rows(&self, id: VolumeId) -> String {
            fs::read_to_string(self.copy.store.dirs().volume(id).data().join("rows")).unwrap()
        }
    }

    #[test]
    fn a_cut_transfer_leaves_the_last_complete_copy() {
        let fixture = Fixture::new();
        let stream = fixture.round("second");
        for length in (0..stream.len() - 1).step_by(23) {
            assert!(fixture.receive(&stream[..length]).is_err());
        }
        assert_eq!(fixture.promote(2), ["first", "first"]);
    }

    #[test]
    fn an_interrupted_replay_is_completed() {
        let fixture = Fixture::new();
        let contents = fixture.copy.volume(*fixture.volumes.keys().last().unwrap()).join("contents");
        let away = fixture.root.path().join("away");
        fs::rename(&contents, &away).unwrap();
        fs::write(&contents, "").unwrap();
        assert!(fixture.receive(&fixture.round("second")).is_err(), "only the first volume can be written");
        fs::remove_file(&contents).unwrap();
        fs::rename(&away, &contents).unwrap();
        assert_eq!(fixture.promote(2), ["second", "second"]);
    }

    #[test]
    fn an_orphan_is_set_aside_but_a_newer_volume_stays() {
        let fixture = Fixture::new();
        fixture.promote(2);
        fixture.copy.delete().unwrap();
        fixture.copy.recover().unwrap();
        fixture.receive(&fixture.round("second")).unwrap();
        assert!(fixture.copy.promote(fixture.copy.recover().unwrap().unwrap(), fixture.epochs(2)).is_err());
        assert_eq!(fixture.promote(3), ["second", "second"]);
        let stored = fixture.copy.store.sync(&[]).unwrap().volumes;
        let aside = stored.iter().filter(|(_, stored)| stored.metadata.as_ref().unwrap().is_set_aside);
        assert_eq!(aside.map(|(id, _)| fixture.rows(*id)).collect::<Vec<_>>(), ["first", "first"]);
    }
}
