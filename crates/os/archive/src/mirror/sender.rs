use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use icefield_fs::untrusted::Handle;

use super::stamp::{SETTLE_TIME, Stamp, StampCheck};
use super::{BLOCK_BYTES, BlockHash, LISTING, MirrorRecord, ROOT_NAME, Sink, hash_block, next_data_block};
use crate::exact::pack_with_contents;

/// The maximum number of passes in one [`MirrorSender::precopy`].
const MAX_PASSES: usize = 5;
/// The bytes that a pass may read and still be too short for another one to pay off.
const SHORT_PASS_BYTES: u64 = 8 << 20;
/// The maximum number of files and blocks together. Each takes about 100 bytes of memory.
const MAX_TRACKED: usize = 16 << 20;
/// The unit of holes, in bytes.
const PAGE_BYTES: usize = 4096;

/// The hash of a block whose content at the receiver is unknown.
const UNKNOWN: BlockHash = [0; 16];

/// The sending end of an incremental copy. It remembers what the receiver has, also after a pass has failed. All methods block.
#[derive(Debug)]
pub struct MirrorSender {
    source: PathBuf,
    pub(super) settle_time: Duration,
    /// The regular files. A reused inode is like a file that was overwritten.
    files: BTreeMap<Inode, SentFile>,
    /// The numbers of `files`.
    numbers: BTreeSet<u64>,
    /// The numbers of the files that the receiver has from an earlier sender or of a deleted file. A pass uses or removes them.
    inherited: BTreeSet<u64>,
    /// The blocks that the receiver has, by file number and offset. All others are holes.
    blocks: BTreeMap<(u64, u64), BlockHash>,
    /// The number of the current pass.
    pass: u64,
    /// The bytes that the current pass has read.
    read: u64,
}

/// The identity of a file. The device of the root counts as 0, because each snapshot of a subvolume has another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Inode {
    device: u64,
    number: u64,
}

impl Inode {
    fn of(file: &Metadata, root: &Handle) -> Self {
        Self { device: file.dev() ^ root.metadata().dev(), number: file.ino() }
    }
}

#[derive(Debug, Clone, Copy)]
struct SentFile {
    number: u64,
    /// The last pass that has seen the file.
    pass: u64,
    /// The file's stamp in that pass.
    stamp: Stamp,
    /// True if the receiver has the file's content for as long as the stamp stays the same.
    is_settled: bool,
}

impl MirrorSender {
    /// Prepares a copy of the directory `source`, in which a tenant may do anything.
    pub fn new(source: &Path) -> Self {
        Self {
            source: source.to_owned(),
            settle_time: SETTLE_TIME,
            files: BTreeMap::new(),
            numbers: BTreeSet::from([LISTING]),
            inherited: BTreeSet::new(),
            blocks: BTreeMap::new(),
            pass: 0,
            read: 0,
        }
    }

    /// Takes note of a record of the receiver's [inventory](super::MirrorReceiver::inventory). All must come before the first pass.
    ///
    /// # Errors
    /// There are too many.
    pub fn inherit(&mut self, record: MirrorRecord<'_>) -> io::Result<()> {
        match record {
            MirrorRecord::Resize { file, .. } if file != LISTING => drop(self.inherited.insert(file)),
            MirrorRecord::Has { file, offset, hash } => drop(self.blocks.insert((file, offset), hash)),
            _ => {}
        }
        self.report_progress(&mut |_| Ok(()))
    }

    /// Sends the contents of files while they are in use, in passes, until a pass is short or hardly shorter than the one before.
    ///
    /// # Errors
    /// A file cannot be read, the directory is too large or too deep, or `sink` fails.
    pub fn precopy(&mut self, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut before = u64::MAX;
        for _ in 0..MAX_PASSES {
            let root = Handle::open(&self.source)?;
            self.send_changes(&root, Some(&StampCheck::new(&root, SystemTime::now(), self.settle_time)), sink)?;
            if self.read <= SHORT_PASS_BYTES || self.read > before / 4 * 3 {
                break;
            }
            before = self.read;
        }
        Ok(())
    }

    /// Sends the last changes and the listing of the tree. Nothing may write to the source meanwhile.
    ///
    /// # Errors
    /// Those of [`Self::precopy`], or a file is seen to change.
    pub fn final_pass(&mut self, sink: &mut Sink<'_>) -> io::Result<()> {
        let root = Handle::open(&self.source)?;
        self.send_changes(&root, None, sink)?;
        self.send_listing(&self.source, &root, sink)
    }

    /// Runs a final pass over a btrfs snapshot of the source, which was begun at the time `taken`. The source may be in use.
    ///
    /// # Errors
    /// Those of [`Self::precopy`].
    pub fn snapshot_pass(&mut self, snapshot: &Path, taken: SystemTime, sink: &mut Sink<'_>) -> io::Result<()> {
        let root = Handle::open(snapshot)?;
        self.send_changes(&root, Some(&StampCheck::new(&root, taken, self.settle_time)), sink)?;
        self.send_listing(snapshot, &root, sink)
    }

    fn send_listing(&self, directory: &Path, root: &Handle, sink: &mut Sink<'_>) -> io::Result<()> {
        let number_of = |file: &Metadata| {
            let sent = self.files.get(&Inode::of(file, root)).filter(|sent| sent.stamp == Stamp::of(file));
            sent.map(|sent| sent.number).ok_or_else(|| io::Error::other("a process still writes to the file"))
        };
        // An entry takes 1.5 KiB, nearly all of it padding.
        let mut listing = zstd::Encoder::new(ListingWriter { sink, offset: 0, read: self.read }, 1)?;
        pack_with_contents(&[(ROOT_NAME, directory)], Some(&number_of), &mut listing)?;
        listing.finish().map(drop)
    }

    /// Runs a pass over all regular files. A final pass has no `stamps`: it must not wait for the disk.
    fn send_changes(&mut self, root: &Handle, stamps: Option<&StampCheck<'_>>, sink: &mut Sink<'_>) -> io::Result<()> {
        self.pass += 1;
        self.read = 0;
        sink(MirrorRecord::Resize { file: LISTING, size: 0 })?;
        for entry in root.walk()? {
            let (path, file) = entry?;
            self.report_progress(sink)?;
            if !file.metadata().is_file() {
                continue;
            }
            match self.send_if_changed(&path, &file, Inode::of(file.metadata(), root), stamps, sink) {
                // The tenant holds a lease on the file. A later pass gets it.
                Err(error) if error.kind() == ErrorKind::WouldBlock && stamps.is_some() => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
                Ok(()) => {}
            }
        }
        for (_, SentFile { number, .. }) in self.files.extract_if(.., |_, sent| sent.pass != self.pass) {
            self.numbers.remove(&number);
            self.inherited.insert(number);
        }
        while let Some(number) = self.inherited.first().copied() {
            // If this fails, the receiver may or may not have the file.
            self.blocks.range_mut((number, 0)..(number, u64::MAX)).for_each(|(_, hash)| *hash = UNKNOWN);
            sink(MirrorRecord::Remove { file: number })?;
            self.blocks.extract_if((number, 0)..(number, u64::MAX), |_, _| true).for_each(drop);
            self.inherited.remove(&number);
        }
        Ok(())
    }

    /// Returns a free number for a new file. It follows from the path, so that the file inherits what an earlier sender has copied there.
    fn new_number(&mut self, path: &Path) -> u64 {
        let hash = hash_block(path.as_os_str().as_encoded_bytes());
        let mut number = u128::from_le_bytes(hash) as u64;
        while !self.numbers.insert(number) {
            number = number.wrapping_add(1);
        }
        self.inherited.remove(&number);
        number
    }

    fn send_if_changed(
        &mut self,
        path: &Path,
        file: &Handle,
        inode: Inode,
        stamps: Option<&StampCheck<'_>>,
        sink: &mut Sink<'_>,
    ) -> io::Result<()> {
        let metadata = file.metadata();
        let stamp = Stamp::of(metadata);
        let number = match self.files.get_mut(&inode) {
            // Another hard link has led to it.
            Some(sent) if sent.pass == self.pass => return Ok(()),
            Some(sent) if sent.is_settled && sent.stamp == stamp => {
                sent.pass = self.pass;
                return Ok(());
            }
            Some(sent) => sent.number,
            None => self.new_number(path),
        };
        let unsettled = SentFile { number, pass: self.pass, stamp, is_settled: false };
        self.files.insert(inode, unsettled);
        let is_settled = stamps.is_some_and(|stamps| stamps.is_reliable(metadata));
        self.send_content(number, &file.read()?, metadata, sink)?;
        self.files.insert(inode, SentFile { is_settled, ..unsettled });
        Ok(())
    }

    /// Sends the blocks of a file that differ from the receiver's.
    fn send_content(&mut self, number: u64, file: &File, metadata: &Metadata, sink: &mut Sink<'_>) -> io::Result<()> {
        let size = metadata.len();
        let is_sparse = metadata.blocks().saturating_mul(512) < size;
        let mut buffer = vec![0; size.min(BLOCK_BYTES) as usize];
        let mut position = 0;
        while let Some(offset) = next_data_block(file, position)?.filter(|offset| *offset < size) {
            self.discard_blocks(number, position..offset, sink)?;
            let block = &mut buffer[..(size - offset).min(BLOCK_BYTES) as usize];
            match file.read_exact_at(block, offset) {
                // It was truncated meanwhile, so its stamp has changed.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                read => read?,
            }
            self.send_block(number, offset, block, is_sparse, sink)?;
            self.read += block.len() as u64;
            self.report_progress(sink)?;
            position = offset + BLOCK_BYTES;
        }
        self.discard_blocks(number, position..u64::MAX, sink)?;
        // This comes last, so that it cuts off nothing that `blocks` still describes.
        sink(MirrorRecord::Resize { file: number, size })
    }

    fn send_block(
        &mut self,
        file: u64,
        offset: u64,
        data: &[u8],
        is_sparse: bool,
        sink: &mut Sink<'_>,
    ) -> io::Result<()> {
        let hash = hash_block(data);
        if self.blocks.get(&(file, offset)) == Some(&hash) {
            return Ok(());
        }
        let had_data = self.blocks.insert((file, offset), UNKNOWN).is_some();
        let is_zero = |page: &[u8]| *page == [0; PAGE_BYTES][..page.len()];
        if is_sparse && data.chunks(PAGE_BYTES).any(is_zero) {
            if had_data {
                sink(MirrorRecord::PunchHole { file, offset, length: BLOCK_BYTES })?;
            }
            let pages = (offset..).step_by(PAGE_BYTES).zip(data.chunks(PAGE_BYTES));
            for (offset, data) in pages.filter(|(_, page)| !is_zero(page)) {
                sink(MirrorRecord::Write { file, offset, data })?;
            }
        } else {
            sink(MirrorRecord::Write { file, offset, data })?;
        }
        self.blocks.insert((file, offset), hash);
        Ok(())
    }

    /// Turns the receiver's blocks at these offsets into holes.
    fn discard_blocks(&mut self, file: u64, offsets: Range<u64>, sink: &mut Sink<'_>) -> io::Result<()> {
        while let Some((&(_, offset), hash)) = self.blocks.range_mut((file, offsets.start)..(file, offsets.end)).next()
        {
            *hash = UNKNOWN;
            sink(MirrorRecord::PunchHole { file, offset, length: BLOCK_BYTES })?;
            self.blocks.remove(&(file, offset));
            self.report_progress(sink)?;
        }
        Ok(())
    }

    /// Gives `sink` a chance to end the pass, and enforces the limit on memory.
    fn report_progress(&self, sink: &mut Sink<'_>) -> io::Result<()> {
        if self.files.len() + self.inherited.len() + self.blocks.len() > MAX_TRACKED {
            return Err(io::Error::other(
                "too much data for an incremental copy: the limit is 4 TiB or 8 million files",
            ));
        }
        sink(MirrorRecord::Progress { read: self.read })
    }
}

/// Sends what is written to it as the content of the listing.
struct ListingWriter<'a, 'b> {
    sink: &'a mut Sink<'b>,
    offset: u64,
    read: u64,
}

impl Write for ListingWriter<'_, '_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(BLOCK_BYTES as usize)];
        let sent = (self.sink)(MirrorRecord::Progress { read: self.read })
            .and_then(|()| (self.sink)(MirrorRecord::Write { file: LISTING, offset: self.offset, data }));
        // `write_all` would retry for ever if the sink cancelled with this kind.
        sent.map_err(|error| if error.kind() == ErrorKind::Interrupted { io::Error::other(error) } else { error })?;
        self.offset += data.len() as u64;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
