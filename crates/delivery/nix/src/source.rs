//! Selects the local files that are copied to the world-readable Nix store. Git-ignored files never are.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_emit::MODULE_SOURCES;
use icefield_spec::NixModule;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::NixError;
use crate::call::Call;
use crate::inputs::Inputs;

/// Files to copy: the source of each, by its relative destination.
pub type Copies = BTreeMap<PathBuf, PathBuf>;

fn work_tree(directory: &Path) -> Option<&Path> {
    directory.ancestors().find(|above| above.join(".git").exists())
}

/// Returns the flake URL that the Nix CLI would derive from a directory. As the input of another flake, a bare path would include untracked
/// files and `.git`, and have no `self.rev`.
pub(crate) fn flake_url(directory: &Path) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
    let encode = |path: &Path| percent_encode(path.as_os_str().as_encoded_bytes(), RESERVED).to_string();
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let Some(root) = work_tree(&directory) else { return format!("path:{}", encode(&directory)) };
    let mut parameters = Vec::new();
    if let Ok(below) = directory.strip_prefix(root)
        && directory != root
    {
        parameters.push(format!("dir={}", encode(below)));
    }
    if root.join(".git/shallow").exists() {
        parameters.push("shallow=1".into());
    }
    format!("git+file://{}?{}", encode(root), parameters.join("&")).trim_end_matches('?').to_owned()
}

/// Returns the other files in the project `directory` that `modules` reference through path literals. Their destinations match
/// [`icefield_emit::module_files`] with the same `destination`.
///
/// # Errors
/// There are too many files, or git cannot list the ignored ones.
pub fn referenced_files(directory: &Path, modules: &[NixModule], destination: &str) -> Result<Copies, NixError> {
    let directory = directory.canonicalize().map_err(NixError::file("read", directory))?;
    let mut inputs = Inputs::default();
    for module in modules {
        inputs.module(module, &directory, None);
    }
    if inputs.is_full() {
        let reason = "its modules refer to too many files; put them into a flake".into();
        return Err(NixError::InvalidSpec { what: directory.display().to_string(), reason });
    }
    let is_module = |path: &Path| modules.iter().any(|module| module.path.as_deref().map(Path::new) == Some(path));
    let reached = inputs.watched.iter().filter_map(|path| path.strip_prefix(&directory).ok());
    let reached: Vec<&Path> = reached.filter(|path| !is_module(path)).collect();
    let ignored = if reached.is_empty() { Vec::new() } else { ignored(&directory)? };
    let mut copies = Copies::new();
    for path in reached {
        // A link must not bring in what a confined evaluation may not read.
        if let Ok(source) = directory.join(path).canonicalize()
            && source.is_file()
            && source.starts_with(&directory)
            && !ignored.iter().any(|ignored| source.starts_with(ignored))
        {
            copies.insert(Path::new(destination).join(MODULE_SOURCES).join(path), source);
        }
    }
    Ok(copies)
}

/// Returns the files and directories below `directory` that git ignores.
fn ignored(directory: &Path) -> Result<Vec<PathBuf>, NixError> {
    let Some(root) = work_tree(directory) else { return Ok(Vec::new()) };
    let mut git = Command::new("git");
    git.current_dir(root).args(["-c", "core.fsmonitor=", "ls-files", "-z", "--others", "--ignored"]);
    git.args(["--exclude-standard", "--directory"]);
    let listed = Call::new(git, "listing the files that git ignores").run()?;
    let paths = listed.split_terminator('\0').chain([".git"]).map(|path| root.join(path));
    // A directory that is ignored as a whole is no part of the repository.
    Ok(paths.filter(|path| !directory.starts_with(path)).collect())
}
