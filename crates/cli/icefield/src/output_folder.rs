use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_emit::File;

use crate::command_error::CommandError;

/// A folder of generated files, with a list of them so that the next run can remove those that are no longer generated.
#[derive(Debug)]
pub(crate) struct OutputFolder {
    folder: PathBuf,
    before: BTreeSet<String>,
    now: BTreeSet<String>,
}

/// The name of the file that lists the generated files.
const LIST: &str = ".icefield-files";

impl OutputFolder {
    /// Opens `folder` for writing. It must be new, empty, or written by an earlier run.
    pub(crate) fn open(folder: &Path) -> Result<Self, CommandError> {
        fs::create_dir_all(folder).map_err(|error| cannot("create", folder, &error))?;
        let before = match fs::read_to_string(folder.join(LIST)) {
            Ok(list) => list.lines().filter(|path| is_within(path)).map(str::to_owned).collect(),
            Err(_) => {
                let mut entries = fs::read_dir(folder).map_err(|error| cannot("read", folder, &error))?;
                if entries.next().is_some() {
                    return Err(CommandError::new(format!("{} holds files that are not Icefield's", folder.display()))
                        .hint("name a new or an empty folder"));
                }
                // The list marks the folder as Icefield's, even if this run is interrupted.
                let list = folder.join(LIST);
                fs::write(&list, "").map_err(|error| cannot("write", &list, &error))?;
                BTreeSet::new()
            }
        };
        Ok(Self { folder: folder.to_path_buf(), before, now: BTreeSet::new() })
    }

    /// Returns the folder.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Writes `files` and adds them to the list.
    pub(crate) fn write(&mut self, files: Vec<File>) -> Result<(), CommandError> {
        let paths = Self::write_files(&self.folder, files, self.is_new())?;
        self.add(paths);
        Ok(())
    }

    /// Copies the file `source` to the relative `path`, and adds that to the list.
    pub(crate) fn copy(&mut self, source: &Path, path: &Path) -> Result<(), CommandError> {
        let target = self.folder.join(path);
        // The last copy may be read-only, like its source.
        let _ = fs::remove_file(&target);
        let copied =
            fs::create_dir_all(target.parent().unwrap_or(&self.folder)).and_then(|()| fs::copy(source, &target));
        copied.map_err(|error| cannot("write", &target, &error))?;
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

    /// Writes `files` below `folder` and returns their paths. Unless the folder `is_new`, a file that has the right content
    /// already is not written again, so that its modification time says when it last changed.
    pub(crate) fn write_files(folder: &Path, files: Vec<File>, is_new: bool) -> Result<Vec<String>, CommandError> {
        let mut paths = Vec::with_capacity(files.len());
        for file in files {
            let path = folder.join(&file.path);
            if !is_new && fs::read(&path).is_ok_and(|bytes| bytes == file.text.as_bytes()) {
                paths.push(file.path);
                continue;
            }
            let written = fs::write(&path, &file.text).or_else(|_| {
                fs::create_dir_all(path.parent().unwrap_or(folder))?;
                fs::write(&path, &file.text)
            });
            written.map_err(|error| cannot("write", &path, &error))?;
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
        let path = self.folder.join(LIST);
        fs::write(&path, list).map_err(|error| cannot("write", &path, &error))?;
        for gone in self.before.difference(&self.now) {
            let path = self.folder.join(gone);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(cannot("remove", &path, &error));
                }
                _ => {}
            }
            // Folders that are empty now are removed too; `remove_dir` fails for all others.
            let mut folder = path.parent();
            while let Some(empty) = folder.filter(|folder| *folder != self.folder) {
                if fs::remove_dir(empty).is_err() {
                    break;
                }
                folder = empty.parent();
            }
        }
        Ok(self.now.len())
    }
}

/// Returns true if a path of the list stays below the folder. Someone may have edited the list.
fn is_within(path: &str) -> bool {
    let path = Path::new(path);
    path.components().all(|component| matches!(component, std::path::Component::Normal(_)))
}

fn cannot(what: &str, path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::caused_by(format!("cannot {what} {}", path.display()), error)
}
