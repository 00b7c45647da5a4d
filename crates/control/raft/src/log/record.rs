use std::ops::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{Corruption, LogError};
use super::{Change, HASH_SIZE};
use crate::types::{LogId, Vote};

/// A record in a frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// The next entry of the log.
    Entry {
        /// The entry's log index.
        index: u64,
        /// The range of the file, in bytes, with the entry as [`encode`](super::encode) wrote it.
        place: Range<usize>,
    },
    /// Truncates the log from this index on.
    Truncate(u64),
    /// Purges the entries up to and including this one.
    Purge(LogId),
    /// This server's vote.
    Vote(Vote),
    /// An entry that is known to be committed.
    Committed(LogId),
}

const ENTRY: u8 = 1;
const TRUNCATE: u8 = 2;
const PURGE: u8 = 3;
const VOTE: u8 = 4;
const COMMITTED: u8 = 5;

/// The size of a record's header in bytes: the record's kind (1) and its content's length (4).
const HEADER_SIZE: usize = 5;

/// Appends the records of a change to `bytes`.
pub(super) fn change(bytes: &mut Vec<u8>, change: &Change) -> Result<(), LogError> {
    match change {
        Change::Append(entries) => entries.iter().try_for_each(|(index, entry)| {
            record(bytes, ENTRY, |bytes| {
                bytes.extend_from_slice(&index.to_le_bytes());
                bytes.extend_from_slice(entry);
                Ok(())
            })
        }),
        Change::Truncate(from) => record(bytes, TRUNCATE, |bytes| {
            bytes.extend_from_slice(&from.to_le_bytes());
            Ok(())
        }),
        Change::Purge(upto) => fact(bytes, PURGE, upto),
        Change::Vote(vote) => fact(bytes, VOTE, vote),
    }
}

/// Appends the record that an entry is known to be committed.
pub(super) fn committed(bytes: &mut Vec<u8>, committed: &LogId) -> Result<(), LogError> {
    fact(bytes, COMMITTED, committed)
}

fn fact(bytes: &mut Vec<u8>, kind: u8, value: &impl Serialize) -> Result<(), LogError> {
    record(bytes, kind, |bytes| serde_json::to_writer(bytes, value).map_err(|error| LogError::Io(error.into())))
}

fn record(
    bytes: &mut Vec<u8>,
    kind: u8,
    content: impl FnOnce(&mut Vec<u8>) -> Result<(), LogError>,
) -> Result<(), LogError> {
    let start = bytes.len();
    bytes.extend_from_slice(&[kind, 0, 0, 0, 0]);
    content(bytes)?;
    let length = u32::try_from(bytes.len() - start - HEADER_SIZE).map_err(|_| LogError::TooLarge)?;
    bytes[start + 1..start + HEADER_SIZE].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Calls `each` with every record of a frame. `body` is the frame's body, which begins at offset `place` of its file.
pub(super) fn read(
    body: &[u8],
    place: usize,
    mut each: impl FnMut(Record) -> Result<(), Corruption>,
) -> Result<(), Corruption> {
    let mut rest = body;
    while let Some((head, behind)) = rest.split_first_chunk::<HEADER_SIZE>() {
        let length = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let start = place + body.len() - behind.len();
        let content;
        (content, rest) = behind.split_at_checked(length).ok_or(Corruption::TruncatedRecord)?;
        each(match head[0] {
            ENTRY if length >= 8 + HASH_SIZE => {
                Record::Entry { index: number(content)?, place: start + 8..start + length }
            }
            TRUNCATE => Record::Truncate(number(content)?),
            PURGE => Record::Purge(value(content)?),
            VOTE => Record::Vote(value(content)?),
            COMMITTED => Record::Committed(value(content)?),
            kind => return Err(Corruption::UnknownRecordKind(kind)),
        })?;
    }
    if rest.is_empty() { Ok(()) } else { Err(Corruption::TruncatedRecord) }
}

fn number(content: &[u8]) -> Result<u64, Corruption> {
    content.first_chunk().map(|number| u64::from_le_bytes(*number)).ok_or(Corruption::TruncatedRecord)
}

fn value<T: DeserializeOwned>(content: &[u8]) -> Result<T, Corruption> {
    serde_json::from_slice(content).map_err(Corruption::Json)
}
