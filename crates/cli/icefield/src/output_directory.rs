use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_command::CommandError;
use icefield_emit::File;

/// A directory of generated files, with a list of them so that the next run can remove those that are no longer generated.
#[derive(Debug)]
pub(crate) struct OutputDirectory {
    directory: PathBuf,
    before: BTreeSet<String>,
    now: BTreeSet<String>,
}

/// The name of the file that lists the generated files.
const MANIFEST_FILE: &str = ".icefield-files";

impl OutputDirectory {
    /// Opens `directory` for writing. It must be new, empty, or written by an earlier run.
    pub(crate) fn open(directory: &Path) -> Result<Self, CommandError> {
        fs::create_dir_all(directory).map_err(|error| io_error("create", directory, &error))?;
        let before = match fs::read_to_string(directory.join(MANIFEST_FILE)) {
            Ok(list) => list.lines().filter(|path| is_within(path)).map(str::to_owned).collect(),
            Err(_) => {
                let mut entries = fs::read_dir(directory).map_err(|error| io_error("read", directory, &error))?;
                if entries.next().is_some() {
                    return Err(CommandError::new(format!(
                        "{} contains files that Icefield did not generate",
                        directory.display()
                    ))
                    .hint("choose a new or empty directory"));
                }
                // The list marks the directory as Icefield's, even if this run is interrupted.
                let list = directory.join(MANIFEST_FILE);
                fs::write(&list, "").map_err(|error| io_error("write", &list, &error))?;
                BTreeSet::new()
            }
        };
        Ok(Self { directory: directory.to_path_buf(), before, now: BTreeSet::new() })
    }

    /// Returns the path of the output directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Writes `files` and adds them to the list.
    pub(crate) fn write(&mut self, files: Vec<File>) -> Result<(), CommandError> {
        let paths = Self::write_files(&self.directory, files, self.is_new())?;
        self.add(paths);
        Ok(())
    }

    /// Copies the file `source` to the relative `path`, and adds that to the list.
    pub(crate) fn copy(&mut self, source: &Path, path: &Path) -> Result<(), CommandError> {
        let target = self.directory.join(path);
        // The last copy may be read-only, like its source.
        let _ = fs::remove_file(&target);
        let copied =
            fs::create_dir_all(target.parent().unwrap_or(&self.directory)).and_then(|()| fs::copy(source, &target));
        copied.map_err(|error| io_error("write", &target, &error))?;
        self.now.insert(path.display().to_string());
        Ok(())
    }

    /// Adds the files at `paths`, which have been written already, to the list.
    pub(crate) fn add(&mut self, paths: Vec<String>) {
        self.now.extend(paths);
    }

    /// Returns true if no earlier run wrote files here.
    pub(crate) fn is_new(&self) -> bool {
        self.before.is_empty()
    }

    /// Writes `files` below `directory` and returns their paths. Unless the directory `is_new`, a file that has the right content
    /// already is not written again, so that its modification time says when it last changed.
    pub(crate) fn write_files(directory: &Path, files: Vec<File>, is_new: bool) -> Result<Vec<String>, CommandError> {
        let mut paths = Vec::with_capacity(files.len());
        for file in files {
            let path = directory.join(&file.path);
            if !is_new && fs::read(&path).is_ok_and(|bytes| bytes == file.text.as_bytes()) {
                paths.push(file.path);
                continue;
            }
            let written = fs::write(&path, &file.text).or_else(|_| {
                fs::create_dir_all(path.parent().unwrap_or(directory))?;
                fs::write(&path, &file.text)
            });
            written.map_err(|error| io_error("write", &path, &error))?;
            paths.push(file.path);
        }
        Ok(paths)
    }

    /// Removes the files that an earlier run wrote and this one did not. Returns the number of files that are left.
    pub(crate) fn finish(self) -> Result<usize, CommandError> {
        let mut list = String::new();
        for path in &self.now {
            list.push_str(path);
            list.push('\n');
        }
        let path = self.directory.join(MANIFEST_FILE);
        fs::write(&path, list).map_err(|error| io_error("write", &path, &error))?;
        for gone in self.before.difference(&self.now) {
            let path = self.directory.join(gone);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(io_error("remove", &path, &error));
                }
                _ => {}
            }
            // Directories that are empty now are removed too; `remove_dir` fails for all others.
            let mut directory = path.parent();
            while let Some(empty) = directory.filter(|directory| *directory != self.directory) {
                if fs::remove_dir(empty).is_err() {
                    break;
                }
                directory = empty.parent();
            }
        }
        Ok(self.now.len())
    }
}

/// Returns true if a path of the list stays below the directory. Someone may have edited the list.
fn is_within(path: &str) -> bool {
    let path = Path::new(path);
    path.components().all(|component| matches!(component, std::path::Component::Normal(_)))
}

fn io_error(what: &str, path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::caused_by(format!("cannot {what} {}", path.display()), error)
}
