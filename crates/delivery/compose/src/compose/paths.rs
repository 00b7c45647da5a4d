//! Lexical operations on paths.
//!
//! A loaded project has three kinds of paths: relative to its directory (possibly with leading `..`), absolute ones outside it, and those
//! that start with `~`.

use std::path::Path;

/// Removes `.`, repeated slashes, and each `..` that has a parent to cancel. The empty path becomes `.`.
pub(super) fn clean(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if is_absolute || parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    if is_absolute {
        return format!("/{}", parts.join("/"));
    }
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

/// Interprets `path` relative to the directory `base`.
pub(super) fn join(base: &str, path: &str) -> String {
    if is_host_path(path) { clean(path) } else { clean(&format!("{base}/{path}")) }
}

/// Returns the directory that contains a file.
pub(super) fn parent(file: &str) -> String {
    join(file, "..")
}

/// Makes a path absolute.
pub(super) fn absolute(directory: &Path, path: &str) -> String {
    join(&directory.to_string_lossy(), path)
}

/// Like [`join`], but a path inside the directory `project` always becomes relative to it.
pub(super) fn resolve(project: &Path, base: &str, path: &str) -> String {
    let path = join(base, path);
    below(project, &absolute(project, &path)).unwrap_or(path)
}

/// Returns an absolute path relative to `directory`; `None` if it is outside.
pub(super) fn below(directory: &Path, path: &str) -> Option<String> {
    Some(clean(&Path::new(path).strip_prefix(directory).ok()?.to_string_lossy()))
}

/// True if a path does not move with the project.
pub(super) fn is_host_path(path: &str) -> bool {
    path.starts_with(['/', '~'])
}

/// True if a build context is a URL.
pub(super) fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}
