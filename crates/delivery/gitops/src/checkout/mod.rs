//! Writes the parts of a commit that a stack uses, with their submodules and Git LFS content.
//!
//! A path is either checked out completely or absent. The rest of a monorepo is never read, so it cannot fail a release.
//!
//! The endpoint may be root. No write follows a symlink, because each entry is created exclusively, in a directory that was created here.

pub(crate) mod lfs;
mod submodule;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use icefield_api::{CommitId, GitUrl};
use icefield_build::symlinks;

use self::lfs::LfsPointer;
pub(crate) use self::tree::check_tree_size;
use self::tree::{CheckoutUsage, EntryKind, ObjectReader, PathSet, TreeEntry, corrupt};
use crate::fetcher::Fetcher;
use crate::git::run;
use crate::{Git, PushError, remove_tree};

const MAX_SYMLINKS: usize = 10_000;
/// The maximum length of a symlink's target, in bytes.
const MAX_TARGET_LEN: u64 = 1_024;
/// The maximum number of submodules, including nested ones.
const MAX_SUBMODULES: usize = 100;

/// The commit that is deployed, or that of a submodule.
#[derive(Debug, Clone)]
struct GitModule {
    git: Git,
    commit: CommitId,
    /// The path in the checkout.
    path: PathBuf,
    /// The URL that it was fetched from; `None` if it was pushed.
    url: Option<GitUrl>,
}

impl GitModule {
    /// Returns the settings of a committed file in git's config syntax, by full key.
    fn settings(&self, file: &str) -> Result<BTreeMap<String, String>, PushError> {
        const MAX_SIZE: u64 = 128 << 10;
        const MAX_SECTION_LEN: usize = 500;
        let text = ObjectReader::start(&self.git)?.find(&format!("{}:{file}", self.commit), MAX_SIZE, file)?;
        let text = text.unwrap_or_default();
        // Git repeats the name of a section for each of its keys.
        if text.split(|byte| *byte == b'\n').any(|line| line.len() > MAX_SECTION_LEN && line.contains(&b'[')) {
            return Err(PushError::rejected(format!("{file} has a section name of more than {MAX_SECTION_LEN} bytes")));
        }
        let command = self.git.command(["config", "--no-includes", "--file", "-", "--list", "-z"]);
        let listing = run(command, &text, "parse .gitmodules or .lfsconfig")?;
        let pairs = listing.split('\0').filter_map(|setting| setting.split_once('\n'));
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }
}

/// A sparse checkout in the session's directory. A session has one at a time.
pub(crate) struct Checkout<'a> {
    pub(crate) fetcher: &'a Fetcher<'a>,
    notify: &'a (dyn Fn(&str) + Sync),
    root: PathBuf,
    top: GitModule,
    /// The submodules by path; `None` for those with `update = none`.
    submodules: BTreeMap<PathBuf, Option<GitModule>>,
    complete: PathSet,
    directories: BTreeSet<PathBuf>,
    links: BTreeMap<PathBuf, PathBuf>,
    usage: CheckoutUsage,
    started: Instant,
}

impl<'a> Checkout<'a> {
    /// Creates an empty checkout of `commit`. `notify` receives progress messages.
    pub(crate) fn new(
        git: &Git,
        commit: &CommitId,
        fetcher: &'a Fetcher<'a>,
        notify: &'a (dyn Fn(&str) + Sync),
    ) -> Result<Self, PushError> {
        let root = fetcher.session.checkout();
        // Deleting many files is slow and must not delay a rollout, so it is left to the next checkout, or the end of the session.
        remove_tree(&root);
        fs::create_dir(&root)?;
        let url = fetcher.origin.cloned();
        Ok(Self {
            fetcher,
            notify,
            root,
            top: GitModule { git: git.clone(), commit: commit.clone(), path: PathBuf::new(), url },
            submodules: BTreeMap::new(),
            complete: PathSet::default(),
            directories: BTreeSet::new(),
            links: BTreeMap::new(),
            usage: CheckoutUsage::default(),
            started: Instant::now(),
        })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn is_in_submodule(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.submodules.contains_key(ancestor))
    }

    /// Checks out those of `paths` that exist, and the targets of their symlinks. Returns false if all were requested before.
    ///
    /// # Errors
    /// A limit is exceeded, a symlink escapes, or a submodule or Git LFS content cannot be fetched.
    pub(crate) fn add(&mut self, paths: &[PathBuf]) -> Result<bool, PushError> {
        for round in 0..=symlinks::MAX_SYMLINK_HOPS {
            let mut wanted = PathSet::default();
            // A new symlink can change where earlier ones lead, so all are resolved again.
            for path in self.links.keys().chain(paths) {
                self.check_deadline()?;
                let resolved = symlinks::resolve(path, &self.links).ok_or_else(|| self.escape_error(path))?;
                if !self.complete.covers(&resolved) {
                    wanted.0.insert(resolved);
                }
            }
            if wanted.0.is_empty() {
                return Ok(round > 0);
            }
            self.write_module(&self.top.clone(), &wanted)?;
            self.complete.0.append(&mut wanted.0);
        }
        Err(PushError::rejected("the commit has too many levels of symlinks"))
    }

    /// Fails if the session is cancelled, or the checkout as a whole has taken longer than a build may.
    fn check_deadline(&self) -> Result<(), PushError> {
        if self.fetcher.session.stop.load(Ordering::Relaxed) {
            return Err(PushError::Cancelled);
        }
        let limit = self.fetcher.policy.build_time;
        if self.started.elapsed() > limit.duration() {
            return Err(PushError::Limit(format!("the checkout took longer than {limit} (build_time)")));
        }
        Ok(())
    }

    fn escape_error(&self, path: &Path) -> PushError {
        PushError::rejected(match self.links.get(path) {
            Some(target) => format!("symlink {} → {} points outside the repository", path.display(), target.display()),
            None => format!("{} is outside the repository", path.display()),
        })
    }

    fn write_module(&mut self, module: &GitModule, wanted: &PathSet) -> Result<(), PushError> {
        self.check_deadline()?;
        let mut objects = ObjectReader::start(&module.git)?;
        let entries = objects.list(&module.commit, &module.path, wanted, &self.complete, &mut self.usage)?;
        let files = entries.iter().filter(|entry| matches!(entry.kind, EntryKind::File { .. }));
        let ids: String = files.flat_map(|entry| [entry.id.as_str(), "\n"]).collect();
        let measure = module.git.command(["cat-file", "--buffer", "--batch-check=%(objectsize)"]);
        for size in run(measure, ids.as_bytes(), "measure the files")?.lines() {
            self.usage.add_file(size.parse().map_err(|_| corrupt())?)?;
        }
        let mut pointers = Vec::new();
        for entry in &entries {
            let written = self.write_entry(&mut objects, entry);
            let failed = |error| PushError::rejected(format!("cannot check out {}: {error}", entry.path.display()));
            pointers.extend(written.map_err(failed)?);
        }
        drop(objects);
        let pointers = lfs::remove_excluded(self, module, pointers)?;
        for pointer in &pointers {
            self.usage.add_file(pointer.size)?;
        }
        lfs::fetch(self, module, &pointers)?;
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Submodule) {
            if let Some(inner) = self.submodule(module, entry)? {
                self.write_module(&inner, wanted)?;
            }
        }
        Ok(())
    }

    /// Creates one entry. A file in Git LFS stays empty, and its pointer is returned.
    fn write_entry(&mut self, objects: &mut ObjectReader, entry: &TreeEntry) -> Result<Option<LfsPointer>, PushError> {
        let destination = self.root.join(&entry.path);
        match entry.kind {
            EntryKind::Directory | EntryKind::Submodule => {
                if self.directories.insert(entry.path.clone()) {
                    fs::create_dir(destination)?;
                }
            }
            EntryKind::Symlink if self.links.contains_key(&entry.path) => {}
            EntryKind::Symlink => {
                if self.links.len() >= MAX_SYMLINKS {
                    return Err(PushError::rejected(format!("the commit has more than {MAX_SYMLINKS} symlinks")));
                }
                let target = OsString::from_vec(objects.read(&entry.id, MAX_TARGET_LEN, "its target")?);
                symlink(&target, destination)?;
                self.links.insert(entry.path.clone(), target.into());
            }
            EntryKind::File { mode } => {
                let mut file = File::options().write(true).create_new(true).mode(mode).open(destination)?;
                let size = objects.request(&entry.id)?.ok_or_else(corrupt)?;
                let head = objects.receive_head(size.min(LfsPointer::HEAD_SIZE))?;
                let remaining = size - head.len() as u64;
                if let Some(pointer) = LfsPointer::parse(&entry.path, &head)? {
                    objects.receive(remaining, &mut io::sink())?;
                    return Ok(Some(pointer));
                }
                file.write_all(&head)?;
                objects.receive(remaining, &mut file)?;
            }
        }
        Ok(None)
    }

    /// Returns the submodule at `entry`, which is fetched on first use.
    fn submodule(&mut self, parent: &GitModule, entry: &TreeEntry) -> Result<Option<GitModule>, PushError> {
        if let Some(known) = self.submodules.get(&entry.path) {
            return Ok(known.clone());
        }
        if self.submodules.len() >= MAX_SUBMODULES {
            return Err(PushError::rejected(format!("the commit has more than {MAX_SUBMODULES} submodules")));
        }
        let fetched = submodule::fetch(self, parent, entry)?;
        self.submodules.insert(entry.path.clone(), fetched.clone());
        Ok(fetched)
    }
}

impl Drop for Checkout<'_> {
    fn drop(&mut self) {
        for module in self.submodules.values().flatten() {
            remove_tree(module.git.directory());
        }
    }
}
