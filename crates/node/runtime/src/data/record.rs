//! Small JSON files that are replaced atomically.

use std::io;
use std::path::{Path, PathBuf};

pub use icefield_fs::Durability;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An error while reading or writing a record.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RecordError {
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is corrupt: {source}", path.display())]
    Corrupt { path: PathBuf, source: serde_json::Error },
    #[error("cannot write {}: {source}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
}

/// Reads the record in `path`; `None` if there is no such file.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, RecordError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(RecordError::Unreadable { path: path.into(), source }),
    };
    serde_json::from_slice(&bytes).map(Some).map_err(|source| RecordError::Corrupt { path: path.into(), source })
}

/// Like [`read`], for a caller that can do without the record. One that is unusable is logged, and counts as missing.
pub fn read_or_warn<T: DeserializeOwned>(path: &Path) -> Option<T> {
    read(path).unwrap_or_else(|error| {
        let error = match error {
            // The parser's message may quote a secret.
            RecordError::Corrupt { path, .. } => format!("{} is corrupt", path.display()),
            other => other.to_string(),
        };
        tracing::warn!(throttled = true, error, "ignoring a state file");
        None
    })
}

/// Atomically writes a record to `path`.
///
/// Only the owner may read it: records contain environments, and those may contain secrets.
pub fn write<T: Serialize>(path: &Path, value: &T, durability: Durability) -> Result<(), RecordError> {
    replace(path, value, durability, 0o600).map_err(|source| RecordError::Unwritable { path: path.into(), source })
}

/// Like [`write()`], but the file is world-readable.
pub fn publish<T: Serialize>(path: &Path, value: &T) -> Result<(), RecordError> {
    replace(path, value, Durability::ThisBoot, 0o644)
        .map_err(|source| RecordError::Unwritable { path: path.into(), source })
}

/// Deletes a record, if it exists.
pub fn delete(path: &Path) -> Result<(), RecordError> {
    match std::fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(RecordError::Unwritable { path: path.into(), source })
        }
        _ => Ok(()),
    }
}

fn replace<T: Serialize>(path: &Path, value: &T, durability: Durability, mode: u32) -> io::Result<()> {
    let mut text = serde_json::to_vec_pretty(value)?;
    text.push(b'\n');
    icefield_fs::replace(path, &text, mode, durability)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn records_round_trip_and_corruption_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        assert!(read::<Vec<u32>>(&path).unwrap().is_none());
        write(&path, &vec![1, 2], Durability::PowerLoss).unwrap();
        assert_eq!(read::<Vec<u32>>(&path).unwrap(), Some(vec![1, 2]));
        std::fs::write(&path, b"\xff\x00 junk").unwrap();
        let error = read::<Vec<u32>>(&path).unwrap_err().to_string();
        assert!(error.contains("a.json is corrupt"), "{error}");
        delete(&path).unwrap();
        delete(&path).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn published_records_are_world_readable() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        publish(&path, &1).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }
}
