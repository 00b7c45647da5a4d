//! PostgreSQL's write-ahead log, in the directory `wal` of the repository that has its base backups.
//!
//! A snapshot for each minute would be too slow to list and to restore, so these files do not go through restic. Each is a random nonce,
//! followed by the ChaCha20-Poly1305 encryption of the time of its last commit (8 bytes, big-endian, 0 for none) and of a zstd frame.
//! The file's name is the associated data.

use std::collections::BTreeSet;
use std::fmt;

use axum::http::Method;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use icefield_api::{BackupCause, BackupFailure, WalSegment};
use icefield_spec::Timestamp;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::Deserialize;
use tokio::task::spawn_blocking;

use crate::rest::{Tunnel, WAL};

/// The number of deletions in flight.
const CONCURRENT_DELETIONS: usize = 8;

/// A file that PostgreSQL archives. Its name here is the lineage, a hyphen, and PostgreSQL's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WalFile {
    /// The list of the points at which a timeline and its ancestors have begun.
    History {
        /// The lineage of the store.
        lineage: u64,
        /// The timeline.
        timeline: u32,
    },
    /// A part of the log.
    Segment(WalSegment),
}

impl WalFile {
    /// The size of a segment, and the maximum size of any file, in bytes.
    pub const SIZE: usize = 16 << 20;

    /// Parses a name like `17-000000010000000A000000FF` or `17-00000002.history`.
    pub fn parse(text: &str) -> Option<Self> {
        let (lineage, name) = text.split_once('-')?;
        let (lineage, word) = (lineage.parse().ok()?, |at| u32::from_str_radix(name.get(at..at + 8)?, 16).ok());
        let file = match word(8).zip(word(16)) {
            Some((high, low)) => {
                Self::Segment(WalSegment { lineage, number: u64::from(high) << 8 | u64::from(low), timeline: word(0)? })
            }
            None => Self::History { lineage, timeline: word(0)? },
        };
        (file.to_string() == text).then_some(file)
    }

    /// Returns the lineage of the store.
    pub const fn lineage(self) -> u64 {
        let (Self::History { lineage, .. } | Self::Segment(WalSegment { lineage, .. })) = self;
        lineage
    }

    /// Returns PostgreSQL's name.
    pub fn name(self) -> String {
        match self {
            Self::History { timeline, .. } => format!("{timeline:08X}.history"),
            Self::Segment(WalSegment { number, timeline, .. }) => {
                format!("{timeline:08X}{:08X}{:08X}", number >> 8, number & 0xff)
            }
        }
    }

    fn path(self) -> String {
        format!("{WAL}/{self}")
    }
}

impl fmt::Display for WalFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.lineage(), self.name())
    }
}

/// The content of a [`WalFile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalContent {
    /// The time of its last commit, rounded down.
    pub last_commit: Option<Timestamp>,
    /// At most [`WalFile::SIZE`] bytes.
    pub bytes: Vec<u8>,
}

/// The key of a repository's WAL; see [`Repository::wal_key`](crate::Repository::wal_key).
#[derive(Debug, Clone)]
pub struct WalKey(LessSafeKey);

impl WalKey {
    pub(crate) fn derive(master_key: &str) -> Self {
        let secret = Salt::new(HKDF_SHA256, b"icefield wal").extract(master_key.as_bytes());
        Self(LessSafeKey::new(UnboundKey::from(
            secret.expand(&[], &CHACHA20_POLY1305).expect("HKDF can give 32 bytes"),
        )))
    }

    fn seal(&self, file: WalFile, content: &WalContent) -> Option<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = ring::rand::generate(&ring::rand::SystemRandom::new()).ok()?.expose();
        let time = content.last_commit.map_or(0, Timestamp::millis).to_be_bytes();
        let mut sealed = [&time, &zstd::bulk::compress(&content.bytes, 0).ok()?[..]].concat();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(file.to_string()), &mut sealed)
            .ok()?;
        Some([&nonce, &sealed[..]].concat())
    }

    fn open(&self, file: WalFile, mut sealed: Vec<u8>) -> Option<WalContent> {
        let (nonce, rest) = sealed.split_first_chunk_mut()?;
        let plain =
            self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(file.to_string()), rest).ok()?;
        let (time, compressed) = plain.split_first_chunk()?;
        let last_commit = Some(u64::from_be_bytes(*time)).filter(|time| *time > 0).map(Timestamp::from_millis);
        Some(WalContent { last_commit, bytes: zstd::bulk::decompress(compressed, WalFile::SIZE).ok()? })
    }
}

/// The WAL that follows a base backup without a gap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalChain {
    /// The timeline to recover: the newest that descends from the base backup.
    pub timeline: u32,
    /// Its history, unless the base backup has that.
    pub history: Option<WalFile>,
    /// The segments, in order.
    pub segments: Vec<WalFile>,
}

/// The WAL in a repository. All methods fail if the target cannot be reached.
#[expect(missing_debug_implementations, reason = "a tunnel has a password")]
pub struct WalArchive<'a> {
    /// The way to the repository.
    pub tunnel: &'a Tunnel,
    /// Its key.
    pub key: WalKey,
}

impl WalArchive<'_> {
    /// Stores a file, unless the archive has it.
    pub async fn put(&self, file: WalFile, content: WalContent) -> Result<(), BackupFailure> {
        if self.tunnel.exchange(Method::HEAD, &file.path(), Bytes::new()).await?.is_some() {
            return Ok(());
        }
        let key = self.key.clone();
        let sealed = spawn_blocking(move || key.seal(file, &content)).await.ok().flatten();
        let sealed = sealed.ok_or_else(|| BackupFailure::new(BackupCause::Other, format!("cannot encrypt {file}")))?;
        let stored = self.tunnel.exchange(Method::POST, &file.path(), sealed.into()).await?;
        stored.map(drop).ok_or_else(|| BackupFailure::new(BackupCause::RepositoryMissing, "it has disappeared"))
    }

    /// Returns the content of a file.
    ///
    /// # Errors
    /// [`BackupCause::Damaged`] if it is missing, or has been altered.
    pub async fn get(&self, file: WalFile) -> Result<WalContent, BackupFailure> {
        let (sealed, key) = (self.tunnel.exchange(Method::GET, &file.path(), Bytes::new()).await?, self.key.clone());
        let content = spawn_blocking(move || key.open(file, sealed?.into())).await.ok().flatten();
        content
            .ok_or_else(|| BackupFailure::new(BackupCause::Damaged, format!("{} is missing or corrupt", file.path())))
    }

    /// Returns all files.
    pub async fn list(&self) -> Result<BTreeSet<WalFile>, BackupFailure> {
        list(self.tunnel).await
    }

    /// Returns those of `files` that PostgreSQL would replay after a base backup that ends with `base`.
    pub async fn chain(&self, files: &BTreeSet<WalFile>, base: WalSegment) -> Result<WalChain, BackupFailure> {
        let history = |timeline| WalFile::History { lineage: base.lineage, timeline };
        let later = Vec::from_iter(files.range(history(base.timeline)..=history(u32::MAX)).rev().copied());
        for file in later {
            let WalFile::History { timeline, .. } = file else { continue };
            let text = self.get(file).await?.bytes;
            if let Some(segments) = follow(files, base, timeline, &String::from_utf8_lossy(&text)) {
                return Ok(WalChain { timeline, history: Some(file), segments });
            }
        }
        Ok(WalChain {
            timeline: base.timeline,
            history: None,
            segments: follow(files, base, base.timeline, "").unwrap_or_default(),
        })
    }

    /// Returns the time of the last commit in `chain`.
    pub async fn last_commit(&self, chain: &WalChain) -> Result<Option<Timestamp>, BackupFailure> {
        for segment in chain.segments.iter().rev() {
            if let Some(time) = self.get(*segment).await?.last_commit {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }
}

/// Returns the consecutive `files` after `base` on the way to `timeline`, which has this `history`; `None` if `base` is not on that way.
fn follow(files: &BTreeSet<WalFile>, base: WalSegment, timeline: u32, history: &str) -> Option<Vec<WalFile>> {
    // A line has an ancestor, and the position at which it ends. The segment with that position belongs to the next timeline.
    let parse = |line: &str| {
        let mut fields = line.split(['\t', '/']);
        let ancestor: u32 = fields.next()?.parse().ok()?;
        let [high, low] =
            [fields.next()?, fields.next()?].map(|half| u32::from_str_radix(half, 16).ok().map(u64::from));
        Some((ancestor, high? << 8 | low? >> 24))
    };
    let ends = Vec::from_iter(history.lines().filter_map(parse));
    let segment = |number| {
        let timeline = ends.iter().find(|(_, end)| number < *end).map_or(timeline, |(ancestor, _)| *ancestor);
        WalSegment { number, timeline, ..base }
    };
    let following = (base.number + 1..).map(|number| WalFile::Segment(segment(number)));
    (segment(base.number) == base).then(|| following.take_while(|file| files.contains(file)).collect())
}

async fn list(tunnel: &Tunnel) -> Result<BTreeSet<WalFile>, BackupFailure> {
    #[derive(Deserialize)]
    struct Entry<'a> {
        name: &'a str,
    }
    let Some(json) = tunnel.exchange(Method::GET, &format!("{WAL}/"), Bytes::new()).await? else {
        return Ok(BTreeSet::new());
    };
    let entries: Vec<Entry<'_>> = serde_json::from_slice(&json)
        .map_err(|error| BackupFailure::new(BackupCause::Other, format!("invalid list of WAL: {error}")))?;
    Ok(entries.iter().filter_map(|entry| WalFile::parse(entry.name)).collect())
}

/// Deletes the WAL that neither the base backup which ends with `oldest` needs, nor a later one.
///
/// # Errors
/// The target cannot be written.
pub async fn delete_wal_before(tunnel: &Tunnel, oldest: WalSegment) -> Result<(), BackupFailure> {
    let mut expired = list(tunnel).await?;
    expired.retain(|file| match file {
        WalFile::History { lineage, .. } => *lineage < oldest.lineage,
        WalFile::Segment(segment) => *segment < oldest,
    });
    let delete = async |file: WalFile| tunnel.exchange(Method::DELETE, &file.path(), Bytes::new()).await.map(drop);
    stream::iter(Vec::from_iter(expired.into_iter().map(delete))).buffered(CONCURRENT_DELETIONS).try_collect().await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::StatusCode;
    use axum::response::IntoResponse as _;
    use icefield_plan::RepositoryId;

    use super::*;
    use crate::rest::{Access, Store, respond};

    fn file(name: &str) -> WalFile {
        WalFile::parse(name).unwrap()
    }

    const fn segment(number: u64, timeline: u32) -> WalSegment {
        WalSegment { lineage: 7, number, timeline }
    }

    #[test]
    fn a_file_has_one_name_which_is_no_path() {
        assert_eq!(file("7-000000020000000A000000FF"), WalFile::Segment(segment(0xaff, 2)));
        assert_eq!(file("7-00000002.history"), WalFile::History { lineage: 7, timeline: 2 });
        for bad in [
            "",
            "7-",
            "07-00000002.history",
            "7-00000002/../x",
            "7-000000020000000a000000ff",
            "7-000000020000000A00000100",
        ] {
            assert_eq!(WalFile::parse(bad), None, "{bad}");
        }
    }

    #[tokio::test]
    async fn a_chain_follows_failovers_and_ends_at_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let id = RepositoryId::derive(&1);
        let stored = directory.path().join(id.to_string()).join(WAL);
        std::fs::create_dir_all(&stored).unwrap();
        let open = async |access| {
            let store = Arc::new(Store::in_directory(directory.path(), id));
            let serve = move |request| {
                let response = respond(Arc::clone(&store), access, request);
                async {
                    response
                        .await
                        .unwrap_or_else(|_| crate::rest::StoreError::denied(StatusCode::FORBIDDEN).into_response())
                }
            };
            Tunnel::open(access, serve).await.unwrap()
        };
        let tunnel = open(Access::Archive).await;
        let archive = WalArchive { tunnel: &tunnel, key: WalKey::derive("key") };
        let content =
            |time, text: &str| WalContent { last_commit: Some(Timestamp::from_millis(time)), bytes: text.into() };
        // The former primary has gone on in timeline 1, and 0x103 is missing.
        let segments = [(0xff, 1), (0x100, 1), (0x101, 1), (0x100, 2), (0x101, 2), (0x102, 2), (0x104, 2)];
        for (number, timeline) in segments {
            archive.put(WalFile::Segment(segment(number, timeline)), content(number, "log")).await.unwrap();
        }
        let history = file("7-00000002.history");
        archive.put(history, content(0, "1\t1/A0\tno recovery target specified\n")).await.unwrap();
        let files = archive.list().await.unwrap();
        let chain = archive.chain(&files, segment(0xfe, 1)).await.unwrap();
        let expected = [0, 3, 4, 5].map(|index| WalFile::Segment(segment(segments[index].0, segments[index].1)));
        assert_eq!(chain, WalChain { timeline: 2, history: Some(history), segments: expected.into() });
        assert_eq!(archive.last_commit(&chain).await, Ok(Some(Timestamp::from_millis(0x102))));
        assert_eq!(
            archive.chain(&files, segment(0x100, 1)).await.unwrap().timeline,
            1,
            "timeline 2 does not descend from it"
        );

        // A node can neither replace, delete nor swap a file.
        let first = expected[0];
        tunnel.exchange(Method::POST, &first.path(), "forged".into()).await.unwrap();
        assert_eq!(delete_wal_before(&tunnel, segment(0x102, 2)).await.unwrap_err().cause, BackupCause::AccessDenied);
        assert_eq!(archive.get(first).await, Ok(content(0xff, "log")));
        std::fs::copy(stored.join(expected[1].to_string()), stored.join(first.to_string())).unwrap();
        assert_eq!(archive.get(first).await.unwrap_err().cause, BackupCause::Damaged);

        delete_wal_before(&open(Access::Full).await, segment(0x102, 2)).await.unwrap();
        assert_eq!(archive.list().await.unwrap(), [history, expected[3], WalFile::Segment(segment(0x104, 2))].into());
    }
}
