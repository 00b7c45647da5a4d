use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use icefield_command::CommandError;

/// A new private file, deleted on drop unless it was finished.
pub(super) struct NewFile<'a> {
    path: &'a Path,
    file: File,
    is_finished: bool,
}

impl<'a> NewFile<'a> {
    pub(super) fn create(path: &'a Path) -> Result<Self, CommandError> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(|error| {
            let failed = CommandError::caused_by(format!("cannot write {}", path.display()), &error);
            match error.kind() {
                ErrorKind::AlreadyExists => failed.hint("existing files are not overwritten; choose another name"),
                _ => failed,
            }
        })?;
        Ok(Self { path, file, is_finished: false })
    }

    /// Writes the content and syncs it to disk.
    pub(super) fn finish(mut self, content: &[u8]) -> Result<&'a Path, CommandError> {
        let written = self.file.write_all(content).and_then(|()| self.file.sync_all());
        written.map_err(|error| CommandError::caused_by(format!("cannot write {}", self.path.display()), &error))?;
        self.is_finished = true;
        Ok(self.path)
    }
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // An error here would hide the one that ended the command.
            let _ = fs::remove_file(self.path);
        }
    }
}
