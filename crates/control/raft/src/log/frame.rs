use std::ops::Range;

use super::error::{Corruption, LogError};

/// The first bytes of every frame.
const MAGIC: [u8; 4] = *b"ifr1";

/// The alignment of frames in a file, in bytes.
pub(super) const ALIGN: usize = 8;

/// The size of a frame's header in bytes: the magic (4), the body's length (4), the frame's number (8), and the hash of
/// these and the body (8).
pub(super) const HEADER_SIZE: usize = 24;
const SEALED: usize = 16;

/// One atomic write to the log, with a sequence number and a checksum.
///
/// The next frame is written only when this one is on the disk. So a crash can tear only the last frame of a log, and
/// that one was never acknowledged. Any other invalid frame means that the log is damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    /// The frame's sequence number, which continues across files.
    pub(super) number: u64,
    /// The byte range of the frame's records in the file.
    pub(super) body: Range<usize>,
}

impl Frame {
    /// Encodes a frame with this body.
    pub(super) fn encode(number: u64, body: &[u8]) -> Result<Vec<u8>, LogError> {
        let length = u32::try_from(body.len()).map_err(|_| LogError::TooLarge)?;
        let mut bytes = Vec::with_capacity(Self::size(body));
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&number.to_le_bytes());
        bytes.extend_from_slice(&seal(&bytes, body));
        bytes.extend_from_slice(body);
        bytes.resize(Self::size(body), 0);
        Ok(bytes)
    }

    /// Returns the size of a frame with this body, in bytes.
    pub(super) fn size(body: &[u8]) -> usize {
        (HEADER_SIZE + body.len()).next_multiple_of(ALIGN)
    }

    /// Parses the frame that begins at offset `at`. Returns `None` if there is no valid one.
    pub(super) fn parse(bytes: &[u8], at: usize) -> Option<Self> {
        let head: &[u8; HEADER_SIZE] = bytes.get(at..)?.first_chunk()?;
        if head[..4] != MAGIC {
            return None;
        }
        let length = u32::from_le_bytes(*head[4..8].first_chunk()?);
        let number = u64::from_le_bytes(*head[8..SEALED].first_chunk()?);
        let start = at + HEADER_SIZE;
        let body = start..start.checked_add(usize::try_from(length).ok()?)?;
        let valid = seal(&head[..SEALED], bytes.get(body.clone())?) == head[SEALED..];
        valid.then_some(Self { number, body })
    }

    /// Returns the offset at which the next frame begins.
    pub(super) fn end(&self) -> usize {
        self.body.end.next_multiple_of(ALIGN)
    }

    /// Returns a file's frames up to the first invalid or out-of-sequence one. `first` is the expected first sequence number, if known.
    ///
    /// Valid frames after that point are an error: they indicate corruption rather than a torn write.
    pub(super) fn scan(bytes: &[u8], first: Option<u64>) -> Result<Vec<Self>, Corruption> {
        let mut frames: Vec<Self> = Vec::new();
        let mut at = 0;
        let mut next = first;
        while let Some(frame) = Self::parse(bytes, at)
            && next.is_none_or(|next| frame.number == next)
        {
            at = frame.end();
            next = Some(frame.number + 1);
            frames.push(frame);
        }
        let next = next.unwrap_or_default();
        let later =
            (at..bytes.len()).step_by(ALIGN).find_map(|at| Self::parse(bytes, at).filter(|it| it.number >= next));
        match later {
            Some(later) => Err(Corruption::MissingWrite { missing: next, found: later.number }),
            None => Ok(frames),
        }
    }
}

fn seal(head: &[u8], body: &[u8]) -> [u8; 8] {
    let mut hash = blake3::Hasher::new();
    hash.update(head).update(body);
    let mut seal = [0; 8];
    hash.finalize_xof().fill(&mut seal);
    seal
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a file with three frames and free space behind them, and the offsets at which the frames end.
    fn file() -> (Vec<u8>, Vec<usize>) {
        let mut file = Vec::new();
        let mut ends = Vec::new();
        for (number, body) in [(7, &b"first"[..]), (8, b""), (9, b"the third")] {
            file.extend(Frame::encode(number, body).unwrap());
            ends.push(file.len());
        }
        file.resize(file.len() + 100, 0);
        (file, ends)
    }

    fn numbers(bytes: &[u8], first: Option<u64>) -> Result<Vec<u64>, String> {
        Ok(Frame::scan(bytes, first).map_err(|error| error.to_string())?.iter().map(|frame| frame.number).collect())
    }

    #[test]
    fn frames_are_read_as_they_were_written() {
        let (file, _) = file();
        let frames = Frame::scan(&file, None).unwrap();
        assert_eq!(
            frames.iter().map(|frame| &file[frame.body.clone()]).collect::<Vec<_>>(),
            [&b"first"[..], b"", b"the third"]
        );
        assert_eq!(numbers(&file, Some(7)), Ok(vec![7, 8, 9]));
        assert!(numbers(&file, Some(6)).unwrap_err().contains("write 6 is damaged or missing"));
        // The remains of an older file have lower numbers, and are ignored.
        assert_eq!(numbers(&file, Some(10)), Ok(vec![]));
        assert_eq!(numbers(&[], None), Ok(vec![]));
    }

    #[test]
    fn a_cut_file_has_the_frames_before_the_cut() {
        let (file, _) = file();
        let frames = Frame::scan(&file, None).unwrap();
        for length in 0..file.len() {
            let whole = frames.iter().filter(|frame| frame.body.end <= length);
            assert_eq!(
                numbers(&file[..length], None),
                Ok(whole.map(|frame| frame.number).collect()),
                "cut to {length}"
            );
        }
    }

    #[test]
    fn a_changed_byte_is_noticed_or_removes_the_last_frame() {
        let (file, ends) = file();
        for at in 0..ends[2] {
            let mut changed = file.clone();
            changed[at] ^= 0x10;
            match numbers(&changed, None) {
                Err(error) => assert!(at < ends[1], "byte {at}: {error}"),
                Ok(found) if found.len() == 3 => assert!(changed[at] == 0x10, "byte {at} is no padding"),
                Ok(found) => assert!(at >= ends[1] && found == [7, 8], "byte {at}: {found:?}"),
            }
        }
    }
}
