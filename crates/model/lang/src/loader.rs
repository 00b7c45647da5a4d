use crate::LIBRARY_PREFIX;

/// A source of files.
pub trait Loader {
    /// Returns the text of the file at `path`, which is normalised, separated by `/`, and relative to the root file's directory.
    ///
    /// # Errors
    /// Fails if the text cannot be read.
    fn read(&self, path: &str) -> Result<String, LoadError>;

    /// Returns the path of the root file's directory in its repository, if files may use the rest of that through `..`.
    fn subdirectory(&self) -> Option<&str> {
        None
    }
}

/// The reason why a file cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The file does not exist.
    #[error("no such file")]
    Missing,
    /// The built-in library has no such file.
    #[error("no such file in the built-in library")]
    NotInLibrary,
    /// The path is a directory.
    #[error("it is a directory")]
    Directory,
    /// The path is a device, pipe or socket.
    #[error("it is not a regular file")]
    Special,
    /// A symlink leads out of the root file's directory.
    #[error("a symlink points outside the project directory")]
    Outside,
    /// The file is too large.
    #[error("it is larger than {} MiB", .limit >> 20)]
    TooLarge {
        /// The largest allowed size, in bytes.
        limit: u64,
    },
    /// The file is not text.
    #[error("not UTF-8 (invalid byte at offset {at})")]
    NotText {
        /// The offset of the first invalid byte.
        at: usize,
    },
    /// The operating system reported another error.
    #[error("{0}")]
    Unreadable(String),
}

impl LoadError {
    /// Returns advice for the author of the file.
    pub(crate) fn help(&self) -> Option<&'static str> {
        match self {
            Self::Missing => Some("check the spelling; the path is relative to the file that names it"),
            Self::NotInLibrary => Some("`icefield library` lists its files"),
            Self::Directory => Some("specify a file inside the directory"),
            Self::Outside => Some("copy the file into the directory"),
            Self::TooLarge { .. } => Some("split the file, or generate repeated entries with a loop"),
            Self::NotText { .. } => Some("check the path, or save the file as UTF-8"),
            Self::Special | Self::Unreadable(_) => None,
        }
    }
}

/// Checks the rules that apply to the text of every file.
pub(crate) fn check_text(text: &str, limit: u64) -> Result<(), LoadError> {
    if text.len() as u64 > limit {
        return Err(LoadError::TooLarge { limit });
    }
    match text.find('\0') {
        Some(at) => Err(LoadError::NotText { at }),
        None => Ok(()),
    }
}

/// The reason why a path in a file is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidPath {
    #[error("the path is empty")]
    Empty,
    #[error("the path is absolute")]
    Absolute,
    #[error("the path is outside the project directory")]
    Escapes,
    #[error("the path names a directory")]
    Directory,
}

/// Resolves `path`, which is written in the file `from`. The result is normalised and relative to the root file's directory.
pub(crate) fn resolve(from: &str, path: &str) -> Result<String, InvalidPath> {
    // The library has the same path in every file.
    let from = if path.starts_with(LIBRARY_PREFIX) { "" } else { from };
    let parts = parts(from, path)?;
    if parts.is_empty() || matches!(path.rsplit('/').next(), Some("" | "." | "..")) {
        return Err(InvalidPath::Directory);
    }
    Ok(parts.join("/"))
}

/// Resolves the path of a directory in the same way; `.` is the root file's directory.
pub(crate) fn resolve_directory(from: &str, path: &str) -> Result<String, InvalidPath> {
    let parts = parts(from, path)?;
    Ok(if parts.is_empty() { ".".to_owned() } else { parts.join("/") })
}

/// [`resolve`] or [`resolve_directory`].
pub(crate) type ResolvePath = fn(&str, &str) -> Result<String, InvalidPath>;

/// Returns the path from `directory` to `path`. Both are normalised, and relative to the same directory.
pub(crate) fn relative_to(directory: &str, path: &str) -> String {
    let common = directory.split('/').zip(path.split('/')).take_while(|(a, b)| a == b).count();
    let up = directory.split('/').skip(common).map(|_| "..");
    let parts: Vec<&str> = up.chain(path.split('/').skip(common).filter(|part| *part != ".")).collect();
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

fn parts<'a>(from: &'a str, path: &'a str) -> Result<Vec<&'a str>, InvalidPath> {
    if path.is_empty() {
        return Err(InvalidPath::Empty);
    }
    if path.starts_with('/') {
        return Err(InvalidPath::Absolute);
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop().ok_or(InvalidPath::Escapes)?;
            }
            part => parts.push(part),
        }
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_relative_to_the_file_that_names_them() {
        assert_eq!(resolve("icefield.star", "lib.star").as_deref(), Ok("lib.star"));
        assert_eq!(resolve("a/b.star", "./c//d.star").as_deref(), Ok("a/c/d.star"));
        assert_eq!(resolve("a/b.star", "../d.star").as_deref(), Ok("d.star"));
        assert_eq!(resolve("a.star", "b/../c.star").as_deref(), Ok("c.star"));
    }

    #[test]
    fn paths_stay_in_the_directory() {
        assert_eq!(resolve("a.star", "../b.star"), Err(InvalidPath::Escapes));
        assert_eq!(resolve("a/b.star", "../../c.star"), Err(InvalidPath::Escapes));
        assert_eq!(resolve("a.star", "b/../../c.star"), Err(InvalidPath::Escapes));
        assert_eq!(resolve("a.star", "/etc/passwd"), Err(InvalidPath::Absolute));
        assert_eq!(resolve("a.star", ""), Err(InvalidPath::Empty));
        assert_eq!(resolve("a.star", "b/"), Err(InvalidPath::Directory));
        assert_eq!(resolve("a/b.star", ".."), Err(InvalidPath::Directory));
    }

    #[test]
    fn a_path_of_the_repository_has_one_relative_form() {
        for (path, expected) in [("a/b", "."), ("a/b/c", "c"), ("a/bc", "../bc"), ("x/b", "../../x/b"), (".", "../..")]
        {
            assert_eq!(relative_to("a/b", path), expected);
        }
    }

    #[test]
    fn a_directory_may_be_that_of_the_file() {
        assert_eq!(resolve_directory("a.star", ".").as_deref(), Ok("."));
        assert_eq!(resolve_directory("a/b.star", "..").as_deref(), Ok("."));
        assert_eq!(resolve_directory("a/b.star", "c/").as_deref(), Ok("a/c"));
        assert_eq!(resolve_directory("a.star", ".."), Err(InvalidPath::Escapes));
    }
}
