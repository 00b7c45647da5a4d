//! The limits of a pack, which are checked while it arrives. The format is that of `gitformat-pack(5)`.
//!
//! A few bytes of a pack can expand to gigabytes, through compression or deltas that copy their base repeatedly. Each entry states its
//! expanded size, so such bombs are rejected before git spends time or memory on them.

use std::io::{self, BufRead, Write};

use flate2::{Decompress, FlushDecompress, Status};
use icefield_spec::Bytes;

use crate::PushError;

/// The maximum number of objects in a pack. Git keeps a few hundred bytes of memory for each.
const MAX_OBJECTS: u32 = 1_000_000;
/// The maximum blob size, in bytes. Git reads it as a stream.
const MAX_BLOB_SIZE: u64 = 512 << 20;
/// The maximum size of an object that git holds in memory, in bytes: a delta, its base and its result.
const MAX_DELTA_SIZE: u64 = 100 << 20;
/// The maximum size of a commit, tree or tag, in bytes.
const MAX_METADATA_SIZE: u64 = 16 << 20;

/// An expansion limit: a base allowance, a ratio to the received bytes, and a ceiling.
struct Budget(u64, u64, u64);

/// The limit for decompression. Source code shrinks to a fifth, and zeros to a thousandth.
const INFLATE_BUDGET: Budget = Budget(100 << 20, 100, 8 << 30);
/// The limit for delta expansion. A long history of large files expands to a few hundred times its pack size.
const DELTA_BUDGET: Budget = Budget(1 << 30, 500, 32 << 30);

impl Budget {
    fn allows(&self, expanded: u64, received: u64) -> bool {
        expanded <= self.0.saturating_add(received.saturating_mul(self.1)).min(self.2)
    }
}

/// Copies one pack of at most `max_size` bytes from `input` to `output`, and reads no further. Returns its number of objects.
pub(crate) fn copy_pack(input: &mut dyn BufRead, output: &mut dyn Write, max_size: Bytes) -> Result<u32, PushError> {
    let inflater = Decompress::new(true);
    let buffer = vec![0; 64 << 10];
    let mut reader = PackReader { input, output, max_size, received: 0, inflated: 0, patched: 0, inflater, buffer };
    if reader.bytes::<8>()? != *b"PACK\0\0\0\x02" {
        return Err(corrupt());
    }
    let objects = u32::from_be_bytes(reader.bytes()?);
    if objects > MAX_OBJECTS {
        return Err(PushError::rejected(format!("the push has {objects} objects; the limit is {MAX_OBJECTS}")));
    }
    for _ in 0..objects {
        reader.entry()?;
    }
    reader.bytes::<20>()?;
    Ok(objects)
}

struct PackReader<'a> {
    input: &'a mut dyn BufRead,
    output: &'a mut dyn Write,
    max_size: Bytes,
    /// The bytes so far: as received, after decompression, and as the results of deltas.
    received: u64,
    inflated: u64,
    patched: u64,
    inflater: Decompress,
    buffer: Vec<u8>,
}

impl PackReader<'_> {
    fn entry(&mut self) -> Result<(), PushError> {
        const BLOB: u8 = 3;
        const OFFSET_DELTA: u8 = 6;
        const REF_DELTA: u8 = 7;
        let [first] = self.bytes()?;
        let kind = first >> 4 & 7;
        let rest = if first & 0x80 == 0 { 0 } else { number(|| Ok(self.bytes::<1>()?[0]))? };
        let size = rest << 4 | u64::from(first & 15);
        match kind {
            BLOB => check_size("a file", size, MAX_BLOB_SIZE)?,
            OFFSET_DELTA => {
                number(|| Ok(self.bytes::<1>()?[0])).and_then(|_| check_size("a delta", size, MAX_DELTA_SIZE))?
            }
            REF_DELTA => self.bytes::<20>().and_then(|_| check_size("a delta", size, MAX_DELTA_SIZE))?,
            _ => check_size("a commit or tree", size, MAX_METADATA_SIZE)?,
        }
        let start = self.inflate(size)?;
        if kind >= OFFSET_DELTA {
            let mut bytes = start.into_iter();
            let mut next = || number(|| bytes.next().ok_or_else(corrupt));
            let base = next()?;
            let result = next()?;
            check_size("a file that is sent as a delta", base.max(result), MAX_DELTA_SIZE)?;
            // Git may have to unpack the base again for each delta.
            self.patched += base.max(result);
            if !DELTA_BUDGET.allows(self.patched, self.received) {
                return Err(expansion_error("deltas", self.patched, self.received));
            }
        }
        Ok(())
    }

    /// Inflates an entry, which must expand to `size` bytes. Returns its leading bytes.
    fn inflate(&mut self, size: u64) -> Result<Vec<u8>, PushError> {
        /// The maximum length of the two size varints in a delta header.
        const MAX_DELTA_HEADER_LEN: usize = 16;
        let mut start = Vec::new();
        self.inflater.reset(true);
        loop {
            let read = self.inflater.total_in();
            let written = self.inflater.total_out();
            let available = self.input.fill_buf()?;
            let status =
                self.inflater.decompress(available, &mut self.buffer, FlushDecompress::None).map_err(|_| corrupt())?;
            let read = self.inflater.total_in() - read;
            let written = self.inflater.total_out() - written;
            self.output.write_all(&available[..read as usize])?;
            self.input.consume(read as usize);
            self.count(read)?;
            start.extend(&self.buffer[..(written as usize).min(MAX_DELTA_HEADER_LEN - start.len())]);
            self.inflated += written;
            if !INFLATE_BUDGET.allows(self.inflated, self.received) {
                return Err(expansion_error("files", self.inflated, self.received));
            }
            match status {
                Status::StreamEnd if self.inflater.total_out() == size => return Ok(start),
                Status::Ok | Status::BufError if read + written > 0 && self.inflater.total_out() <= size => {}
                _ => return Err(corrupt()),
            }
        }
    }

    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], PushError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => corrupt(),
            _ => error.into(),
        })?;
        self.output.write_all(&bytes)?;
        self.count(N as u64).map(|()| bytes)
    }

    fn count(&mut self, bytes: u64) -> Result<(), PushError> {
        self.received += bytes;
        match self.received <= self.max_size.get() {
            true => Ok(()),
            false => Err(PushError::rejected(format!("the push exceeds your quota of {}", self.max_size))),
        }
    }
}

/// Reads a little-endian base-128 varint of at most 56 bits.
fn number(mut next: impl FnMut() -> Result<u8, PushError>) -> Result<u64, PushError> {
    let mut number = 0;
    for shift in (0..56).step_by(7) {
        let byte = next()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(corrupt())
}

fn check_size(what: &str, size: u64, limit: u64) -> Result<(), PushError> {
    match size <= limit {
        true => Ok(()),
        false => Err(PushError::rejected(format!(
            "{what} is {} MiB; the limit is {} MiB",
            size.div_ceil(1 << 20),
            limit >> 20
        ))),
    }
}

fn expansion_error(what: &str, expanded: u64, received: u64) -> PushError {
    PushError::rejected(format!(
        "possible pack bomb: its {what} expand from {} KiB to more than {} MiB",
        received.div_ceil(1 << 10),
        expanded >> 20
    ))
}

fn corrupt() -> PushError {
    PushError::rejected("the pack is corrupt or truncated")
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::ZlibEncoder;

    use super::*;

    fn encoded(mut number: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        while number > 0x7f {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        [bytes, vec![number as u8]].concat()
    }

    fn entry(kind: u8, size: u64, base: &[u8], data: &[u8]) -> Vec<u8> {
        let head = [&[0x80 | kind << 4 | size as u8 & 15][..], &encoded(size >> 4), base].concat();
        let mut encoder = ZlibEncoder::new(head, Compression::default());
        encoder.write_all(data).unwrap();
        encoder.finish().unwrap()
    }

    fn delta(result: u64) -> Vec<u8> {
        let data = [encoded(5), encoded(result)].concat();
        entry(6, data.len() as u64, &[9], &data)
    }

    fn pack(entries: &[Vec<u8>]) -> Vec<u8> {
        [&b"PACK\0\0\0\x02"[..], &(entries.len() as u32).to_be_bytes(), &entries.concat(), &[7; 20]].concat()
    }

    fn rejection(pack: &[u8]) -> String {
        copy_pack(&mut &pack[..], &mut io::sink(), Bytes::new(10_000)).unwrap_err().to_string()
    }

    #[test]
    fn pack_is_copied_regardless_of_chunking() {
        let pack =
            pack(&[entry(3, 5, &[], b"hello"), entry(3, 0, &[], b""), entry(3, 200_000, &[], &[0; 200_000]), delta(9)]);
        for piece in [1, 7, 1 << 20] {
            let sent = [&pack[..], b"more"].concat();
            let mut copy = Vec::new();
            let mut input = io::BufReader::with_capacity(piece, &sent[..]);
            assert_eq!(copy_pack(&mut input, &mut copy, Bytes::new(10_000)).unwrap(), 4);
            assert_eq!(copy, pack);
        }
        (0..pack.len()).for_each(|end| assert!(rejection(&pack[..end]).contains("truncated")));
    }

    #[test]
    fn pack_bomb_is_rejected() {
        assert!(rejection(&pack(&[delta(1 << 40)])).contains("sent as a delta is 1048576 MiB"));
        assert!(rejection(&pack(&vec![delta(MAX_DELTA_SIZE); 12])).contains("deltas expand"));
        assert!(rejection(&pack(&[entry(3, 1 << 30, &[], b"")])).contains("a file is 1024 MiB"));
        assert!(rejection(&pack(&[entry(3, 1, &[], &[0; 500_000])])).contains("corrupt"));
        assert!(rejection(&pack(&vec![entry(3, 1, &[], b"x"); 2_000])).contains("your quota"));
    }
}
