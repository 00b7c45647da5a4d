//! The records of an incremental copy, and their encoding.
//!
//! A record is four little-endian 64-bit words (type, file, offset, length), followed by its data or hash. The stream ends with a
//! record of its own type and the BLAKE3 hash of everything before.

use std::io::{self, BufRead, BufWriter, ErrorKind, Write};

use super::{BLOCK_BYTES, BlockHash};

const RESIZE: u64 = 1;
const WRITE: u64 = 2;
const PUNCH_HOLE: u64 = 3;
const REMOVE: u64 = 4;
const PROGRESS: u64 = 5;
const CAUGHT_UP: u64 = 6;
const END: u64 = 7;
const HAS: u64 = 8;

/// A step of an incremental copy. Files are identified by number; offsets and sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are described above")]
pub enum MirrorRecord<'a> {
    /// Sets the size of a file, and creates it if necessary.
    Resize { file: u64, size: u64 },
    /// Writes at most one block.
    Write { file: u64, offset: u64, data: &'a [u8] },
    /// Turns a range into a hole.
    PunchHole { file: u64, offset: u64, length: u64 },
    /// Deletes a file.
    Remove { file: u64 },
    /// Reports the bytes that the current pass has read.
    Progress { read: u64 },
    /// Reports that more pre-copy passes would not shorten the final pass.
    CaughtUp,
    /// Tells a new sender that the receiver has a block with this hash.
    Has { file: u64, offset: u64, hash: BlockHash },
}

/// Encodes records as a buffered stream.
#[derive(Debug)]
pub struct RecordWriter<W: Write> {
    to: BufWriter<W>,
    checksum: blake3::Hasher,
}

impl<W: Write> RecordWriter<W> {
    /// Begins a stream.
    pub fn new(to: W) -> Self {
        Self { to: BufWriter::new(to), checksum: blake3::Hasher::new() }
    }

    /// Appends a record.
    ///
    /// # Errors
    /// The stream cannot be written.
    pub fn write(&mut self, record: MirrorRecord<'_>) -> io::Result<()> {
        match record {
            MirrorRecord::Resize { file, size } => self.append([RESIZE, file, 0, size], &[]),
            MirrorRecord::Write { file, offset, data } => self.append([WRITE, file, offset, data.len() as u64], data),
            MirrorRecord::PunchHole { file, offset, length } => self.append([PUNCH_HOLE, file, offset, length], &[]),
            MirrorRecord::Remove { file } => self.append([REMOVE, file, 0, 0], &[]),
            MirrorRecord::Progress { read } => self.append([PROGRESS, 0, 0, read], &[]),
            MirrorRecord::CaughtUp => self.append([CAUGHT_UP, 0, 0, 0], &[]),
            MirrorRecord::Has { file, offset, hash } => self.append([HAS, file, offset, 0], &hash),
        }
    }

    /// Sends the buffered records.
    ///
    /// # Errors
    /// The stream cannot be written.
    pub fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }

    /// Ends the stream with its checksum.
    ///
    /// # Errors
    /// The stream cannot be written.
    pub fn finish(mut self) -> io::Result<()> {
        self.append([END, 0, 0, 0], &[])?;
        self.to.write_all(self.checksum.finalize().as_bytes())?;
        self.flush()
    }

    fn append(&mut self, header: [u64; 4], data: &[u8]) -> io::Result<()> {
        for part in [header.map(u64::to_le_bytes).as_flattened(), data] {
            self.checksum.update(part);
            self.to.write_all(part)?;
        }
        Ok(())
    }
}

/// Decodes an untrusted stream of records.
#[derive(Debug)]
pub struct RecordReader<R> {
    from: R,
    checksum: blake3::Hasher,
    data: Vec<u8>,
}

impl<R: BufRead> RecordReader<R> {
    /// Begins to read a stream. Nothing after its end is consumed.
    pub fn new(from: R) -> Self {
        Self { from, checksum: blake3::Hasher::new(), data: vec![0; BLOCK_BYTES as usize] }
    }

    /// Returns the next record; `None` at the end of a stream whose checksum is right.
    ///
    /// # Errors
    /// The stream is unreadable, truncated or corrupt.
    pub fn read(&mut self) -> io::Result<Option<MirrorRecord<'_>>> {
        let mut header = [[0; 8]; 4];
        self.from.read_exact(header.as_flattened_mut())?;
        self.checksum.update(header.as_flattened());
        let [kind, file, offset, length] = header.map(u64::from_le_bytes);
        Ok(Some(match kind {
            RESIZE => MirrorRecord::Resize { file, size: length },
            WRITE if length <= BLOCK_BYTES => {
                let data = &mut self.data[..length as usize];
                self.from.read_exact(data)?;
                self.checksum.update(data);
                MirrorRecord::Write { file, offset, data }
            }
            PUNCH_HOLE => MirrorRecord::PunchHole { file, offset, length },
            REMOVE => MirrorRecord::Remove { file },
            PROGRESS => MirrorRecord::Progress { read: length },
            CAUGHT_UP => MirrorRecord::CaughtUp,
            HAS => {
                let mut hash = BlockHash::default();
                self.from.read_exact(&mut hash)?;
                self.checksum.update(&hash);
                MirrorRecord::Has { file, offset, hash }
            }
            END => {
                let mut checksum = [0; blake3::OUT_LEN];
                self.from.read_exact(&mut checksum)?;
                if self.checksum.finalize() != checksum {
                    return Err(io::Error::new(ErrorKind::InvalidData, "the stream is corrupt: checksum mismatch"));
                }
                return Ok(None);
            }
            _ => return Err(io::Error::new(ErrorKind::InvalidData, "the stream is corrupt: invalid record")),
        }))
    }
}
