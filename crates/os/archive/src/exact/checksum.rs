use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::rc::Rc;

use blake3::{Hash, Hasher};
use tar::{Builder, Entry, EntryType, Header};

use crate::records::{self, Records, TAR_BLOCK_BYTES};

/// The prefix of the checksum comment.
const COMMENT_PREFIX: &str = "icefield blake3 ";

/// The maximum number of bytes that the headers of one entry may have. Attributes and paths need far less.
const MAX_HEADER_BYTES: usize = 4 << 20;

/// Writes bytes and computes their checksum.
pub(super) struct ChecksumWriter<W> {
    to: W,
    hasher: Hasher,
}

impl<W: Write> ChecksumWriter<W> {
    pub(super) fn new(to: W) -> Self {
        Self { to, hasher: Hasher::new() }
    }
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Adds the checksum of everything so far, including the header of its own entry.
pub(super) fn append_checksum(archive: &mut Builder<ChecksumWriter<impl Write>>) -> io::Result<()> {
    let record = |hash: Hash| {
        let text = format!(" comment={COMMENT_PREFIX}{hash}\n");
        // The length counts itself, which takes two digits here.
        format!("{}{text}", text.len() + 2)
    };
    let mut header = Header::new_ustar();
    header.set_path("pax_global_header")?;
    header.set_entry_type(EntryType::XGlobalHeader);
    header.set_mode(0o644);
    header.set_size(record(Hash::from_bytes([0; 32])).len() as u64);
    header.set_cksum();
    let mut hasher = archive.get_ref().hasher.clone();
    let hash = hasher.update(header.as_bytes()).finalize();
    archive.append(&header, record(hash).as_bytes())
}

/// Reads an archive, computes its checksum, and keeps the headers of the current entry.
pub(super) struct ChecksumReader<R> {
    from: R,
    state: Rc<RefCell<ReadState>>,
}

/// The state of a [`ChecksumReader`], shared with the code that reads the entries.
#[derive(Default)]
pub(super) struct ReadState {
    hasher: Hasher,
    /// The number of bytes that were read.
    position: u64,
    /// True while headers are read, and not the content of an entry.
    reads_headers: bool,
    /// The headers of the current entry, preceded by the previous entry's padding.
    headers: Vec<u8>,
    /// The archive offset of `headers`.
    start: u64,
    /// True after an error or the end of the archive.
    failed: bool,
}

impl<R: Read> ChecksumReader<R> {
    pub(super) fn new(from: R) -> (Self, Rc<RefCell<ReadState>>) {
        let state = Rc::new(RefCell::new(ReadState::default()));
        (Self { from, state: Rc::clone(&state) }, state)
    }
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state.borrow_mut();
        let read = self.from.read(buffer).inspect_err(|_| state.failed = true)?;
        state.failed |= read == 0 && !buffer.is_empty();
        state.hasher.update(&buffer[..read]);
        state.position += read as u64;
        if state.reads_headers {
            if state.headers.len() + read > MAX_HEADER_BYTES {
                return Err(io::Error::other("entry headers are too large"));
            }
            state.headers.extend_from_slice(&buffer[..read]);
        }
        Ok(read)
    }
}

impl ReadState {
    /// Buffers input until [`Self::begin_content`]. The size is capped, because the tar library buffers it too.
    pub(super) fn begin_headers(&mut self) {
        self.reads_headers = true;
        self.start = self.position;
        self.headers.clear();
    }

    /// Ends the headers of an entry, and returns its extended records.
    pub(super) fn begin_content(&mut self) -> Records {
        self.reads_headers = false;
        // The library splits records at the ends of lines, which attributes may contain.
        let rest = usize::try_from(self.start.next_multiple_of(TAR_BLOCK_BYTES as u64) - self.start).unwrap_or(0);
        records::read(self.headers.get(rest..).unwrap_or_default())
    }

    /// Returns true if the archive could not be read any further.
    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Returns the checksum of everything that was read so far.
    pub(super) fn sum(&self) -> Hash {
        self.hasher.finalize()
    }
}

/// Returns the checksum in a global header; `None` if it has none of ours.
pub(super) fn read_checksum(entry: &mut Entry<'_, impl Read>) -> io::Result<Option<Hash>> {
    let mut record = String::new();
    if entry.take(MAX_HEADER_BYTES as u64).read_to_string(&mut record).is_err() {
        return Ok(None);
    }
    let hash = record.split_once(COMMENT_PREFIX).and_then(|(_, rest)| Hash::from_hex(rest.trim_end()).ok());
    Ok(hash)
}
