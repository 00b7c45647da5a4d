//! Lists the trees of a commit within limits.
//!
//! This defends against git bombs: ten trees that each contain the next one ten times take 832 bytes in a pack, but expand to 10^10 files.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use data_encoding::HEXLOWER;
use icefield_api::CommitId;

use crate::{Git, PushError};

/// The maximum number of files and directories.
const MAX_ENTRIES: u64 = 200_000;
/// The maximum total size of all files, in bytes.
pub(super) const MAX_TOTAL_SIZE: u64 = 1 << 30;
/// The maximum total length of all paths, and the maximum total size of all tree objects, in bytes.
const MAX_PATH_BYTES: u64 = 32 << 20;
/// The maximum directory depth.
const MAX_DEPTH: usize = 64;

/// A set of paths, each with everything below it. The empty path is the root.
#[derive(Debug, Default)]
pub(super) struct PathSet(pub(super) BTreeSet<PathBuf>);

impl PathSet {
    pub(super) fn covers(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.0.contains(ancestor))
    }

    fn has_path_below(&self, path: &Path) -> bool {
        self.0.range(path.to_owned()..).next().is_some_and(|next| next.starts_with(path))
    }
}

/// The resources that a checkout has used, including its submodules.
#[derive(Debug, Default)]
pub(super) struct CheckoutUsage {
    entries: u64,
    path_bytes: u64,
    tree_bytes: u64,
    file_bytes: u64,
}

impl CheckoutUsage {
    pub(super) fn add_file(&mut self, bytes: u64) -> Result<(), PushError> {
        self.file_bytes = self.file_bytes.saturating_add(bytes);
        if self.file_bytes > MAX_TOTAL_SIZE {
            return Err(PushError::rejected(format!(
                "the commit's files exceed {} MiB in total",
                MAX_TOTAL_SIZE >> 20
            )));
        }
        Ok(())
    }

    fn add_entry(&mut self, path: &Path) -> Result<(), PushError> {
        self.entries += 1;
        self.path_bytes += path.as_os_str().len() as u64;
        if self.entries > MAX_ENTRIES || self.path_bytes > MAX_PATH_BYTES {
            let max = MAX_PATH_BYTES >> 20;
            return Err(PushError::rejected(format!(
                "the tree is too large: more than {MAX_ENTRIES} files or {max} MiB of paths"
            )));
        }
        if path.components().count() > MAX_DEPTH {
            return Err(PushError::rejected(format!("directories are nested more than {MAX_DEPTH} levels deep")));
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryKind {
    Directory,
    File { mode: u32 },
    Symlink,
    Submodule,
}

#[derive(Debug)]
pub(super) struct TreeEntry {
    pub(super) path: PathBuf,
    pub(super) kind: EntryKind,
    pub(super) id: String,
}

/// Rejects a commit that is too large for git to read as a whole.
pub(crate) fn check_tree_size(git: &Git, commit: &CommitId) -> Result<(), PushError> {
    let all = PathSet([PathBuf::new()].into());
    let mut objects = ObjectReader::start(git)?;
    objects.list(commit, Path::new(""), &all, &PathSet::default(), &mut CheckoutUsage::default()).map(drop)
}

pub(super) fn corrupt() -> PushError {
    PushError::rejected("an object of the commit is missing or corrupt")
}

/// Removes the first entry from a tree object: a mode in octal, a space, a name, a zero byte and a hash.
fn next_entry(tree: &mut &[u8], directory: &Path) -> Result<TreeEntry, PushError> {
    let bytes = *tree;
    let end = bytes.iter().position(|byte| *byte == 0).ok_or_else(corrupt)?;
    let space = bytes[..end].iter().position(|byte| *byte == b' ').ok_or_else(corrupt)?;
    let hash = bytes.get(end + 1..end + 21).ok_or_else(corrupt)?;
    *tree = &bytes[end + 21..];
    let name = &bytes[space + 1..end];
    if matches!(name, b"" | b"." | b"..") || name.eq_ignore_ascii_case(b".git") || name.contains(&b'/') {
        return Err(PushError::rejected(format!("invalid file name {:?}", String::from_utf8_lossy(name))));
    }
    let mode = u32::from_str_radix(&String::from_utf8_lossy(&bytes[..space]), 8).map_err(|_| corrupt())?;
    let kind = match mode & 0o170_000 {
        0o040_000 => EntryKind::Directory,
        0o100_000 => EntryKind::File { mode: if mode & 0o100 == 0 { 0o644 } else { 0o755 } },
        0o120_000 => EntryKind::Symlink,
        0o160_000 => EntryKind::Submodule,
        _ => return Err(corrupt()),
    };
    Ok(TreeEntry { path: directory.join(OsStr::from_bytes(name)), kind, id: HEXLOWER.encode(hash) })
}

/// A long-running `git cat-file --batch` process.
pub(super) struct ObjectReader {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl ObjectReader {
    pub(super) fn start(git: &Git) -> Result<Self, PushError> {
        let mut command = git.command(["cat-file", "--batch=%(objectsize)"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let (requests, responses) = child.stdin.take().zip(child.stdout.take()).ok_or_else(corrupt)?;
        Ok(Self { child, requests, responses: BufReader::new(responses) })
    }

    /// Lists the entries of `commit` that are in `wanted` or lead there, except those in `done`. Their paths begin with `prefix`, and each
    /// directory precedes its content.
    pub(super) fn list(
        &mut self,
        commit: &CommitId,
        prefix: &Path,
        wanted: &PathSet,
        done: &PathSet,
        usage: &mut CheckoutUsage,
    ) -> Result<Vec<TreeEntry>, PushError> {
        let mut entries = Vec::new();
        let mut trees = vec![(prefix.to_owned(), format!("{commit}^{{tree}}"))];
        while let Some((directory, id)) = trees.pop() {
            let tree = self.read(&id, MAX_PATH_BYTES - usage.tree_bytes, "the tree")?;
            usage.tree_bytes += tree.len() as u64;
            let is_covered = wanted.covers(&directory);
            let mut rest = tree.as_slice();
            while !rest.is_empty() {
                let entry = next_entry(&mut rest, &directory)?;
                let is_wanted = match entry.kind {
                    _ if is_covered => true,
                    EntryKind::File { .. } => wanted.0.contains(&entry.path),
                    _ => wanted.has_path_below(&entry.path),
                };
                if !is_wanted || done.0.contains(&entry.path) {
                    continue;
                }
                usage.add_entry(&entry.path)?;
                if entry.kind == EntryKind::Directory {
                    trees.push((entry.path.clone(), entry.id.clone()));
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Returns the content of an object, which may have at most `max_size` bytes. `what` names it in errors.
    pub(super) fn read(&mut self, id: &str, max_size: u64, what: &str) -> Result<Vec<u8>, PushError> {
        self.find(id, max_size, what)?.ok_or_else(corrupt)
    }

    /// Like [`Self::read`], but returns `None` for a missing object.
    pub(super) fn find(&mut self, id: &str, max_size: u64, what: &str) -> Result<Option<Vec<u8>>, PushError> {
        let Some(size) = self.request(id)? else { return Ok(None) };
        if size > max_size {
            return Err(PushError::rejected(format!("{what} is too large")));
        }
        let mut content = Vec::new();
        self.receive(size, &mut content)?;
        Ok(Some(content))
    }

    /// Asks for an object, and returns its size in bytes. If it exists, [`Self::receive`] must follow.
    pub(super) fn request(&mut self, id: &str) -> io::Result<Option<u64>> {
        self.requests.write_all(format!("{id}\n").as_bytes())?;
        let mut size = String::new();
        self.responses.read_line(&mut size)?;
        Ok(size.trim().parse().ok())
    }

    /// Returns the first `size` bytes of the requested object. [`Self::receive`] must follow.
    pub(super) fn receive_head(&mut self, size: u64) -> io::Result<Vec<u8>> {
        let mut head = Vec::new();
        self.responses.by_ref().take(size).read_to_end(&mut head)?;
        Ok(head)
    }

    /// Copies the remaining `size` bytes of the requested object to `output`.
    pub(super) fn receive(&mut self, size: u64, output: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut self.responses.by_ref().take(size), output)?;
        // A line end follows the content, so this also detects truncation.
        self.responses.read_exact(&mut [0])
    }
}

impl Drop for ObjectReader {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
