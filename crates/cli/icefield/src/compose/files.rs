//! File access for the conversion of a Compose project.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_compose::compose::{MAX_FILE_SIZE, ProjectEntry, ProjectFiles};

/// The files of a project. A symbolic link never brings in a file from elsewhere: unlike a path, it does not show in the Compose file.
pub(crate) struct ComposeDirectory {
    /// The canonical path of the project's directory.
    directory: PathBuf,
    /// The directory that not even an explicit path may leave, if any.
    root: Option<PathBuf>,
    stdin: Option<&'static str>,
    accessed: RefCell<BTreeSet<PathBuf>>,
}

impl ComposeDirectory {
    /// Opens a project that somebody has pushed.
    pub(crate) fn confined(directory: PathBuf) -> Self {
        Self::in_repository(directory.clone(), directory)
    }

    /// Like [`Self::confined`], for a project that may use all files below `root`.
    pub(crate) fn in_repository(directory: PathBuf, root: PathBuf) -> Self {
        Self { root: Some(root), ..Self::local(directory, None) }
    }

    /// Opens a project of the user. `stdin` is the content of the file `-`.
    pub(super) fn local(directory: PathBuf, stdin: Option<&'static str>) -> Self {
        Self { directory, root: None, stdin, accessed: RefCell::default() }
    }

    /// Returns the files that were read or looked for. A change to any of them can change the project.
    pub(crate) fn into_accessed(self) -> Vec<PathBuf> {
        self.accessed.into_inner().into_iter().filter(|path| !path.is_dir()).collect()
    }

    fn locate(&self, path: &str) -> PathBuf {
        let located = match (path.strip_prefix("~/"), icefield_command::environment::variable("HOME")) {
            (Some(rest), Some(home)) => Path::new(&home).join(rest),
            _ => self.directory.join(path),
        };
        self.accessed.borrow_mut().insert(located.clone());
        located
    }

    /// Reads a file of at most `limit` bytes. Rejects pipes and devices, which could block forever.
    pub(super) fn read_bytes(&self, path: &str, limit: usize) -> io::Result<Vec<u8>> {
        let real = fs::canonicalize(self.locate(path))?;
        let may_leave = self.root.is_none() && ["/", "../", "~/"].iter().any(|start| path.starts_with(start));
        if !may_leave && !real.starts_with(self.root.as_ref().unwrap_or(&self.directory)) {
            return Err(io::Error::other(format!("{path} leads outside the project")));
        }
        let found = fs::metadata(&real)?;
        if !found.is_file() || found.len() > limit as u64 {
            return Err(io::Error::other(format!("{path} is not a regular file of at most {limit} bytes")));
        }
        let mut bytes = Vec::new();
        fs::File::open(real)?.take(limit as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl ProjectFiles for ComposeDirectory {
    fn kind(&self, path: &str) -> ProjectEntry {
        let path = self.locate(path);
        match fs::metadata(&path) {
            Ok(found) if found.is_file() && found.permissions().mode() & 0o100 != 0 => ProjectEntry::Program,
            Ok(found) if !found.is_dir() => ProjectEntry::File,
            Ok(_) if fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_some()) => ProjectEntry::Directory,
            _ => ProjectEntry::Empty,
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        if path == "-" {
            return self.stdin.filter(|text| text.len() <= MAX_FILE_SIZE).map(str::to_owned);
        }
        String::from_utf8(self.read_bytes(path, MAX_FILE_SIZE).ok()?).ok()
    }
}
