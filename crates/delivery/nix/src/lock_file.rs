use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::NixError;

/// `icefield.lock`, next to `icefield.star`: pins nixpkgs and the other remote flakes that it uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LockFile {
    /// The locked reference of each flake, by its declared one.
    pub flakes: BTreeMap<String, String>,
}

impl LockFile {
    /// The name of the file.
    pub const NAME: &str = "icefield.lock";

    /// Reads the lock file of `directory`. A missing one is empty.
    ///
    /// # Errors
    /// The lock file cannot be read or parsed.
    pub fn read(directory: &Path) -> Result<Self, NixError> {
        let path = directory.join(Self::NAME);
        let read = match path.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Ok(metadata) if !metadata.is_file() => Err(io::Error::other("the lock file is not a regular file")),
            _ => File::open(&path).and_then(|file| Ok(serde_json::from_str(&io::read_to_string(file.take(1 << 20))?)?)),
        };
        read.map_err(NixError::file("read", path))
    }

    /// Replaces the lock file of `directory`.
    ///
    /// # Errors
    /// The lock file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<(), NixError> {
        let path = directory.join(Self::NAME);
        let text = serde_json::to_string_pretty(self).expect("a map of strings is valid JSON") + "\n";
        icefield_fs::write_public(&path, text.as_bytes()).map_err(NixError::file("write", path))
    }
}
