//! Read-only access to a local Nix store. Paths are discovered by listing the store directory, metadata comes from the `nix` CLI, and NARs
//! are serialized on the fly.

mod index;
mod query;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::index::Index;
pub use self::query::{Nix, QueryError};
use crate::blocking_permit::BlockingPermit;
use crate::directory::FileStamp;
use crate::hash::{Hash, Hasher};
use crate::nar::{Sink, pack};
use crate::narinfo::NarInfo;
use crate::store_path::{PathHash, StoreDir};

/// The number of paths whose narinfos are kept in memory.
const NARINFO_CACHE_SIZE: usize = 20_000;
/// The chunk size for streaming a NAR, in bytes.
const CHUNK_SIZE: usize = 256 << 10;
/// The number of chunks buffered for a client that is slower than the disk.
const BUFFERED_CHUNKS: usize = 2;
/// The size in bytes from which a file is read by the thread that sends it, if many NARs are being sent.
const INLINE_READ_SIZE: u64 = 256 << 10;

/// A Nix store.
#[derive(Debug)]
pub struct NixStore {
    nix: Arc<Nix>,
    dir: StoreDir,
    /// The physical store directory.
    real: PathBuf,
    index: Mutex<Index>,
    narinfo_cache: Mutex<HashMap<PathHash, Arc<StoreEntry>>>,
}

/// The cached metadata of a store path.
#[derive(Debug)]
pub(crate) struct StoreEntry {
    pub(crate) info: Arc<NarInfo>,
    stamp: FileStamp,
    /// True if the NAR's hash was verified since the path was found.
    verified: AtomicBool,
}

impl NixStore {
    /// Creates a store whose paths have names in `dir` and whose files are in the directory `real`.
    pub fn new(nix: Nix, dir: StoreDir, real: PathBuf) -> Self {
        Self { nix: Arc::new(nix), dir, real, index: Mutex::default(), narinfo_cache: Mutex::default() }
    }

    /// Clears the in-memory caches.
    pub(crate) fn forget(&self) {
        *self.index.lock() = Index::default();
        *self.narinfo_cache.lock() = HashMap::new();
    }

    /// Returns the physical location of a store path.
    pub(crate) fn real_path(&self, info: &NarInfo) -> PathBuf {
        self.real.join(info.path.as_str())
    }

    /// Returns the metadata of a path, or `None` if the store does not have the complete path.
    pub(crate) async fn narinfo(self: &Arc<Self>, hash: PathHash) -> Result<Option<Arc<StoreEntry>>, QueryError> {
        let this = Arc::clone(self);
        let looked_up = {
            let known = self.narinfo_cache.lock().get(&hash).cloned();
            match known {
                // A path that was removed and added again may have other contents.
                Some(known) if self.stamp(&known.info).is_some_and(|stamp| stamp == known.stamp) => {
                    return Ok(Some(known));
                }
                _ => tokio::task::spawn_blocking(move || this.index.lock().find(&this.real, hash))
                    .await
                    .unwrap_or_else(|_| Err(io::Error::other("lookup was cancelled")))?,
            }
        };
        let Some(path) = looked_up else { return Ok(None) };
        let Some(mut info) = self.nix.info(&self.dir, path).await? else { return Ok(None) };
        info.url = format!("nar/{}.nar?hash={hash}", info.nar_hash.base32());
        let Some(stamp) = self.stamp(&info) else { return Ok(None) };
        let found = Arc::new(StoreEntry { info: Arc::new(info), stamp, verified: AtomicBool::new(false) });
        let mut narinfo_cache = self.narinfo_cache.lock();
        if narinfo_cache.len() >= NARINFO_CACHE_SIZE {
            narinfo_cache.clear();
        }
        narinfo_cache.insert(hash, Arc::clone(&found));
        Ok(Some(found))
    }

    fn stamp(&self, info: &NarInfo) -> Option<FileStamp> {
        std::fs::symlink_metadata(self.real_path(info)).ok().as_ref().map(FileStamp::from)
    }

    /// Streams the byte range `from..to` of a path's NAR. If the NAR does not match the hash that the store recorded, an error replaces the
    /// last chunk.
    ///
    /// With `ahead`, one thread reads the next chunk while another one sends the chunk before. That is faster for a single client. If there
    /// are more clients than CPUs, the thread that sends a file should read it as well.
    pub(crate) fn nar(
        self: &Arc<Self>,
        found: Arc<StoreEntry>,
        Range { start: from, end: to }: Range<u64>,
        ahead: bool,
        permit: BlockingPermit,
    ) -> mpsc::Receiver<io::Result<Part>> {
        let (parts, receiver) = mpsc::channel(BUFFERED_CHUNKS);
        let this = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let path = this.real_path(&found.info);
            let whole = from == 0 && to == found.info.nar_size;
            let sent = if whole {
                let mut sender = Sender::new(&parts, &permit, from..to, !found.verified.load(Ordering::Relaxed), ahead);
                pack(&path, &mut sender).and_then(|()| sender.finish(&found))
            } else {
                // The hash covers the whole NAR, so all of it must be read before a part can be sent.
                found.verify(&path).and_then(|()| {
                    let mut sender = Sender::new(&parts, &permit, from..to, false, ahead);
                    pack(&path, &mut sender).and_then(|()| sender.finish(&found))
                })
            };
            if let Err(error) = sent {
                tracing::warn!(%error, path = %path.display(), "NAR transfer aborted");
                // If the channel is full, the client sees a truncated body instead.
                drop(parts.try_send(Err(error)));
            }
        });
        receiver
    }
}

/// A part of a NAR that is ready to be sent.
#[derive(Debug)]
pub(crate) enum Part {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A range of a file.
    File(File, Range<u64>),
}

impl StoreEntry {
    /// Reads the path and compares it with its hash, unless that was done before.
    fn verify(&self, path: &std::path::Path) -> io::Result<()> {
        struct Hashing(Hasher, u64);
        impl Sink for Hashing {
            fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
                self.0.update(bytes);
                self.1 += bytes.len() as u64;
                Ok(())
            }
        }
        if !self.verified.load(Ordering::Relaxed) {
            let mut hashing = Hashing(Hasher::default(), 0);
            pack(path, &mut hashing)?;
            self.compare(hashing.0.finish(), hashing.1)?;
        }
        Ok(())
    }

    fn compare(&self, hash: Hash, size: u64) -> io::Result<()> {
        if (hash, size) != (self.info.nar_hash, self.info.nar_size) {
            let message = format!(
                "{} is corrupt: its NAR has {size} bytes with hash {hash}, expected {} bytes with hash {}; confirm with `nix-store \
                 --verify-path`, and try `nix-store --repair-path`",
                self.info.path, self.info.nar_size, self.info.nar_hash
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.verified.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Sends a NAR, or a part of one, in chunks.
struct Sender<'a> {
    parts: &'a mpsc::Sender<io::Result<Part>>,
    permit: &'a BlockingPermit,
    chunk: Vec<u8>,
    at: u64,
    range: Range<u64>,
    hasher: Option<Hasher>,
    ahead: bool,
}

impl<'a> Sender<'a> {
    fn new(
        parts: &'a mpsc::Sender<io::Result<Part>>,
        permit: &'a BlockingPermit,
        range: Range<u64>,
        hash: bool,
        ahead: bool,
    ) -> Self {
        Self {
            parts,
            permit,
            chunk: Vec::with_capacity(CHUNK_SIZE),
            at: 0,
            range,
            hasher: hash.then(Hasher::default),
            ahead,
        }
    }

    /// Returns the requested part of the next `length` bytes, relative to the current position.
    fn requested_range(&self, length: u64) -> Range<u64> {
        let within = |at: u64| at.clamp(self.at, self.at + length) - self.at;
        within(self.range.start)..within(self.range.end.max(self.range.start))
    }

    fn send_chunk(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_SIZE));
        self.send_part(Part::Bytes(chunk.into()))
    }

    fn send_part(&self, part: Part) -> io::Result<()> {
        self.permit.send(self.parts, Ok(part))
    }

    /// Verifies the NAR hash, then sends the last chunk.
    fn finish(mut self, found: &StoreEntry) -> io::Result<()> {
        match self.hasher.take() {
            Some(hasher) => found.compare(hasher.finish(), self.at)?,
            None if self.at != found.info.nar_size => return Err(io::Error::other("NAR size has changed")),
            None => {}
        }
        if self.chunk.is_empty() { Ok(()) } else { self.send_chunk() }
    }
}

impl Sink for Sender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(hasher) = &mut self.hasher {
            hasher.update(bytes);
        }
        let requested_range = self.requested_range(bytes.len() as u64);
        self.at += bytes.len() as u64;
        let place = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        let mut requested_range = &bytes[place(requested_range.start)..place(requested_range.end)];
        while !requested_range.is_empty() {
            // A full chunk is sent only when more data follows, so the last one waits until the whole NAR is verified.
            if self.chunk.len() == CHUNK_SIZE {
                self.send_chunk()?;
            }
            let (now, rest) = requested_range.split_at(requested_range.len().min(CHUNK_SIZE - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            requested_range = rest;
        }
        Ok(())
    }

    fn skip(&mut self, length: u64) -> bool {
        let unwanted = self.hasher.is_none() && self.requested_range(length).is_empty();
        if unwanted {
            self.at += length;
        }
        unwanted
    }

    fn file(&mut self, file: File, length: u64) -> io::Result<Option<File>> {
        if self.hasher.is_some() || self.ahead || length < INLINE_READ_SIZE {
            return Ok(Some(file));
        }
        if !self.chunk.is_empty() {
            self.send_chunk()?;
        }
        let requested_range = self.requested_range(length);
        self.at += length;
        self.send_part(Part::File(file, requested_range))?;
        Ok(None)
    }
}
