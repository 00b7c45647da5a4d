//! A repository hosted by the cluster. Its branches live in the replicated state. Its objects are stored as packages, which reach a quorum
//! of servers before any branch points to them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use icefield_api::operations::{ChangeRepository, GetReleases, GetRepository};
use icefield_api::{BranchName, CommitId, ErrorCode, Repository, RepositoryChange, RepositoryStep, TagName};
use icefield_cache::{Packages, StoreDir};
use icefield_client::ClientError;
use icefield_spec::{Name, RepositoryName, StackName, StorePath};

use crate::directories::remove_tree;
use crate::git::run;
use crate::objects::{Objects, move_into_cache};
use crate::{Lease, PushError, Session};

/// The number of packs at which the repository is repacked into one.
const REPACK_THRESHOLD: usize = 32;
/// The maximum number of shallow commits in a repository.
const MAX_SHALLOW_COMMITS: usize = 1_000;

/// Sends a package of the session to a quorum of servers.
pub(crate) type SendPackage<'a> = &'a dyn Fn(&StorePath) -> Result<(), PushError>;

/// Returns the stack of a branch: the production stack for `main`, and `shop@feature-x` for `feature/X`.
///
/// # Errors
/// The team's name leaves no room for a branch in the name of a namespace.
pub fn stack_of(repository: &RepositoryName, branch: &BranchName) -> Result<StackName, PushError> {
    let environment = (branch.as_str() != "main").then(|| Name::new(&environment_name(&repository.team, branch)));
    let name = environment.transpose().map(|branch| StackName { repository: repository.clone(), branch });
    let name = name.and_then(|name| name.namespace().map(|_| name));
    name.map_err(|error| PushError::rejected(format!("the team's name is too long for branch environments: {error}")))
}

/// Turns a branch into a DNS label. If that loses more than case and punctuation, a hash keeps it distinct.
fn environment_name(team: &Name, branch: &BranchName) -> String {
    const MAX_LEN: usize = 40;
    const HASH_LEN: usize = 6;
    let max_len = MAX_LEN.min(Name::MAX_LEN.saturating_sub(team.as_str().len() + 1));
    let words = branch.as_str().split(|character: char| !character.is_ascii_alphanumeric());
    let mut name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-").to_ascii_lowercase();
    if branch.as_str().is_ascii() && (1..=max_len).contains(&name.len()) {
        return name;
    }
    name.truncate(max_len.saturating_sub(HASH_LEN + 1));
    if !name.is_empty() && !name.ends_with('-') {
        name.push('-');
    }
    name.push_str(&blake3::hash(branch.as_str().as_bytes()).to_hex().as_str()[..HASH_LEN]);
    name
}

/// A hosted repository that this session has locked. Dropping it passes the lock to the next session in the queue.
#[derive(Debug)]
pub struct LockedRepository<'a> {
    session: &'a Session,
    name: RepositoryName,
    ticket: u64,
    lease: Lease,
    pub(crate) record: Repository,
}

impl<'a> LockedRepository<'a> {
    /// Acquires the repository lock. Calls `on_wait` with the number of pushes ahead whenever it changes.
    ///
    /// # Errors
    /// The cluster rejects the request, or the session is stopped meanwhile.
    pub fn enter(session: &'a Session, name: &RepositoryName, on_wait: impl Fn(usize)) -> Result<Self, PushError> {
        // Use 53 bits, because some JSON parsers cannot represent larger integers.
        let ticket = u64::from_le_bytes(icefield_pki::random_bytes()?) >> 11;
        let change = RepositoryChange { ticket, step: RepositoryStep::Enter };
        let record = session.wait(session.client.call(ChangeRepository, [name], &change))?;
        let client = session.client.clone();
        let own = name.clone();
        let lease = session.spawn_lease_renewal(move || {
            let client = client.clone();
            let name = own.clone();
            let change = RepositoryChange { ticket, step: RepositoryStep::Renew };
            async move { client.call(ChangeRepository, [&name], &change).await.map(drop) }
        });
        let mut locked = Self { session, name: name.clone(), ticket, lease, record };
        let mut told = 0;
        loop {
            match locked.record.queue.iter().position(|waiting| waiting.id == ticket) {
                // Wait for the leader to resolve any interrupted push first.
                Some(0) if locked.record.pending_update.is_none() => return Ok(locked),
                Some(ahead) if !session.stop.load(Ordering::Relaxed) => {
                    if std::mem::replace(&mut told, ahead) != ahead {
                        on_wait(ahead);
                    }
                }
                _ => return Err(PushError::Cancelled),
            }
            std::thread::sleep(Duration::from_millis(50));
            locked.record = read_record(session, name)?;
        }
    }

    /// Returns the lease on the repository lock.
    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns the branch that deploys the stack `name`, with its commit.
    pub fn branch_of(&self, name: &StackName) -> Option<(&BranchName, &CommitId)> {
        self.record.branches.iter().find(|(branch, _)| stack_of(&self.name, branch).is_ok_and(|own| own == *name))
    }

    /// Records the intent to deploy commit `to` to a branch's stack, or to remove the stack. If the lock is released before the branch is
    /// updated, the leader resolves the pending deploy.
    ///
    /// # Errors
    /// The lock was lost, or the cluster is unreachable.
    pub fn begin_deploy(&mut self, branch: &BranchName, to: Option<&CommitId>) -> Result<(), PushError> {
        let environment = stack_of(&self.name, branch)?.branch;
        Ok(self.change(RepositoryStep::Try { branch: branch.clone(), environment, to: to.cloned() })?)
    }

    /// Moves or deletes a branch.
    ///
    /// # Errors
    /// The lock was lost, or the cluster is unreachable.
    pub fn move_branch(&mut self, branch: &BranchName, to: Option<&CommitId>) -> Result<(), PushError> {
        Ok(self.change(RepositoryStep::Move { branch: branch.clone(), to: to.cloned() })?)
    }

    /// Keeps the output of a push for the dashboard. The pusher has seen it, so a failure does not matter.
    pub(crate) fn record_log(&mut self, branch: &BranchName, commit: &CommitId, succeeded: bool, text: String) {
        let _ = self.change(RepositoryStep::Record { branch: branch.clone(), commit: commit.clone(), succeeded, text });
    }

    /// Creates, moves or deletes a tag.
    pub(crate) fn move_tag(&mut self, tag: TagName, to: Option<CommitId>) -> Result<(), PushError> {
        Ok(self.change(RepositoryStep::Tag { tag, to })?)
    }

    /// Returns true if `branch` can be moved to `commit`: the repository has the commit, or has lost the branch's objects anyway.
    ///
    /// # Errors
    /// The repository's objects cannot be fetched.
    pub fn can_move(&self, branch: &BranchName, commit: &CommitId) -> Result<bool, PushError> {
        let objects = self.open()?;
        Ok(objects.lost_branches.contains(branch) || !objects.intact_commits([commit])?.is_empty())
    }

    fn change(&mut self, step: RepositoryStep) -> Result<(), ClientError> {
        let change = RepositoryChange { ticket: self.ticket, step };
        self.record = self.session.wait(self.session.client.call(ChangeRepository, [&self.name], &change))?;
        Ok(())
    }

    /// Returns a temporary repository with all objects, and removes the packs from the cache that are no longer used.
    pub(crate) fn open(&self) -> Result<Objects, PushError> {
        for entry in fs::read_dir(self.session.directories.packs(&self.name)?)?.flatten() {
            if !self.record.packs.iter().any(|pack| entry.file_name() == pack.path.base_name()) {
                remove_tree(&entry.path());
            }
        }
        Objects::fetch(self.session, &self.name, &self.record)
    }

    /// Uploads the pack in `staged` to the cluster. If there are too many packs, some are lost, or the user's quota is exhausted, it
    /// instead repacks everything reachable from the branches, their past releases, the tags and `new`.
    pub(crate) fn store(
        &mut self,
        objects: &Objects,
        (staged, shallow): (&Path, BTreeSet<CommitId>),
        new: &[&CommitId],
        send: SendPackage<'_>,
    ) -> Result<(), PushError> {
        if !objects.has_lost_packs && self.record.packs.len() < REPACK_THRESHOLD && shallow.len() < MAX_SHALLOW_COMMITS
        {
            match self.store_pack(staged, shallow.clone(), false, send) {
                Err(PushError::Cluster(ClientError::Rejected(body))) if body.code == ErrorCode::TooLarge => {}
                stored => return stored,
            }
        }
        let mut wanted: BTreeSet<CommitId> = self
            .record
            .branches
            .values()
            .chain(self.record.tags.values())
            .chain(new.iter().copied())
            .cloned()
            .collect();
        for name in self.record.branches.keys().filter_map(|branch| stack_of(&self.name, branch).ok()) {
            let releases = self.session.wait(self.session.client.call(GetReleases, [&name], &()))?.releases;
            wanted
                .extend(releases.into_iter().filter(|release| !release.withdrawn).filter_map(|release| release.commit));
        }
        let wanted: String = objects.peel_intact(&wanted)?.keys().map(|object| format!("{object}\n")).collect();
        let whole = self.session.new_path("pack");
        fs::create_dir(&whole)?;
        let mut command = objects.git.command(["pack-objects", "--quiet", "--revs", "--delta-base-offset"]);
        command.arg(whole.join("pack"));
        run(command, wanted.as_bytes(), "repack the repository")?;
        let compacted = self.session.new_repository()?;
        compacted.link_packs(&whole)?;
        self.store_pack(&whole, compacted.commits(&shallow)?, true, send)
    }

    fn store_pack(
        &mut self,
        directory: &Path,
        shallow: BTreeSet<CommitId>,
        replaces: bool,
        send: SendPackage<'_>,
    ) -> Result<(), PushError> {
        let packages = Packages::open(self.session.packages()).map_err(std::io::Error::other)?;
        let packed = packages.pack(directory, &mut |_| true)?;
        let bytes = packages.open_nar(&packed)?.map_or(0, |(_, bytes)| bytes);
        let path: StorePath = StoreDir::packages().join(&packed).parse().map_err(std::io::Error::other)?;
        send(&path)?;
        self.change(RepositoryStep::Store { path: path.clone(), bytes, replaces, shallow })?;
        // The cache only saves a download.
        let _ = move_into_cache(directory, &self.session.directories.packs(&self.name)?.join(path.base_name()));
        Ok(())
    }
}

impl Drop for LockedRepository<'_> {
    fn drop(&mut self) {
        // If this fails, the lease simply expires.
        let _ = self.change(RepositoryStep::Leave);
        // A repository that was never created counts against no quota.
        if self.record == Repository::default()
            && let Ok(cache) = self.session.directories.packs(&self.name)
        {
            remove_tree(&cache);
        }
    }
}

/// Returns the cluster's record of a repository; an empty one if it does not exist.
pub(crate) fn read_record(session: &Session, name: &RepositoryName) -> Result<Repository, PushError> {
    Ok(session.wait(session.client.call(GetRepository, [name], &()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(team: &str, branch: &str) -> String {
        stack_of(&team.parse().unwrap(), &branch.parse().unwrap()).unwrap().namespace().unwrap().to_string()
    }

    #[test]
    fn long_and_odd_branches_get_distinct_namespaces() {
        assert_eq!(namespace("shop", "main"), "shop");
        assert_eq!(namespace("shop", "Fix/#12"), "shop-fix-12");
        let long = "dependabot/npm_and_yarn/frontend/typescript-eslint/eslint-plugin-8.18";
        let branches = [long, &format!("{long}.1"), "修正", "機能", "fix/ä", "fix/ö", "_", "#"];
        for team in ["shop", &"t".repeat(56)] {
            let names: BTreeSet<String> = branches.iter().map(|branch| namespace(team, branch)).collect();
            assert_eq!(names.len(), branches.len());
        }
    }
}
