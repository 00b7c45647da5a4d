//! The objects of a repository: fetched from the servers, and cached by the endpoint.
//!
//! A backup to a file has a repository's branches, but not its objects. After a restore from it, these branches are *lost*: they
//! keep running, but clients do not see them, so the next push sends all their objects again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use icefield_api::operations::ListServers;
use icefield_api::{BranchName, CommitId, Repository, StoredPack};
use icefield_cache::{Packages, Source, StoreDir, UnpackedPackages};
use icefield_spec::RepositoryName;

use crate::{Git, PushError, Session};

/// A temporary copy of a repository.
pub(crate) struct Objects {
    pub(crate) git: Git,
    /// The cluster's record, without the refs and shallow commits that are lost.
    pub(crate) available: Repository,
    pub(crate) has_lost_packs: bool,
    pub(crate) lost_branches: BTreeSet<BranchName>,
}

impl Objects {
    /// Copies the repository that `record` describes.
    ///
    /// # Errors
    /// A pack cannot be fetched. It counts as lost only if every server responds that it does not have it.
    pub(crate) fn fetch(session: &Session, name: &RepositoryName, record: &Repository) -> Result<Self, PushError> {
        let git = session.new_repository()?;
        let mut has_lost_packs = false;
        for pack in &record.packs {
            let cached = session.directories.packs(name)?.join(pack.path.base_name());
            if git.link_packs(&cached).is_ok() {
                continue;
            }
            let Some(fetched) = fetch_pack(session, pack)? else {
                has_lost_packs = true;
                continue;
            };
            git.link_packs(&fetched)?;
            // Another session may have been faster.
            let _ = move_into_cache(&fetched, &cached);
        }
        let available = Repository { shallow: git.commits(&record.shallow)?, ..record.clone() };
        git.set_shallow(&available.shallow)?;

        let mut objects = Self { git, available, has_lost_packs, lost_branches: BTreeSet::new() };
        let intact = objects.intact_commits(record.branches.values())?;
        let lost = objects.available.branches.extract_if(.., |_, commit| !intact.contains(commit));
        objects.lost_branches = lost.map(|(branch, _)| branch).collect();
        let tagged = objects.peel_intact(record.tags.values())?;
        objects.available.tags.retain(|_, object| tagged.contains_key(object));
        objects.git.set_refs(&objects.available)?;
        Ok(objects)
    }

    /// Filters `ids` to the commits whose reachable objects are all present.
    pub(crate) fn intact_commits<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a CommitId>,
    ) -> Result<BTreeSet<CommitId>, PushError> {
        let mut intact = BTreeSet::new();
        for commit in self.git.commits(ids)? {
            // Each pack was checked when it arrived, so the slow walk is needed only after a loss.
            if !self.has_lost_packs || self.git.is_connected(&commit)? {
                intact.insert(commit);
            }
        }
        Ok(intact)
    }

    /// Like [`Git::peel`], but only for [`Self::intact_commits`].
    pub(crate) fn peel_intact<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a CommitId>,
    ) -> Result<BTreeMap<CommitId, CommitId>, PushError> {
        let mut peeled = self.git.peel(ids)?;
        let intact = self.intact_commits(peeled.values())?;
        peeled.retain(|_, commit| intact.contains(commit));
        Ok(peeled)
    }

    /// Adds advice to an error about missing objects. Git omits the ancestors of advertised commits, even if those are shallow.
    pub(crate) fn explain_missing(&self, error: PushError) -> PushError {
        if self.available.shallow.is_empty() {
            return error;
        }
        PushError::rejected(format!(
            "{error}\nthis repository lacks older history, because it was pushed from a shallow clone; rebase onto a deployed \
             commit, or push from a `git clone --depth 1`"
        ))
    }

    /// Verifies and indexes the pack in `staged`. `shallow` is the client's set of shallow commits. Returns the repository's new set.
    pub(crate) fn index(&self, staged: &Path, shallow: &BTreeSet<CommitId>) -> Result<BTreeSet<CommitId>, PushError> {
        let git = &self.git;
        let mut all = self.available.shallow.clone();
        all.extend(shallow.difference(&git.commits(shallow)?).cloned());
        git.set_shallow(&all)?;
        let hash = git.index_pack(&staged.join("incoming.pack")).map_err(|error| self.explain_missing(error))?;
        for ending in ["pack", "idx"] {
            fs::rename(
                staged.join(format!("incoming.{ending}")),
                staged.join(format!("pack-{}.{ending}", hash.trim())),
            )?;
        }
        git.link_packs(staged)?;
        git.commits(&all)
    }
}

/// Renames the directory of a pack to `cached`. The cache is trusted, so the files are flushed first: after a power failure, they are
/// complete or absent.
pub(crate) fn move_into_cache(directory: &Path, cached: &Path) -> io::Result<()> {
    for file in fs::read_dir(directory)? {
        File::open(file?.path())?.sync_all()?;
    }
    File::open(directory)?.sync_all()?;
    fs::rename(directory, cached)
}

/// Gets a pack from the first server that has it. Returns the directory with its files, or `None` if no server has it.
fn fetch_pack(session: &Session, pack: &StoredPack) -> Result<Option<PathBuf>, PushError> {
    let failed = io::Error::other::<Box<dyn std::error::Error + Send + Sync>>;
    let packages = Packages::open(session.packages()).map_err(|error| failed(error.into()))?;
    let path = StoreDir::packages().path(pack.path.as_str()).map_err(|error| failed(error.into()))?;
    let source = |url: &String| {
        Source::new(format!("{url}/v1/packages"), session.connections.http.clone()).with_query("stale=true")
    };
    let mut servers = session.connections.servers.clone();
    servers
        .extend(session.wait(session.client.call(ListServers, [], &()))?.servers.into_iter().map(|server| server.api));
    session
        .wait(packages.fetch(path.hash(), servers.iter().map(source).collect()))
        .map_err(|error| failed(error.into()))?;
    let Some((nar, _)) = packages.open_nar(&path)? else { return Ok(None) };
    let unpacked = UnpackedPackages::new(session.new_path("fetched"));
    unpacked.add("pack", nar)?;
    // A directory can be moved only if it can be written.
    fs::set_permissions(unpacked.path("pack"), fs::Permissions::from_mode(0o755))?;
    Ok(Some(unpacked.path("pack")))
}
