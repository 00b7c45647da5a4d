//! Simulated disks. A crash loses data that was not synced.

mod file;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_raft::{Disk, DiskFile, DiskLock};
use parking_lot::{Mutex, MutexGuard};

use crate::rng::Rng;
use file::SimFile;

/// The disk of one server from a start to the next crash. Writes after the crash are lost.
#[derive(Debug)]
pub(crate) struct SimDisk {
    files: Mutex<BTreeMap<String, Arc<SimFile>>>,
    latency: Duration,
    full: AtomicBool,
    honest: bool,
}

impl SimDisk {
    /// The numbers of free bytes on a normal disk and on a nearly full one.
    const FREE: (u64, u64) = (1 << 30, 1 << 20);

    /// Creates an empty disk on which each write takes `latency`. If it is not honest, it reports syncs that it has not
    /// done.
    pub(crate) fn new(latency: Duration, honest: bool) -> Self {
        Self { files: Mutex::default(), latency, full: AtomicBool::new(false), honest }
    }

    /// Returns the disk with the data that survives a crash.
    pub(crate) fn after_crash(&self, rng: &mut Rng, latency: Duration) -> Self {
        let left = |(name, file): (&String, &Arc<SimFile>)| {
            (name.clone(), Arc::new(SimFile::new(file.after_crash(rng), self.honest)))
        };
        let files = Mutex::new(self.files().iter().map(left).collect());
        Self { files, latency, full: AtomicBool::new(false), honest: self.honest }
    }

    /// Makes the disk nearly full, or gives it space again.
    pub(crate) fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Arc<SimFile>>> {
        self.files.lock()
    }
}

/// The lock on a disk. It always succeeds, because each simulated disk belongs to one server.
#[derive(Debug)]
struct AlwaysLocked;

impl DiskLock for AlwaysLocked {}

impl Disk for SimDisk {
    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("/simulated").join(name)
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(self.files().get(name).map(|file| file.length() as u64))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.files().get(name).map(|file| file.now()))
    }

    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let file = SimFile::new(content.to_vec(), self.honest);
        self.files().insert(name.to_owned(), Arc::new(file));
        Ok(())
    }

    fn overwrite_unsynced(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let new = || Arc::new(SimFile::new(Vec::new(), self.honest));
        let file = Arc::clone(self.files().entry(name.to_owned()).or_insert_with(new));
        file.write_at(0, content)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn DiskFile>> {
        let length = usize::try_from(length).map_err(|_| io::ErrorKind::StorageFull)?;
        let file = Arc::new(SimFile::new(vec![0; length], self.honest));
        self.files().insert(name.to_owned(), Arc::clone(&file));
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.files().get(name).cloned();
        file.map(|file| file as Arc<dyn DiskFile>).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn lock(&self) -> io::Result<Box<dyn DiskLock>> {
        Ok(Box::new(AlwaysLocked))
    }

    fn free(&self) -> io::Result<u64> {
        let (plenty, little) = Self::FREE;
        Ok(if self.full.load(Ordering::Relaxed) { little } else { plenty })
    }

    fn reserve(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn release(&self) -> io::Result<()> {
        Ok(())
    }

    fn latency(&self) -> Duration {
        self.latency
    }

    /// Returns a small size, so that a run has many log files.
    fn log_file(&self) -> u64 {
        32 << 10
    }
}
