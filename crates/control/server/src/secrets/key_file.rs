use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use icefield_fs::write_private;
use icefield_secrets::ServerKey;
use icefield_spec::Revision;
use zeroize::Zeroizing;

/// The file in a server's directory with the server's private key. It is nowhere else.
///
/// Any bytes are a valid key, and a lone server cannot replace its own. So the file has the key twice, each time with a checksum.
pub(crate) struct KeyFile(PathBuf);

impl KeyFile {
    /// Uses the file in the server's directory `data`.
    pub(crate) fn of(data: &Path) -> Self {
        Self(data.join("secrets.key"))
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Reads the key, and repairs the file if one of its copies is corrupt. Creates a key if there is none, or if both copies are corrupt:
    /// the other servers then grant the cluster key again.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub(crate) fn open(&self) -> io::Result<ServerKey> {
        let known = match self.read() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let damaged = self.0.with_added_extension("damaged");
                tracing::error!("{error}; moved it to {} and generating a new server key", damaged.display());
                fs::rename(&self.0, damaged)?;
                None
            }
            known => known?,
        };
        let Some(key) = known else {
            let key = ServerKey::generate();
            return self.write(&key).map(|()| key);
        };
        if *Zeroizing::new(fs::read(&self.0)?) != encode(&key).as_bytes() {
            tracing::warn!("repaired corrupt key file {}", self.0.display());
            self.write(&key)?;
        }
        Ok(key)
    }

    /// Reads the key; `None` if there is none.
    ///
    /// # Errors
    /// The file cannot be read, or contains no key.
    pub(crate) fn read(&self) -> io::Result<Option<ServerKey>> {
        let bytes = match fs::read(&self.0) {
            Ok(bytes) => Zeroizing::new(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        // The damage may have hit the line break between the copies.
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let key = bytes.split(|byte| *byte == b'\n').chain([first, second]).find_map(decode);
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, format!("{} contains no valid key", self.0.display()));
        key.map(Some).ok_or_else(damaged)
    }

    /// Replaces the key.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn write(&self, key: &ServerKey) -> io::Result<()> {
        write_private(&self.0, encode(key).as_bytes())
    }
}

fn encode(key: &ServerKey) -> Zeroizing<String> {
    let text = key.to_text();
    let line = Zeroizing::new(format!("{} {}\n", text.trim(), Revision::of(&text.trim()).short()));
    Zeroizing::new(line.repeat(2))
}

fn decode(line: &[u8]) -> Option<ServerKey> {
    let (text, checksum) = str::from_utf8(line).ok()?.trim().rsplit_once(' ')?;
    if Revision::of(&text).short() != checksum {
        return None;
    }
    ServerKey::from_text(text).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_key_stays_in_its_directory_for_its_owner_alone() {
        let data_dir = tempfile::tempdir().unwrap();
        let file = KeyFile::of(data_dir.path());
        let key = file.open().unwrap();
        assert_eq!(file.open().unwrap().public(), key.public());
        let mode = fs::metadata(file.path()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn any_wrong_byte_is_repaired() {
        let data_dir = tempfile::tempdir().unwrap();
        let file = KeyFile::of(data_dir.path());
        let key = file.open().unwrap();
        let intact = fs::read(file.path()).unwrap();
        for position in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[position] ^= 1;
            fs::write(file.path(), damaged).unwrap();
            assert_eq!(file.open().unwrap().public(), key.public(), "{position}");
            assert_eq!(fs::read(file.path()).unwrap(), intact);
        }
    }

    #[test]
    fn a_file_beyond_repair_is_kept_and_replaced() {
        let data_dir = tempfile::tempdir().unwrap();
        let file = KeyFile::of(data_dir.path());
        fs::write(file.path(), "junk").unwrap();
        assert!(file.read().unwrap_err().to_string().contains("contains no valid key"));
        let key = file.open().unwrap();
        assert_eq!(file.read().unwrap().unwrap().public(), key.public());
        assert_eq!(fs::read_to_string(data_dir.path().join("secrets.key.damaged")).unwrap(), "junk");
    }
}
