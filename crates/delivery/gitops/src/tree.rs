//! Limits on a commit's tree, enforced before checkout.
//!
//! This defends against git bombs: ten trees that each contain the next one ten times take 832 bytes in a pack, but expand to 10^10 files.
//! Each tree is therefore read once, and its count memoized.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use data_encoding::HEXLOWER;
use icefield_api::CommitId;

use crate::git::run;
use crate::{Git, PushError};

/// The maximum number of files and directories.
const MAX_ENTRIES: u64 = 200_000;
/// The maximum total size of all files, in bytes.
const MAX_TOTAL_SIZE: u64 = 1 << 30;
/// The maximum total length of all paths, in bytes.
const MAX_PATH_BYTES: u64 = 32 << 20;
/// The maximum directory depth.
const MAX_DEPTH: usize = 64;
/// Linux's limits on the symlinks followed in one path, and on the length of a target.
const MAX_SYMLINK_HOPS: usize = 40;
const MAX_TARGET_LEN: u64 = 1_024;
/// The maximum number of symlinks.
const MAX_SYMLINKS: usize = 10_000;

/// Rejects a commit that is unsafe to check out on a server.
pub(crate) fn check(git: &Git, commit: &CommitId) -> Result<(), PushError> {
    let mut objects = ObjectReader::start(git)?;
    count(&mut objects, &format!("{commit}^{{tree}}"), 0, &mut HashMap::new())?;
    let listing = run(git.command(["ls-tree", "-r", "-l", "-z", commit.as_str()]), &[], "list the files")?;
    let mut bytes = 0_u64;
    let mut links = BTreeMap::new();
    for (facts, path) in listing.split('\0').filter_map(|line| line.split_once('\t')) {
        let [mode, _, id, size] = facts.split_whitespace().collect::<Vec<_>>()[..] else { return Err(corrupt()) };
        if mode == "160000" {
            return Err(PushError::rejected(format!(
                "{path} is a submodule; commit its files, or download them with fetch()"
            )));
        }
        let size: u64 = size.parse().map_err(|_| corrupt())?;
        bytes += size;
        if bytes > MAX_TOTAL_SIZE {
            return Err(PushError::rejected(format!(
                "the commit's files exceed {} MiB in total",
                MAX_TOTAL_SIZE >> 20
            )));
        }
        if mode == "120000" {
            // Names that are not UTF-8 could look equal here, and differ on the disk.
            let target = String::from_utf8(objects.read(id, MAX_TARGET_LEN)?);
            let target = if path.contains('\u{fffd}') { None } else { target.ok() };
            links.insert(path, target.ok_or_else(|| PushError::rejected(format!("symlink {path} is not UTF-8")))?);
        }
        if links.len() > MAX_SYMLINKS {
            return Err(PushError::rejected(format!("the commit has more than {MAX_SYMLINKS} symlinks")));
        }
    }
    match links.iter().find(|(path, _)| escapes_root(path, &links)) {
        Some((path, target)) => {
            Err(PushError::rejected(format!("symlink {path} → {target} points outside the repository")))
        }
        None => Ok(()),
    }
}

/// The recursive totals of a tree.
#[derive(Debug, Clone, Copy, Default)]
struct TreeStats {
    entries: u64,
    /// The total length of all paths, in bytes.
    paths: u64,
    depth: usize,
}

/// Returns the totals of the tree `id`, which is at depth `above`.
fn count(
    objects: &mut ObjectReader,
    id: &str,
    above: usize,
    known: &mut HashMap<String, TreeStats>,
) -> Result<TreeStats, PushError> {
    let too_deep = || PushError::rejected(format!("directories are nested more than {MAX_DEPTH} levels deep"));
    if let Some(extent) = known.get(id) {
        return if above + extent.depth > MAX_DEPTH { Err(too_deep()) } else { Ok(*extent) };
    }
    if above > MAX_DEPTH {
        return Err(too_deep());
    }
    let tree = objects.read(id, MAX_PATH_BYTES.saturating_sub(objects.bytes))?;
    let mut rest = &tree[..];
    let mut extent = TreeStats::default();
    while !rest.is_empty() {
        // An entry is a mode in octal, a space, a name, a zero byte and a hash.
        let end = rest.iter().position(|byte| *byte == 0).ok_or_else(corrupt)?;
        let head = String::from_utf8_lossy(&rest[..end]);
        let hash = rest.get(end + 1..end + 21).ok_or_else(corrupt)?;
        let (mode, name) = head.split_once(' ').ok_or_else(corrupt)?;
        if matches!(name, "" | "." | "..") || name.eq_ignore_ascii_case(".git") || name.contains('/') {
            return Err(PushError::rejected(format!("invalid file name {name:?}")));
        }
        let is_directory = u32::from_str_radix(mode, 8).map_err(|_| corrupt())? & 0o170_000 == 0o040_000;
        let inner =
            if is_directory { count(objects, &HEXLOWER.encode(hash), above + 1, known)? } else { TreeStats::default() };
        extent.entries += 1 + inner.entries;
        extent.paths += (1 + inner.entries) * (name.len() as u64 + 1) + inner.paths;
        extent.depth = extent.depth.max(inner.depth + usize::from(is_directory));
        if extent.entries > MAX_ENTRIES || extent.paths > MAX_PATH_BYTES {
            let max = MAX_PATH_BYTES >> 20;
            return Err(PushError::rejected(format!(
                "the tree is too large: more than {MAX_ENTRIES} files or {max} MiB of paths"
            )));
        }
        rest = &rest[end + 21..];
    }
    known.insert(id.to_owned(), extent);
    Ok(extent)
}

/// True if resolving `path` the way Linux does would escape the repository. A symlink loop does not.
fn escapes_root(path: &str, links: &BTreeMap<&str, String>) -> bool {
    let mut left: VecDeque<&str> = path.split('/').collect();
    let mut at = String::new();
    let mut hops = 0;
    while let Some(part) = left.pop_front() {
        let parent = at.rfind('/');
        match part {
            "" | "." => {}
            ".." => match parent {
                Some(parent) => at.truncate(parent),
                None => return true,
            },
            name => {
                let before = at.len();
                at.extend(["/", name]);
                let Some(target) = links.get(&at[1..]) else { continue };
                hops += 1;
                if target.starts_with('/') || hops > MAX_SYMLINK_HOPS {
                    return hops <= MAX_SYMLINK_HOPS;
                }
                at.truncate(before);
                target.rsplit('/').for_each(|part| left.push_front(part));
            }
        }
    }
    false
}

fn corrupt() -> PushError {
    PushError::rejected("an object of the commit is missing or corrupt")
}

/// A long-running `git cat-file --batch` process.
struct ObjectReader {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
    /// The total size of the objects read so far, in bytes.
    bytes: u64,
}

impl ObjectReader {
    fn start(git: &Git) -> Result<Self, PushError> {
        let mut command = git.command(["cat-file", "--batch=%(objectsize)"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let (requests, responses) = child.stdin.take().zip(child.stdout.take()).ok_or_else(corrupt)?;
        Ok(Self { child, requests, responses: BufReader::new(responses), bytes: 0 })
    }

    /// Returns the content of an object, which may have at most `max_size` bytes.
    fn read(&mut self, id: &str, max_size: u64) -> Result<Vec<u8>, PushError> {
        self.requests.write_all(format!("{id}\n").as_bytes())?;
        let mut size = String::new();
        self.responses.read_line(&mut size)?;
        let size: u64 = size.trim().parse().map_err(|_| corrupt())?;
        if size > max_size {
            return Err(PushError::rejected("a tree object or symlink target is too large"));
        }
        self.bytes += size;
        // A line end follows the content.
        let mut content = vec![0; size as usize + 1];
        self.responses.read_exact(&mut content)?;
        content.pop();
        Ok(content)
    }
}

impl Drop for ObjectReader {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_as_linux_does() {
        let links = [
            ("inside", "a/b", false),
            ("a/up", "..", false),
            ("loop", "loop/..", false),
            ("absolute", "/etc/passwd", true),
            ("a/out", "../../x", true),
            ("through", "a/up/..", true),
            ("back", "../source/x", true),
        ];
        let all = links.iter().map(|(path, target, _)| (*path, (*target).to_owned())).collect();
        for (path, _, expected) in links {
            assert_eq!(escapes_root(path, &all), expected, "{path}");
        }
    }
}
