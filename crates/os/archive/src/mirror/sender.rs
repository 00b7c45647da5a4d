use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_fs::untrusted::Handle;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::stamp::{SETTLE_TIME, Stamp, StampCheck};
use super::{BLOCK_BYTES, LISTING, MirrorRecord, ROOT_NAME};
use crate::exact::pack_with_contents;

/// The maximum number of passes in one [`MirrorSender::precopy`].
const MAX_PASSES: usize = 5;
/// The bytes that a pass may read and still be too short for another one to pay off.
const SHORT_PASS_BYTES: u64 = 8 << 20;
/// The maximum number of files and blocks together. Each takes about 100 bytes of memory.
const MAX_TRACKED: usize = 16 << 20;
/// The unit of holes, in bytes.
const PAGE_BYTES: usize = 4096;

/// The consumer of records.
type Sink<'a> = dyn FnMut(MirrorRecord<'_>) -> io::Result<()> + 'a;

/// The first half of a block's BLAKE3 hash.
type BlockHash = [u8; 16];

/// The hash of a block whose content at the receiver is unknown.
const UNKNOWN: BlockHash = [0; 16];

/// The sending end of an incremental copy. It remembers what the receiver has, also after a pass has failed. All methods block.
#[derive(Debug)]
pub struct MirrorSender {
    source: PathBuf,
    pub(super) settle_time: Duration,
    /// The regular files, by device and inode. A reused inode is like a file that was overwritten.
    files: BTreeMap<(u64, u64), SentFile>,
    /// The blocks that the receiver has, by file number and offset. All others are holes.
    blocks: BTreeMap<(u64, u64), BlockHash>,
    last_file: u64,
    /// The number of the current pass.
    pass: u64,
    /// The bytes that the current pass has read.
    read: u64,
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
            blocks: BTreeMap::new(),
            last_file: LISTING,
            pass: 0,
            read: 0,
        }
    }

    /// Sends the contents of files while they are in use, in passes, until a pass is short or hardly shorter than the one before.
    ///
    /// # Errors
    /// A file cannot be read, the directory is too large or too deep, or `sink` fails.
    pub fn precopy(&mut self, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut before = u64::MAX;
        for _ in 0..MAX_PASSES {
            let root = Handle::open(&self.source)?;
            self.send_changes(&root, Some(&StampCheck::new(&root, self.settle_time)), sink)?;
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
        self.send_changes(&Handle::open(&self.source)?, None, sink)?;
        let number_of = |file: &Metadata| {
            let sent = self.files.get(&(file.dev(), file.ino())).filter(|sent| sent.stamp == Stamp::of(file));
            sent.map(|sent| sent.number).ok_or_else(|| io::Error::other("a process still writes to the file"))
        };
        let listing = BufWriter::with_capacity(64 << 10, ListingWriter { sink, offset: 0, read: self.read });
        pack_with_contents(&[(ROOT_NAME, &self.source)], Some(&number_of), listing)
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
            match self.send_if_changed(&file, stamps, sink) {
                // The tenant holds a lease on the file. A later pass gets it.
                Err(error) if error.kind() == ErrorKind::WouldBlock && stamps.is_some() => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
                Ok(()) => {}
            }
        }
        for (_, SentFile { number, .. }) in self.files.extract_if(.., |_, sent| sent.pass != self.pass) {
            self.blocks.extract_if((number, 0)..(number, u64::MAX), |_, _| true).for_each(drop);
            sink(MirrorRecord::Remove { file: number })?;
        }
        Ok(())
    }

    fn send_if_changed(
        &mut self,
        file: &Handle,
        stamps: Option<&StampCheck<'_>>,
        sink: &mut Sink<'_>,
    ) -> io::Result<()> {
        let metadata = file.metadata();
        let inode = (metadata.dev(), metadata.ino());
        let stamp = Stamp::of(metadata);
        let number = match self.files.get_mut(&inode) {
            // Another hard link has led to it.
            Some(sent) if sent.pass == self.pass => return Ok(()),
            Some(sent) if sent.is_settled && sent.stamp == stamp => {
                sent.pass = self.pass;
                return Ok(());
            }
            Some(sent) => sent.number,
            None => {
                self.last_file += 1;
                self.last_file
            }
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
        let mut hash = UNKNOWN;
        blake3::Hasher::new().update(data).finalize_xof().fill(&mut hash);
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
        if self.files.len() + self.blocks.len() > MAX_TRACKED {
            return Err(io::Error::other(
                "too much data for an incremental copy: the limit is 4 TiB or 8 million files",
            ));
        }
        sink(MirrorRecord::Progress { read: self.read })
    }
}

/// Returns the offset of the first block from `position` on that is not a hole.
fn next_data_block(file: &File, position: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(position)) {
        Ok(offset) => Ok(Some((offset - offset % BLOCK_BYTES).max(position))),
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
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
