//! Runs the `git` CLI on a temporary bare repository, one per session.
//!
//! Pushed content is never used as git configuration, so it cannot install hooks or filters.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self};
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_api::{CommitId, Repository};
use icefield_process::Run;

use crate::PushError;

/// With these settings, git streams large files and maps little of a pack, so that it needs a few dozen MiB for any repository.
const CONFIG: &str = "\
[core]
repositoryformatversion = 0
bare = true
hooksPath = /dev/null
bigFileThreshold = 1m
deltaBaseCacheLimit = 16m
packedGitWindowSize = 4m
packedGitLimit = 16m
[pack]
threads = 1
window = 0
writeReverseIndex = false
";

/// The checks of `git fsck` that old and harmless repositories fail.
pub(crate) const IGNORED_FSCK_CHECKS: [&str; 6] = [
    "zeroPaddedFilemode",
    "badTimezone",
    "missingSpaceBeforeDate",
    "missingSpaceBeforeEmail",
    "badEmail",
    "zeroPaddedDate",
];

/// A temporary bare repository.
#[derive(Debug, Clone)]
pub struct Git {
    directory: PathBuf,
    /// The value of `PATH` for git.
    search_path: OsString,
}

impl Git {
    /// Creates an empty repository at `directory`.
    pub(crate) fn create(directory: PathBuf, search_path: OsString) -> io::Result<Self> {
        for inner in ["objects/pack", "objects/info", "refs"] {
            fs::create_dir_all(directory.join(inner))?;
        }
        fs::write(directory.join("HEAD"), "ref: refs/heads/main\n")?;
        fs::write(directory.join("config"), CONFIG)?;
        Ok(Self { directory, search_path })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Replaces all branches and tags.
    pub(crate) fn set_refs(&self, record: &Repository) -> io::Result<()> {
        let lines = ref_lines(record).map(|line| line + "\n");
        fs::write(self.directory.join("packed-refs"), lines.collect::<String>())
    }

    /// Replaces the list of shallow commits.
    pub(crate) fn set_shallow(&self, commits: &BTreeSet<CommitId>) -> io::Result<()> {
        let file = self.directory.join("shallow");
        match commits.is_empty() {
            true if file.exists() => fs::remove_file(file),
            true => Ok(()),
            false => fs::write(file, commits.iter().map(|commit| format!("{commit}\n")).collect::<String>()),
        }
    }

    /// Hard-links the packs and indexes in `directory` into the repository.
    pub(crate) fn link_packs(&self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            match fs::hard_link(entry.path(), self.directory.join("objects/pack").join(entry.file_name())) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns a git command for this repository that ignores the system and global git config.
    pub(crate) fn command<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Command {
        let mut command = Command::new("git");
        command.args(arguments).current_dir(&self.directory).env_clear().env("PATH", &self.search_path);
        command.env("GIT_DIR", &self.directory).env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.env("GIT_ALLOC_LIMIT", "256m").env("GIT_NO_REPLACE_OBJECTS", "1");
        command
    }

    /// Filters `ids` to the commits that exist in this repository.
    pub(crate) fn commits<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a CommitId>,
    ) -> Result<BTreeSet<CommitId>, PushError> {
        let ids: String = ids.into_iter().map(|id| format!("{id}\n")).collect();
        if ids.is_empty() {
            return Ok(BTreeSet::new());
        }
        let stdout = run(
            self.command(["cat-file", "--batch-check=%(objectname) %(objecttype)"]),
            ids.as_bytes(),
            "look for commits",
        )?;
        Ok(stdout.lines().filter_map(|line| line.strip_suffix(" commit")?.parse().ok()).collect())
    }

    /// Returns the beginning of a commit's message; `None` if it cannot be read.
    pub(crate) fn subject(&self, commit: &CommitId) -> Option<icefield_api::Line> {
        let command = self.command([
            "rev-list",
            "--max-count=1",
            "--no-commit-header",
            "--format=%<(120,trunc)%s",
            commit.as_str(),
        ]);
        Some(run(command, &[], "read the commit").ok()?.trim().into())
    }

    /// Returns true if all objects that can be reached from `commit` exist.
    pub(crate) fn is_connected(&self, commit: &CommitId) -> io::Result<bool> {
        Ok(output(&mut self.command(["rev-list", "--objects", "--quiet", commit.as_str()]), &[])?.status.success())
    }

    /// Returns true if `ancestor` is in this repository, and is `commit` or in its history.
    pub(crate) fn is_ancestor(&self, ancestor: &CommitId, commit: &CommitId) -> io::Result<bool> {
        let mut command = self.command(["merge-base", "--is-ancestor", ancestor.as_str(), commit.as_str()]);
        Ok(output(&mut command, &[])?.status.success())
    }

    /// Maps each of `ids` that is a commit, or an annotated tag of one, to that commit.
    pub(crate) fn peel<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a CommitId>,
    ) -> Result<BTreeMap<CommitId, CommitId>, PushError> {
        let ids: String = ids.into_iter().map(|id| format!("{id}^{{commit}} {id}\n")).collect();
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let command = self.command(["cat-file", "--batch-check=%(rest) %(objectname)"]);
        let stdout = run(command, ids.as_bytes(), "look for commits")?;
        let pairs = stdout.lines().filter_map(|line| line.split_once(' '));
        Ok(pairs.filter_map(|(id, commit)| Some((id.parse().ok()?, commit.parse().ok()?))).collect())
    }

    /// Verifies a pack, writes its index beside it, and returns its hash.
    pub(crate) fn index_pack(&self, pack: &Path) -> Result<String, PushError> {
        let ignored: Vec<String> = IGNORED_FSCK_CHECKS.iter().map(|check| format!("{check}=ignore")).collect();
        let mut command = self.command(["index-pack", &format!("--strict={}", ignored.join(","))]);
        command.arg(pack);
        run(command, &[], "accept these objects")
    }
}

/// Returns `OBJECT REF` for each branch and tag, sorted by ref.
pub(crate) fn ref_lines(record: &Repository) -> impl Iterator<Item = String> {
    let branches = record.branches.iter().map(|(branch, commit)| format!("{commit} refs/heads/{branch}"));
    branches.chain(record.tags.iter().map(|(tag, object)| format!("{object} refs/tags/{tag}")))
}

fn output(command: &mut Command, input: &[u8]) -> io::Result<std::process::Output> {
    /// Repacking the largest repository takes minutes.
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3_600);
    Run::new(command, TIMEOUT).input(input).foreground().output()
}

/// Runs a git command with `input` on stdin, and returns its stdout. `what` names the operation in errors.
pub(crate) fn run(mut command: Command, input: &[u8], what: &'static str) -> Result<String, PushError> {
    /// The number of trailing stderr lines included in an error.
    const STDERR_TAIL_LINES: usize = 5;
    let output = output(&mut command, input).map_err(|error| PushError::Git { what, output: error.to_string() })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> =
        errors.lines().map(|line| line.trim_start_matches("error: ").trim_start_matches("fatal: ")).collect();
    Err(PushError::Git { what, output: lines[lines.len().saturating_sub(STDERR_TAIL_LINES)..].join("\n") })
}
