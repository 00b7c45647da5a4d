use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};
use icefield_cache::{Packages, StorePath};
use icefield_command::CommandError;

use crate::symlinks;

/// The names excluded from every package: VCS metadata, Python and macOS clutter, and the config files, so that editing the config alone
/// does not create a new revision.
const DEFAULT_EXCLUDES: [&str; 9] =
    [".git", ".hg", ".jj", ".svn", "__pycache__", ".DS_Store", ".*.swp", ".#*", "*.star"];

/// Packs the directory `path` under `base`, skipping `exclude` patterns. Adds the packed paths to `watched`.
pub(super) fn pack(
    packages: &Packages,
    base: &Path,
    path: &str,
    exclude: &[String],
    watched: &mut Vec<PathBuf>,
) -> Result<StorePath, CommandError> {
    let directory = base.join(path);
    watched.push(directory.clone());
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot pack the files in {}", directory.display()), error)
    };
    let selection = FileSelection::new(exclude)?;
    // Nested symlinks are packed as symlinks.
    let top = within(base, path)?;
    let mut is_wanted = |entry: &Path| {
        let wanted = entry.strip_prefix(&top).is_ok_and(|below| selection.has(below));
        if wanted {
            watched.push(entry.to_owned());
        }
        wanted
    };
    packages.pack(&top, &mut is_wanted).map_err(|error| failed(&error).hint("skip files with exclude = [\"NAME\"]"))
}

/// Like [`pack`], but rejects a relative symlink that leaves the directory, because it would dangle on the node. An absolute one names a
/// file of the node, such as the interpreter of a virtualenv.
pub(super) fn pack_self_contained(
    packages: &Packages,
    base: &Path,
    path: &str,
    exclude: &[String],
    watched: &mut Vec<PathBuf>,
) -> Result<StorePath, CommandError> {
    let first_entry = watched.len();
    let packed = pack(packages, base, path, exclude, watched)?;
    let top = within(base, path)?;
    let mut links = BTreeMap::new();
    for entry in &watched[first_entry..] {
        if let Ok(link) = entry.strip_prefix(&top)
            && let Ok(target) = entry.read_link()
            && target.is_relative()
        {
            links.insert(link.to_owned(), target);
        }
    }
    if let Some((link, target)) = links.iter().find(|(link, _)| symlinks::resolve(link, &links).is_none()) {
        let link = link.display();
        let message = format!("symlink {link} → {} points outside directory({path:?})", target.display());
        let hint = format!("pack a directory that also contains its target, or skip it with exclude = [\"/{link}\"]");
        return Err(CommandError::new(message).hint(hint));
    }
    Ok(packed)
}

/// Packs the single file `path` below `base`.
pub(super) fn pack_file(
    packages: &Packages,
    base: &Path,
    path: &str,
    watched: &mut Vec<PathBuf>,
) -> Result<StorePath, CommandError> {
    watched.push(base.join(path));
    let file = within(base, path)?;
    if !file.is_file() {
        return Err(CommandError::new(format!("{} is not a file", file.display()))
            .hint(format!("for a directory, use directory({path:?})")));
    }
    let directory = file.parent().unwrap_or(&file);
    let packed = packages.pack(directory, &mut |entry| entry == file);
    packed.map_err(|error| CommandError::caused_by(format!("cannot pack {}", file.display()), &error))
}

/// Canonicalizes `path` and checks that it stays under `base`, or in its repository if it begins with `..`. A symlink in an untrusted
/// project could otherwise exfiltrate this user's files.
pub fn within(base: &Path, path: &str) -> Result<PathBuf, CommandError> {
    let real = |path: PathBuf| {
        std::fs::canonicalize(&path)
            .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))
    };
    let project = real(base.join("."))?;
    let found = real(base.join(path))?;
    if Path::new(path).starts_with("..") {
        let root = icefield_command::environment::repository_root(&project);
        if !found.starts_with(root) {
            let message = format!("{path} is outside the directory {}", root.display());
            return Err(CommandError::new(message).hint("copy the files into that directory"));
        }
    } else if !found.starts_with(&project) {
        let message = format!("{path} resolves through a symlink to outside the directory {}", project.display());
        return Err(CommandError::new(message).hint("copy the files into that directory"));
    }
    Ok(found)
}

/// The exclude patterns for packing a directory.
struct FileSelection {
    /// The names excluded at any depth.
    names: Vec<Pattern>,
    /// The excluded paths.
    paths: Vec<Pattern>,
}

impl FileSelection {
    fn new(exclude: &[String]) -> Result<Self, CommandError> {
        let mut names = Vec::new();
        let mut paths = Vec::new();
        for text in DEFAULT_EXCLUDES.into_iter().chain(exclude.iter().map(String::as_str)) {
            let whole = text.trim_end_matches('/');
            let pattern = Pattern::new(whole.trim_start_matches('/')).map_err(|error| {
                CommandError::caused_by(format!("invalid exclude pattern {text:?}"), &error)
                    .hint("expected a name or a path, with * and ? as wildcards")
            })?;
            if whole.contains('/') { paths.push(pattern) } else { names.push(pattern) }
        }
        Ok(Self { names, paths })
    }

    /// True if the relative path `below` is not excluded. Its ancestors are not checked.
    fn has(&self, below: &Path) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::default() };
        let name = Path::new(below.file_name().unwrap_or(OsStr::new("")));
        let matches = |patterns: &[Pattern], path| patterns.iter().any(|one| one.matches_path_with(path, options));
        !matches(&self.names, name) && !matches(&self.paths, below)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_cannot_escape_the_project() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("project");
        for directory in ["project/app", "private/keys"] {
            std::fs::create_dir_all(home.path().join(directory)).unwrap();
        }
        std::os::unix::fs::symlink("app", project.join("inside")).unwrap();
        std::os::unix::fs::symlink("../private", project.join("outside")).unwrap();
        let packages = Packages::open(home.path().join("packages")).unwrap();
        for (path, is_packed) in [(".", true), ("inside", true), ("outside", false), ("outside/keys", false)] {
            assert_eq!(pack(&packages, &project, path, &[], &mut Vec::new()).is_ok(), is_packed, "{path}");
        }
    }

    #[test]
    fn a_relative_symlink_must_stay_in_its_package() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("project");
        std::fs::create_dir_all(project.join("app/lib")).unwrap();
        std::os::unix::fs::symlink("..", project.join("app/lib/up")).unwrap();
        let packages = Packages::open(home.path().join("packages")).unwrap();
        let is_packed = |path: &str, exclude: &[String]| {
            pack_self_contained(&packages, &project, path, exclude, &mut Vec::new()).is_ok()
        };
        let link = project.join("app/link");
        for (target, is_valid) in [
            ("lib/up", true),
            ("/usr/bin/env", true),
            ("../shared", false),
            ("../app/lib", false),
            ("lib/up/..", false),
        ] {
            std::os::unix::fs::symlink(target, &link).unwrap();
            assert_eq!(is_packed("app", &[]), is_valid, "{target}");
            assert!(is_packed(".", &[]), "{target}");
            assert!(is_packed("app", &["/link".to_owned()]), "{target}");
            std::fs::remove_file(&link).unwrap();
        }
    }

    #[test]
    fn names_are_excluded_at_any_depth_and_paths_are_anchored() {
        let exclude = [".venv", "*.log", "docs/*.pdf", "/build/"].map(str::to_owned);
        let selection = FileSelection::new(&exclude).unwrap();
        for (path, wanted) in [
            ("app.py", true),
            ("icefield.star", false),
            ("a/.git", false),
            (".gitignore", true),
            ("a/b/.venv", false),
            ("a/x.log", false),
            ("docs/a.pdf", false),
            ("docs/old/a.pdf", true),
            ("build", false),
            ("a/build", true),
        ] {
            assert_eq!(selection.has(Path::new(path)), wanted, "{path}");
        }
        assert!(FileSelection::new(&["a[".to_owned()]).is_err());
    }
}
