//! The format version of the agent's data directory.

use std::io;
use std::path::Path;

use icefield_runtime::data::DataDir;
use icefield_runtime::data::record::{self, Durability, RecordError};
use serde::{Deserialize, Serialize};

use crate::AgentError;

const FORMAT_VERSION: u32 = 1;

/// The content of `format.json`.
#[derive(Serialize, Deserialize)]
struct Marker {
    format_version: u32,
}

/// Checks, without writing anything, that this program can use the agent directory `data`. A directory in which no agent has
/// run passes, also if it is missing or already holds an identity or volumes.
///
/// # Errors
/// The directory has another format, or its `format.json` is damaged or unreadable.
pub fn check_format(data: &Path) -> Result<(), AgentError> {
    if !data.is_dir() {
        return Ok(());
    }
    let dirs = DataDir::new(data);
    // Every agent leaves a lock file, but development builds wrote no marker. The lock is created last, so it is read first.
    let was_used = dirs.lock().exists();
    match record::read(&dirs.format()).map_err(|error| unusable(&dirs, error))? {
        None if was_used => Err(AgentError::UnreleasedFormat { directory: data.into() }),
        None | Some(Marker { format_version: FORMAT_VERSION }) => Ok(()),
        Some(Marker { format_version: found }) => {
            Err(AgentError::UnsupportedFormat { directory: data.into(), found, supported: FORMAT_VERSION })
        }
    }
}

/// Records the format in a directory that has passed [`check_format`]. Call it before creating the lock file: a crash in
/// between must not leave what looks like a development build's directory.
pub(crate) fn write_marker(dirs: &DataDir) -> Result<(), AgentError> {
    if dirs.format().exists() {
        return Ok(());
    }
    let marker = Marker { format_version: FORMAT_VERSION };
    record::write(&dirs.format(), &marker, Durability::PowerLoss).map_err(|error| unusable(dirs, error))
}

fn unusable(dirs: &DataDir, error: RecordError) -> AgentError {
    AgentError::Directory { directory: dirs.root().into(), source: io::Error::other(error) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_first_start_can_be_interrupted_at_any_step() {
        let parent = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(parent.path().join("agent"));
        check_format(dirs.root()).unwrap();
        fs::create_dir(dirs.root()).unwrap();
        for file in ["identity.pem", "format.new"] {
            fs::write(dirs.root().join(file), "{").unwrap();
            check_format(dirs.root()).unwrap();
        }
        write_marker(&dirs).unwrap();
        check_format(dirs.root()).unwrap();
        fs::write(dirs.lock(), "").unwrap();
        check_format(dirs.root()).unwrap();
    }

    #[test]
    fn other_formats_are_rejected() {
        let data = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(data.path());
        fs::write(dirs.lock(), "").unwrap();
        assert!(matches!(check_format(dirs.root()), Err(AgentError::UnreleasedFormat { .. })));
        fs::write(dirs.format(), r#"{"format_version": 2}"#).unwrap();
        assert!(matches!(check_format(dirs.root()), Err(AgentError::UnsupportedFormat { found: 2, .. })));
        fs::write(dirs.format(), "junk").unwrap();
        assert!(check_format(dirs.root()).unwrap_err().to_string().contains("format.json"));
    }
}
