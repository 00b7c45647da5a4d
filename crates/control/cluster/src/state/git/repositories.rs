//! The git repositories that the cluster keeps: their branches, and the names of the packages with their objects.
//!
//! Pushes to a repository wait in its queue, whichever servers they have reached. Only the first one may change it.

use std::sync::Arc;

use icefield_api::{
    BranchName, CommitId, GitLease, PendingBranchUpdate, PushLog, Repository, RepositoryChange, RepositoryStep, Stack,
    StoredPack,
};
use icefield_spec::{Bytes, PushPolicy, RepositoryName, Spec, StackName, Timestamp};

use crate::state::{Command, Effect, GitRejection, State};

/// The maximum number of pushes that wait for one repository.
const MAX_QUEUED_PUSHES: usize = 64;
/// The maximum number of branches of a repository.
const MAX_BRANCHES: usize = 1_000;
/// The maximum number of tags of a repository.
const MAX_TAGS: usize = 1_000;

impl State {
    /// Executes a step of a push by the user `by`.
    pub(in crate::state) fn change_repository(
        &mut self,
        at: Timestamp,
        name: RepositoryName,
        by: &str,
        RepositoryChange { ticket, step }: RepositoryChange,
    ) -> Result<Effect, GitRejection> {
        let before = self.repositories.get(&name).map(|repository| Repository::clone(repository));
        let mut repository = before.clone().unwrap_or_default();
        repository.queue.retain(|waiting| waiting.until > at);
        let place = repository.queue.iter().position(|waiting| waiting.id == ticket);
        let lease = GitLease { id: ticket, until: at + GitLease::LEASE };
        let policy = self.spec.as_ref().map(|spec| spec.push_policy()).unwrap_or_default();
        match (step, place) {
            (RepositoryStep::Enter | RepositoryStep::Renew, Some(place)) => repository.queue[place] = lease,
            (RepositoryStep::Enter, None) if repository.queue.len() >= MAX_QUEUED_PUSHES => {
                return Err(GitRejection::QueueFull);
            }
            (RepositoryStep::Enter, None) => {
                if is_abandoned(&repository, at) {
                    self.check_repositories(at, by, &policy)?;
                    repository = Repository { creator: by.to_owned(), ..Repository::default() };
                }
                repository.queue.push(lease);
            }
            (RepositoryStep::Leave, _) => {
                repository.queue.retain(|waiting| waiting.id != ticket);
                repository.pending_update.take_if(|pending_update| {
                    pending_update.ticket == ticket && !self.is_applied(&name, pending_update)
                });
            }
            (RepositoryStep::Try { branch, environment, to }, Some(0)) => {
                repository.pending_update =
                    Some(PendingBranchUpdate { ticket, branch, environment, to, since: self.version });
            }
            (RepositoryStep::Settle, None) => {
                let pending_update =
                    repository.pending_update.take_if(|pending_update| pending_update.ticket == ticket);
                if let Some(pending_update) =
                    pending_update.filter(|pending_update| self.is_applied(&name, pending_update))
                {
                    move_branch(&mut repository, pending_update.branch, pending_update.to);
                }
            }
            (RepositoryStep::Store { path, bytes, replaces, shallow }, Some(0)) => {
                let used = self.stored_by(by, &name, &repository);
                repository.packs.retain(|pack| !replaces && pack.path != path);
                repository.packs.push(StoredPack { path, bytes, by: by.to_owned() });
                repository.shallow = shallow;
                let needed = self.stored_by(by, &name, &repository);
                if needed > policy.storage.get() && needed > used {
                    return Err(GitRejection::Storage { needed: Bytes::new(needed), limit: policy.storage });
                }
            }
            (RepositoryStep::Move { branch, to }, Some(0)) => {
                repository.pending_update = None;
                move_branch(&mut repository, branch, to);
                if repository.branches.len() > MAX_BRANCHES {
                    return Err(GitRejection::Branches { limit: MAX_BRANCHES as u32 });
                }
            }
            (RepositoryStep::Record { branch, commit, succeeded, mut text }, Some(0)) => {
                PushLog::truncate(&mut text);
                // A step may be repeated.
                repository.logs.retain(|log| (&log.commit, &log.text) != (&commit, &text));
                repository.logs.insert(0, Arc::new(PushLog { at, by: by.to_owned(), branch, commit, succeeded, text }));
                repository.logs.truncate(PushLog::KEPT);
            }
            (RepositoryStep::Tag { tag, to }, Some(0)) => {
                match to {
                    Some(object) => repository.tags.insert(tag, object),
                    None => repository.tags.remove(&tag),
                };
                if repository.tags.len() > MAX_TAGS {
                    return Err(GitRejection::Tags { limit: MAX_TAGS as u32 });
                }
            }
            _ => return Err(GitRejection::LockLost),
        }
        let after = Some(repository).filter(|repository| !is_abandoned(repository, at));
        if after == before {
            return Ok(Effect::Nothing);
        }
        self.repositories.retain(|other, repository| *other != name && !is_abandoned(repository, at));
        self.repositories.extend(after.map(|repository| (name, Arc::new(repository))));
        Ok(Effect::Noted)
    }

    /// Returns the branch that the commit of `stack` is being pushed to, or was pushed to for an earlier release.
    pub(in crate::state) fn pushed_branch(&self, stack: &Stack) -> Option<BranchName> {
        let commit = stack.commit.as_ref()?;
        let repository = self.repositories.get(&stack.name.repository)?;
        if let Some(update) = &repository.pending_update
            && update.environment == stack.name.branch
            && update.to.as_ref() == Some(commit)
        {
            return Some(update.branch.clone());
        }
        self.releases.of(&stack.name).iter().find(|release| release.commit == stack.commit)?.branch.clone()
    }

    /// Returns true if a push in progress has applied its commit, or has removed its stack.
    fn is_applied(&self, name: &RepositoryName, pending_update: &PendingBranchUpdate) -> bool {
        match self.releases.of(&stack_of(name, pending_update)).first() {
            Some(release) => {
                pending_update.to.is_some()
                    && release.commit == pending_update.to
                    && release.entry.version > pending_update.since
            }
            None => pending_update.to.is_none(),
        }
    }

    /// Returns the command that rolls back an interrupted push; `None` if that is unnecessary or impossible. Rollbacks and deletions are
    /// not reverted.
    pub(crate) fn roll_back_push(
        &self,
        name: &RepositoryName,
        pending_update: &PendingBranchUpdate,
        at: Timestamp,
    ) -> Option<Command> {
        let stack = stack_of(name, pending_update);
        let before = self.releases.of(&stack).get(1);
        if pending_update.to.is_none()
            || !self.is_applied(name, pending_update)
            || before.is_some_and(|before| before.withdrawn)
        {
            return None;
        }
        let nothing = Arc::new(Spec::empty(self.spec.as_ref()?.cluster.clone()));
        let spec = before.map_or(nothing, |before| Arc::clone(&before.spec));
        let whole = self.with_stack(Some(&stack), Spec::clone(&spec)).ok()?;
        let (commit, variables) =
            before.map(|before| (before.commit.clone(), before.variables.clone())).unwrap_or_default();
        let stack = Stack { commit, variables, withdraws: true, ..Stack::new(stack) };
        whole.validate_stack_change(Some(&stack.name)).is_empty().then_some(Command::Declare {
            at,
            stack,
            spec,
            expect: None,
        })
    }

    /// Enforces the repository quota of the user `by`.
    fn check_repositories(&self, at: Timestamp, by: &str, policy: &PushPolicy) -> Result<(), GitRejection> {
        let own = self.repositories.values().filter(|other| other.creator == by && !is_abandoned(other, at));
        match own.count() < policy.repositories as usize {
            true => Ok(()),
            false => Err(GitRejection::Repositories { limit: policy.repositories }),
        }
    }

    /// Returns the storage that the user `by` would use, in bytes, if the repository `name` were `changed`.
    fn stored_by(&self, by: &str, name: &RepositoryName, changed: &Repository) -> u64 {
        let others = self.repositories.iter().filter(|(other, _)| *other != name).map(|(_, other)| &**other);
        let packs = others.chain([changed]).flat_map(|repository| &repository.packs);
        packs.filter(|pack| pack.by == by).fold(0, |sum, pack| sum.saturating_add(pack.bytes))
    }
}

fn stack_of(repository: &RepositoryName, pending_update: &PendingBranchUpdate) -> StackName {
    StackName { repository: repository.clone(), branch: pending_update.environment.clone() }
}

fn move_branch(repository: &mut Repository, branch: BranchName, to: Option<CommitId>) {
    match to {
        Some(commit) => repository.branches.insert(branch, commit),
        None => repository.branches.remove(&branch),
    };
}

/// True if a repository has no branch, and no push that could create one.
fn is_abandoned(repository: &Repository, at: Timestamp) -> bool {
    repository.branches.is_empty()
        && repository.pending_update.is_none()
        && repository.queue.iter().all(|waiting| waiting.until <= at)
}

#[cfg(test)]
mod tests {
    use icefield_spec::StorePath;

    use super::*;
    use crate::state::Applied;
    use crate::state::sample::{Sample, spec, time};

    fn step(
        sample: &mut Sample,
        at: u64,
        (name, by): (&str, &str),
        ticket: u64,
        step: RepositoryStep,
    ) -> Result<(), String> {
        let name = name.parse().unwrap();
        let by = by.to_owned();
        let change = RepositoryChange { ticket, step };
        match sample.command(Command::Repository { at: time(at), name, by, change }) {
            Applied::Rejected(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }

    fn move_main(digit: Option<&str>) -> RepositoryStep {
        RepositoryStep::Move {
            branch: "main".parse().unwrap(),
            to: digit.map(|digit| digit.repeat(40).parse().unwrap()),
        }
    }

    fn store(letter: &str, bytes: u64, replaces: bool) -> RepositoryStep {
        let path =
            format!("{}/{}-{}", StorePath::PACKAGE_STORE_DIR, letter.repeat(32), letter.repeat(20)).parse().unwrap();
        RepositoryStep::Store { path, bytes, replaces, shallow: Default::default() }
    }

    #[test]
    fn only_the_first_push_moves_a_branch_and_a_dead_one_loses_its_place() {
        let sample = &mut Sample::default();
        let shop = ("shop", "user sam");
        for ticket in [1, 2, 3, 1] {
            step(sample, 0, shop, ticket, RepositoryStep::Enter).unwrap();
        }
        assert!(step(sample, 1, shop, 2, move_main(Some("2"))).is_err());
        step(sample, 1, shop, 1, move_main(Some("1"))).unwrap();
        step(sample, 15_000, shop, 3, RepositoryStep::Renew).unwrap();
        step(sample, 15_000, shop, 2, RepositoryStep::Renew).unwrap();
        assert!(step(sample, 21_000, shop, 1, RepositoryStep::Renew).is_err());
        assert!(step(sample, 21_000, shop, 1, move_main(Some("1"))).is_err());
        assert!(step(sample, 21_000, shop, 3, move_main(Some("3"))).is_err());
        step(sample, 21_000, shop, 2, move_main(None)).unwrap();
        step(sample, 21_000, shop, 2, RepositoryStep::Leave).unwrap();
        step(sample, 21_000, shop, 3, RepositoryStep::Leave).unwrap();
        assert!(sample.state.repositories.is_empty(), "it goes with its last branch");
    }

    #[test]
    fn each_user_has_a_quota() {
        let mut fleet = spec(&["n1"], &[]);
        fleet.push = Some(Box::new(PushPolicy { repositories: 2, storage: Bytes::new(100), ..PushPolicy::default() }));
        let sample = &mut Sample::with(&["n1"], &fleet);
        for name in ["shop", "shop/blog"] {
            step(sample, 0, (name, "user sam"), 1, RepositoryStep::Enter).unwrap();
            step(sample, 0, (name, "user sam"), 1, store("a", 40, false)).unwrap();
        }
        assert!(
            step(sample, 0, ("shop/more", "user sam"), 1, RepositoryStep::Enter)
                .unwrap_err()
                .contains("2 repositories")
        );
        step(sample, 0, ("shop/more", "user kim"), 1, RepositoryStep::Enter).unwrap();
        assert!(step(sample, 0, ("shop", "user sam"), 1, store("b", 40, false)).unwrap_err().contains("quota"));
        step(sample, 0, ("shop", "user sam"), 1, store("b", 60, true)).unwrap();
        assert_eq!(sample.state.packages().len(), 2);
    }
}
