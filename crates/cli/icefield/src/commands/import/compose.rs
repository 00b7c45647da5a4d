//! `icefield import` for a Compose file.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_command::CommandError;
use icefield_compose::compose::{MAX_FILE_SIZE, ProjectEntry, ProjectFiles};

use crate::output;

/// The names of a Compose file in a directory, the preferred one first.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// Returns the Compose file that `given` means: a YAML file, or one in a directory that has no flake.
pub(crate) fn find_compose_file(given: &Path) -> Option<PathBuf> {
    if !given.is_dir() {
        return given.extension().is_some_and(|ending| ending == "yaml" || ending == "yml").then(|| given.to_owned());
    }
    if given.join("flake.nix").exists() {
        return None;
    }
    FILE_NAMES.iter().map(|name| given.join(name)).find(|file| file.is_file())
}

/// Returns the config file for a Compose file, and prints the notes. Fails if `out` is in another directory.
pub(super) fn starlark(file: &Path, out: Option<&Path>, cluster: Option<&str>) -> Result<String, CommandError> {
    let text =
        read_small(file).map_err(|error| CommandError::caused_by(format!("cannot read {}", file.display()), &error))?;
    let directory = directory_of(file)?;
    if let Some(out) = out
        && directory_of(out)? != directory
    {
        return Err(CommandError::new(format!("{} is not in the same directory as {}", out.display(), file.display()))
            .cause("paths in the generated file are relative to the directory of the Compose file")
            .hint(format!("--out {}", file.with_file_name("icefield.star").display())));
    }
    let project = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let conversion = icefield_compose::compose::convert(&text, &project, cluster, &ComposeDirectory(directory))
        .map_err(|error| CommandError::caused_by(format!("cannot import {}", file.display()), &error))?;
    for note in &conversion.notes {
        output::print_to_stderr(&format!("note: {note}\n"));
    }
    Ok(conversion.starlark)
}

fn directory_of(file: &Path) -> Result<PathBuf, CommandError> {
    let directory = file.parent().filter(|directory| *directory != Path::new("")).unwrap_or(Path::new("."));
    fs::canonicalize(directory)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", directory.display()), &error))
}

/// Reads a text of at most [`MAX_FILE_SIZE`] bytes. Rejects pipes and devices, which could block forever.
fn read_small(path: &Path) -> io::Result<String> {
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > MAX_FILE_SIZE as u64 {
        return Err(io::Error::other(format!("not a regular file of at most {MAX_FILE_SIZE} bytes")));
    }
    io::read_to_string(fs::File::open(path)?.take(MAX_FILE_SIZE as u64))
}

/// The canonical path of the directory of a Compose file.
pub(crate) struct ComposeDirectory(pub(crate) PathBuf);

impl ProjectFiles for ComposeDirectory {
    fn kind(&self, path: &str) -> ProjectEntry {
        let path = self.0.join(path);
        match fs::metadata(&path) {
            Ok(found) if found.is_file() && found.permissions().mode() & 0o100 != 0 => ProjectEntry::Program,
            Ok(found) if !found.is_dir() => ProjectEntry::File,
            Ok(_) if fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_some()) => ProjectEntry::Directory,
            _ => ProjectEntry::Empty,
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        // A link must not bring a file from elsewhere on this machine into the config file.
        let path = fs::canonicalize(self.0.join(path)).ok().filter(|path| path.starts_with(&self.0))?;
        read_small(&path).ok()
    }
}
