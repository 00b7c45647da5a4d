//! Incremental copies of a directory that is in use.
//!
//! *Pre-copy* passes run while a tenant writes. They copy only the contents of regular files, each inode to a numbered file in a staging
//! directory. The *final pass* runs while nothing writes. It copies the blocks that have changed since, and lists the tree. The receiver
//! builds the tree once, from that listing. So renames, hard links and changes of type or owner need no tracking, and cost no data.
//!
//! A [`MirrorSender`] produces [`MirrorRecord`]s, and a [`MirrorReceiver`] applies them. Between machines they pass through a
//! [`RecordWriter`] and a [`RecordReader`]. [`Mirror`] connects the two ends directly.
//!
//! A copy can also be kept up to date, with one final pass after another. A new sender then begins with the receiver's
//! [inventory](MirrorReceiver::inventory), so that neither end has to remember the other.

mod receiver;
mod record;
mod sender;
mod stamp;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

pub use receiver::MirrorReceiver;
pub use record::{MirrorRecord, RecordReader, RecordWriter};
pub use sender::MirrorSender;

/// The unit in which contents are compared and copied, in bytes.
const BLOCK_BYTES: u64 = 256 << 10;

/// The number of the file with the listing: an exact archive, compressed with zstd, whose regular files refer to numbered files.
const LISTING: u64 = 0;

/// The name of the finished copy in the staging directory.
const ROOT_NAME: &str = "data";

/// The first half of a block's BLAKE3 hash.
type BlockHash = [u8; 16];

/// The consumer of records.
type Sink<'a> = dyn FnMut(MirrorRecord<'_>) -> io::Result<()> + 'a;

/// An incremental copy on the same machine. All methods block.
///
/// A pass calls its `check` for each file and each block, with the bytes that it has read so far. An error from `check` ends the pass.
/// After any error, another pass may follow.
#[derive(Debug)]
pub struct Mirror {
    sender: MirrorSender,
    receiver: MirrorReceiver,
}

impl Mirror {
    /// Prepares a copy of `source` in the directory `staging`, which must be empty and open to nobody else.
    ///
    /// # Errors
    /// `staging` cannot be written.
    pub fn new(source: &Path, staging: &Path) -> io::Result<Self> {
        Ok(Self { sender: MirrorSender::new(source), receiver: MirrorReceiver::new(staging)? })
    }

    /// Copies while the source is in use; see [`MirrorSender::precopy`].
    ///
    /// # Errors
    /// A file cannot be read or written, or `check` fails.
    pub fn precopy(&mut self, check: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        self.sender.precopy(&mut |record| deliver(record, &mut self.receiver, check))
    }

    /// Copies the last changes. Nothing may write to the source meanwhile.
    ///
    /// # Errors
    /// A file cannot be read or written, or is seen to change, or `check` fails.
    pub fn final_pass(&mut self, check: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        self.sender.final_pass(&mut |record| deliver(record, &mut self.receiver, check))
    }

    /// Builds the copy; see [`MirrorReceiver::finish`]. The source may be in use again.
    ///
    /// # Errors
    /// The last pass was not a complete final pass, or a file cannot be written.
    pub fn finish(self) -> io::Result<()> {
        self.receiver.finish()
    }
}

fn deliver(
    record: MirrorRecord<'_>,
    receiver: &mut MirrorReceiver,
    check: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<()> {
    match record {
        MirrorRecord::Progress { read } => check(read),
        record => receiver.apply(record),
    }
}

fn hash_block(data: &[u8]) -> BlockHash {
    let mut hash = BlockHash::default();
    blake3::Hasher::new().update(data).finalize_xof().fill(&mut hash);
    hash
}

/// Returns the offset of the first block from `position` on that is not a hole.
fn next_data_block(file: &File, position: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(position)) {
        Ok(offset) => Ok(Some((offset - offset % BLOCK_BYTES).max(position))),
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
