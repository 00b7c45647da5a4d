use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use icefield_cluster::State;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::directory_error::DirectoryError;
use super::disk::Disk;
use super::format::{Mismatch, mismatch};
use super::types::{LogId, Membership};
use crate::blocking::blocking;

/// The data that Raft needs to continue from a snapshot: its position in the log, and the members.
#[derive(Debug, Clone, Default)]
pub(super) struct Position {
    /// The newest log entry that the snapshot includes.
    pub(super) applied: Option<LogId>,
    /// The members of the group after that entry.
    pub(super) membership: Membership,
    /// The number of commands that were applied up to that entry.
    pub(super) commands: u64,
}

/// The first line of a snapshot. The second line is the hash of everything else, and the state follows.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    format_version: u32,
    applied: Option<LogId>,
    membership: Membership,
    commands: u64,
}

/// The format of snapshots and backups.
const FORMAT_VERSION: u32 = 1;

/// Encodes a snapshot: a line of JSON that describes it, a line with its hash, then the state.
pub(super) fn encode(position: &Position, state: &State) -> io::Result<Bytes> {
    let header = Header {
        format_version: FORMAT_VERSION,
        applied: position.applied,
        membership: position.membership.clone(),
        commands: position.commands,
    };
    let mut bytes = serde_json::to_vec(&header)?;
    // The hash is filled in afterwards, because a copy of the state's text may take hundreds of megabytes.
    let line = bytes.len() + 1..bytes.len() + 1 + 2 * blake3::OUT_LEN;
    bytes.resize(line.end + 1, b'\n');
    serde_json::to_writer(&mut bytes, state)?;
    let hash = hash(&bytes[..line.start - 1], &bytes[line.end + 1..]);
    bytes[line].copy_from_slice(hash.as_bytes());
    Ok(bytes.into())
}

/// The BLAKE3 hash of a snapshot's first line and its state.
fn hash(first: &[u8], state: &[u8]) -> String {
    blake3::Hasher::new().update(first).update(b"\n").update(state).finalize().to_hex().to_string()
}

/// An error from decoding a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("missing header line")]
    MissingHeader,
    #[error("invalid header: {0}")]
    InvalidHeader(serde_json::Error),
    #[error("the snapshot has format {0}, written by a newer icefield")]
    Newer(u64),
    #[error(
        "it was written by a development build from before the first release; restore it with that build, \
         or create a new cluster and apply your files again"
    )]
    Unreleased,
    #[error("missing hash line")]
    MissingHash,
    #[error("the snapshot's content does not match its hash")]
    HashMismatch,
    // Its hash was right, so it is not damaged.
    #[error("it may be from a newer release of Icefield: {0}")]
    InvalidState(serde_json::Error),
}

/// Decodes a snapshot and verifies its hash.
pub(super) fn decode(bytes: &[u8]) -> Result<(Position, State), DecodeError> {
    let (header, state) = split(bytes)?;
    let state = serde_json::from_slice(state).map_err(DecodeError::InvalidState)?;
    Ok((header.position(), state))
}

/// Decodes a snapshot's first line and checks the hash, without parsing the state.
pub(super) fn decode_position(bytes: &[u8]) -> Result<Position, DecodeError> {
    split(bytes).map(|(header, _)| header.position())
}

fn split(bytes: &[u8]) -> Result<(Header, &[u8]), DecodeError> {
    let (first, rest) = line(bytes).ok_or(DecodeError::MissingHeader)?;
    let header = serde_json::from_slice(first).map_err(DecodeError::InvalidHeader)?;
    match mismatch(&header, FORMAT_VERSION) {
        Some(Mismatch::Newer(found)) => return Err(DecodeError::Newer(found)),
        Some(Mismatch::Unreleased) => return Err(DecodeError::Unreleased),
        None => {}
    }
    let header = serde_json::from_value(header).map_err(DecodeError::InvalidHeader)?;
    let (second_line, state) = line(rest).ok_or(DecodeError::MissingHash)?;
    if hash(first, state).as_bytes() != second_line {
        return Err(DecodeError::HashMismatch);
    }
    Ok((header, state))
}

/// Splits `bytes` into its first line and the rest.
fn line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

impl Header {
    fn position(self) -> Position {
        Position { applied: self.applied, membership: self.membership, commands: self.commands }
    }
}

/// The file with the newest snapshot.
#[derive(Debug, Clone)]
pub(super) struct SnapshotFile {
    disk: Arc<dyn Disk>,
    /// The newest log entry that the snapshot in the file includes. It is needed because a snapshot may arrive from the
    /// leader while another one is being made.
    applied: Arc<Mutex<Option<LogId>>>,
}

impl SnapshotFile {
    /// The file's name on its disk.
    pub(super) const NAME: &str = "snapshot";

    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, applied: Arc::default() }
    }

    /// Returns the file's path.
    pub(super) fn path(&self) -> PathBuf {
        self.disk.path(Self::NAME)
    }

    /// Returns the snapshot's bytes, or `None` if there is none.
    pub(super) fn read(&self) -> io::Result<Option<Bytes>> {
        Ok(self.disk.read(Self::NAME)?.map(Bytes::from))
    }

    /// Replaces the snapshot, unless the file has a newer one.
    pub(super) fn write(&self, position: &Position, bytes: &[u8]) -> io::Result<()> {
        let mut applied = self.applied.lock();
        if *applied <= position.applied {
            self.disk.replace(Self::NAME, bytes)?;
            *applied = position.applied;
        }
        Ok(())
    }

    /// Writes the snapshot, waiting while the disk is full.
    pub(super) async fn write_when_space(&self, position: &Position, bytes: &Bytes) -> io::Result<()> {
        /// The interval between attempts.
        const POLL_INTERVAL: Duration = Duration::from_secs(1);
        loop {
            let file = self.clone();
            let position = position.clone();
            let bytes = bytes.clone();
            let size = bytes.len();
            match blocking(move || file.write(&position, &bytes)).await.map_err(io::Error::other)? {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!(
                        "postponing the write of {}: not enough disk space for {size} bytes",
                        self.path().display()
                    );
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                done => return done,
            }
        }
    }

    /// Loads the snapshot, or returns an empty state if there is none.
    pub(super) fn load(&self) -> Result<(Position, State), DirectoryError> {
        let bytes = self.read().map_err(|source| DirectoryError::Io { path: self.path(), source })?;
        match bytes {
            Some(bytes) => {
                let damaged =
                    |error: DecodeError| DirectoryError::Damaged { path: self.path(), reason: error.to_string() };
                let (position, state) = decode(&bytes).map_err(damaged)?;
                state.check_supported()?;
                *self.applied.lock() = position.applied;
                Ok((position, state))
            }
            None => Ok(Default::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use icefield_api::StateVersion;

    #[test]
    fn a_damaged_snapshot_is_rejected() {
        let state = State { version: StateVersion::new(7), ..State::default() };
        let position = Position { commands: 9, ..Position::default() };
        let bytes = encode(&position, &state).unwrap();
        let (read_image, read_state) = decode(&bytes).unwrap();
        assert_eq!((read_image.commands, &read_state), (9, &state));
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 1 << bit;
                assert!(decode(&flipped).is_err() && decode_position(&flipped).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_snapshot_of_another_format_is_rejected() {
        let error = |header: &str| decode(format!("{header}\n\n{{}}").as_bytes()).unwrap_err().to_string();
        assert!(error(r#"{"format":1}"#).contains("before the first release"));
        assert!(error(r#"{"format":5}"#).contains("before the first release"));
        assert!(error(r#"{"format_version":2}"#).contains("newer icefield"));
    }
}
