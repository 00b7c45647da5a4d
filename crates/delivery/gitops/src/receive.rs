//! Serves `git push` (receive-pack) and `git fetch` (upload-pack).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flate2::read::GzDecoder;
use icefield_api::{BranchName, CommitId, Line, Repository, TagName};
use icefield_cache::MAX_PACKAGE_SIZE;
use icefield_spec::{Bytes, RepositoryName, StackName, StorePath};

use crate::objects::Objects;
use crate::repository::read_record;
use crate::wire::{FLUSH, RefName, RefStatus, RefUpdate, UpdateRequest, advertisement, copy_pack, packet};
use crate::{Git, GitPhase, GitRequest, GitService, Lease, LockedRepository, Progress, PushError, Session, stack_of};

/// The variable of a release that holds `-o directory`, so that later pushes keep it and a rollback restores it.
pub(crate) const DIRECTORY_VARIABLE: &str = "icefield.directory";

/// The options of `git push -o`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushOptions {
    /// True to build and plan, and to change nothing.
    pub dry_run: bool,
    /// True to move the branch without waiting for the rollout.
    pub no_wait: bool,
    /// True to approve changes that would otherwise need manual confirmation.
    pub confirm: bool,
    /// True to update the images to what their tags point to.
    pub pull: bool,
    /// Updates to the branch's variables; `None` unsets one.
    pub variables: BTreeMap<String, Option<String>>,
}

impl PushOptions {
    fn parse(texts: &[String]) -> Result<Self, PushError> {
        let mut options = Self::default();
        for text in texts {
            match text.splitn(3, '=').collect::<Vec<_>>()[..] {
                ["dry-run"] => options.dry_run = true,
                ["no-wait"] => options.no_wait = true,
                ["pull"] => options.pull = true,
                ["confirm"] => options.confirm = true,
                ["directory", path] => {
                    options.variables.insert(DIRECTORY_VARIABLE.into(), Some(path.into()));
                }
                ["set", name @ ("environment" | "namespace"), _] => {
                    return Err(PushError::rejected(format!(
                        "cannot set variable {name}: it is derived from the branch"
                    )));
                }
                ["set", name, value] => {
                    options.variables.insert(name.into(), Some(value.into()));
                }
                ["unset", name] => {
                    options.variables.insert(name.into(), None);
                }
                _ => {
                    let known = "dry-run, no-wait, pull, confirm, directory=PATH, set=NAME=VALUE and unset=NAME";
                    return Err(PushError::rejected(format!(
                        "unknown push option {text:?}; valid options are {known}"
                    )));
                }
            }
        }
        Ok(options)
    }
}

/// A request to deploy one pushed branch.
#[derive(Debug)]
pub struct Deploy<'a> {
    /// The pushed branch.
    pub branch: &'a BranchName,
    /// The stack that the branch deploys to.
    pub stack: StackName,
    /// The new commit, and the repository that has it; `None` if the branch is deleted.
    pub source: Option<(&'a CommitId, &'a Git)>,
    /// The options of the push.
    pub options: &'a PushOptions,
    /// The lease on the repository.
    pub lease: &'a Lease,
    /// The output that the pusher sees.
    pub progress: &'a Progress,
}

/// Builds and applies stacks on behalf of a session.
pub trait Deployer {
    /// Returns the user's storage quota.
    ///
    /// # Errors
    /// The cluster is unreachable.
    fn storage_quota(&self) -> Result<Bytes, PushError>;

    /// Sends a package in [`Session::packages`] to a quorum of servers.
    ///
    /// # Errors
    /// The upload fails.
    fn send(&self, package: &StorePath) -> Result<(), PushError>;

    /// Builds a branch, applies it, and waits until it is healthy.
    ///
    /// # Errors
    /// Returns a short reason. The details have already been shown, and the stack is unchanged.
    fn deploy(&self, deploy: &Deploy<'_>) -> Result<(), PushError>;
}

/// Serves a git request on stdin and stdout. Returns the exit code.
pub fn serve_git(session: &Session, request: &GitRequest, deployer: &dyn Deployer) -> u8 {
    let answered = request.repository().and_then(|name| match request.service {
        GitService::Receive => receive(session, request, &name, deployer).map(|()| 0),
        GitService::Upload => upload(session, request, &name),
    });
    answered.unwrap_or_else(|error| {
        let head = if request.phase == GitPhase::Advertise { service_line(request) } else { Vec::new() };
        // The client may have disconnected.
        let _ = write(&[head, packet(format!("ERR {}", Line::from(error.to_string()).as_str()))].concat());
        1
    })
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(bytes).and_then(|()| output.flush())
}

/// Returns the service announcement that precedes the ref advertisement over HTTP.
fn service_line(request: &GitRequest) -> Vec<u8> {
    [&packet(format!("# service={}\n", request.service.name())), FLUSH].concat()
}

fn upload(session: &Session, request: &GitRequest, name: &RepositoryName) -> Result<u8, PushError> {
    /// The maximum decompressed size of a fetch request, in bytes.
    const MAX_FETCH_REQUEST_SIZE: u64 = 16 << 20;
    let record = read_record(session, name)?;
    if record.branches.is_empty() {
        return Err(PushError::rejected(format!("repository not found: {name}; the first push creates it")));
    }
    let Objects { git, available, .. } = Objects::fetch(session, name, &record)?;
    if available.branches.is_empty() {
        return Err(PushError::rejected(format!(
            "no server has the objects of {name} (expected after a restore); push it again"
        )));
    }
    let mut command = git.command(["upload-pack", "--strict", "--timeout=600"]);
    command.env("GIT_PROTOCOL", if request.version_2 { "version=2" } else { "" });
    match request.phase {
        GitPhase::Whole => {}
        GitPhase::Advertise => {
            write(&service_line(request))?;
            command.args(["--stateless-rpc", "--advertise-refs"]);
        }
        GitPhase::Rpc { gzip } => {
            command.arg("--stateless-rpc").stdin(if gzip { Stdio::piped() } else { Stdio::inherit() });
        }
    }
    let mut child = command.arg(git.directory()).spawn()?;
    if let Some(mut wishes) = child.stdin.take() {
        // Git itself reports a truncated request.
        let _ = io::copy(&mut GzDecoder::new(io::stdin().lock()).take(MAX_FETCH_REQUEST_SIZE), &mut wishes);
    }
    Ok(u8::from(!child.wait()?.success()))
}

fn receive(
    session: &Session,
    request: &GitRequest,
    name: &RepositoryName,
    deployer: &dyn Deployer,
) -> Result<(), PushError> {
    let record = read_record(session, name)?;
    // While the objects cannot be fetched, branches can still be deleted.
    let branches = || match Objects::fetch(session, name, &record) {
        Ok(objects) => advertisement(&objects.available),
        Err(_) => advertisement(&record),
    };
    let mut input: Box<dyn BufRead> = match request.phase {
        GitPhase::Advertise => return Ok(write(&[service_line(request), branches()].concat())?),
        GitPhase::Rpc { gzip: true } => Box::new(BufReader::new(GzDecoder::new(io::stdin().lock()))),
        GitPhase::Rpc { gzip: false } => Box::new(BufReader::with_capacity(64 << 10, io::stdin().lock())),
        GitPhase::Whole => {
            write(&branches())?;
            Box::new(BufReader::with_capacity(64 << 10, io::stdin().lock()))
        }
    };
    let updates = UpdateRequest::read(&mut input)?;
    if updates.updates.is_empty() {
        return Ok(());
    }
    let staged = updates.has_pack().then(|| stage(session, &mut input, deployer)).transpose().map(Option::flatten);
    let progress = Progress::start(updates.has("side-band-64k"), Arc::clone(&session.stop));
    let stop = Arc::clone(&session.stop);
    Session::on_hang_up(move || stop.store(true, Ordering::Relaxed));
    let statuses = staged.and_then(|staged| {
        let push =
            Push { session, name, deployer, progress: &progress, options: PushOptions::parse(&updates.options)? };
        push.run(&updates, staged.as_deref())
    });
    let statuses = statuses.unwrap_or_else(|error| vec![reject(&progress, &error); updates.updates.len()]);
    progress.finish(&updates.report(&statuses));
    Ok(())
}

/// Stages the pushed pack in a new directory, and returns its path; `None` if the pack is empty.
fn stage(session: &Session, input: &mut dyn BufRead, deployer: &dyn Deployer) -> Result<Option<PathBuf>, PushError> {
    let directory = session.new_path("pack");
    fs::create_dir(&directory)?;
    let mut file = BufWriter::with_capacity(256 << 10, File::create(directory.join("incoming.pack"))?);
    let objects = copy_pack(input, &mut file, deployer.storage_quota()?.min(Bytes::new(MAX_PACKAGE_SIZE)))?;
    file.flush()?;
    Ok((objects > 0).then_some(directory))
}

/// Prints the full error, and returns a rejection with its first line.
fn reject(progress: &Progress, error: &PushError) -> RefStatus {
    let text = error.to_string();
    for (number, line) in text.lines().enumerate() {
        progress.notify(&format!(
            "{} {}",
            if number == 0 { "error:" } else { " " },
            Line::from(line.to_owned()).as_str()
        ));
    }
    RefStatus::Rejected(text)
}

/// Returns true if one ref is a directory of the other. Git cannot clone both.
fn is_nested(a: &str, b: &str) -> bool {
    a.strip_prefix(b).or_else(|| b.strip_prefix(a)).is_some_and(|rest| rest.starts_with('/'))
}

/// A push whose pack has arrived.
struct Push<'a> {
    session: &'a Session,
    name: &'a RepositoryName,
    deployer: &'a dyn Deployer,
    progress: &'a Progress,
    options: PushOptions,
}

impl Push<'_> {
    /// Returns the status of each ref update. An error fails all of them.
    fn run(&self, request: &UpdateRequest, staged: Option<&Path>) -> Result<Vec<RefStatus>, PushError> {
        let waiting =
            |ahead| self.progress.notify(&format!("… waiting for other pushes to {}: {ahead} ahead", self.name));
        let mut locked = LockedRepository::enter(self.session, self.name, waiting)?;
        let objects = match locked.open() {
            // Deleting needs no objects.
            Err(_) if !request.has_pack() => Objects::fetch(self.session, self.name, &Repository::default())?,
            opened => opened?,
        };
        let shallow = staged.map(|staged| objects.index(staged, &request.shallow)).transpose()?;
        let commits = objects.peel_intact(request.updates.iter().filter_map(|update| update.to.as_ref()))?;
        let commit_of = |update: &RefUpdate| update.to.as_ref().and_then(|object| commits.get(object));
        let checked: Vec<_> =
            request.updates.iter().map(|update| self.check(&locked, &objects, update, commit_of(update))).collect();
        let good = request.updates.iter().zip(&checked).filter(|(_, checked)| checked.is_ok());
        let new: Vec<&CommitId> = good.filter_map(|(update, _)| update.to.as_ref()).collect();
        if let Some(pack) = staged.zip(shallow)
            && !new.is_empty()
            && !self.options.dry_run
        {
            locked.store(&objects, pack, &new, &|package| self.deployer.send(package))?;
        }
        // Branches go first, because the first one creates the repository.
        let mut ordered: Vec<_> = request.updates.iter().zip(checked).enumerate().collect();
        ordered.sort_by_key(|(_, (update, _))| update.is_tag());
        let mut statuses = BTreeMap::new();
        for (index, (update, checked)) in ordered {
            let commit = commit_of(update);
            if !update.is_tag() {
                let to = commit.or(update.to.as_ref()).map_or("deleted", CommitId::short);
                let name = Line::from(update.name.trim_start_matches("refs/heads/").to_owned());
                self.progress.notify(&format!("── {}: {to}", name.as_str()));
            }
            let done = checked.and_then(|name| match name {
                RefName::Branch(branch) => self.deploy(&mut locked, &objects.git, &branch, commit),
                RefName::Tag(tag) => self.tag(&mut locked, tag, update.to.clone()),
            });
            statuses.insert(index, done.unwrap_or_else(|error| reject(self.progress, &error)));
        }
        if request.has_pack() && request.updates.iter().all(RefUpdate::is_tag) {
            self.progress
                .notify("! pushing a tag deploys nothing; release it with `git push REMOTE TAG:refs/heads/main`");
        }
        Ok(statuses.into_values().collect())
    }

    /// Validates a ref update without running any pushed code. `commit` is the commit that its new object peels to.
    fn check(
        &self,
        locked: &LockedRepository<'_>,
        objects: &Objects,
        update: &RefUpdate,
        commit: Option<&CommitId>,
    ) -> Result<RefName, PushError> {
        let name = update.parse_name()?;
        if update.to.is_some() && commit.is_none() {
            let kind = if update.is_tag() { "tag" } else { "branch" };
            return Err(objects.explain_missing(PushError::rejected(format!("a {kind} must point to a commit"))));
        }
        let branch = match &name {
            RefName::Branch(branch) => branch,
            RefName::Tag(tag) if objects.available.tags.get(tag) == update.from.as_ref() => return Ok(name),
            RefName::Tag(_) => return Err(PushError::rejected("the tag was updated by another push; fetch first")),
        };
        let current = locked.record.branches.get(branch);
        let is_lost = objects.lost_branches.contains(branch);
        if !is_lost && current != update.from.as_ref() {
            return Err(PushError::rejected("the branch was updated by another push; fetch first"));
        }
        let Some(commit) = commit else {
            // Otherwise deleting a branch that never existed could remove a stack.
            return if current.is_some() { Ok(name) } else { Err(PushError::rejected("branch not found")) };
        };
        // Git rejects a non-fast-forward push only if the branch was advertised to it.
        if let Some(current) = current
            && is_lost
            && !self.options.confirm
            && !objects.git.is_ancestor(current, commit)?
        {
            return Err(PushError::rejected(format!(
                "this push does not contain the running commit {}; push from a clone that has it, or add `-o confirm`",
                current.short()
            )));
        }
        Ok(name)
    }

    fn tag(
        &self,
        locked: &mut LockedRepository<'_>,
        tag: TagName,
        to: Option<CommitId>,
    ) -> Result<RefStatus, PushError> {
        if to.is_some() {
            // Git turns `v1:main` into a tag while there is no such branch. Later pushes to `main` would then go to that tag.
            if tag.as_str() == "main" {
                return Err(PushError::rejected("this would create a tag named main; push to refs/heads/main"));
            }
            if let Some(other) = locked.record.tags.keys().find(|other| is_nested(other.as_str(), tag.as_str())) {
                return Err(PushError::rejected(format!("the tag name conflicts with the existing tag {other}")));
            }
            if locked.record.branches.is_empty() && !self.options.dry_run {
                return Err(PushError::rejected("a repository without branches keeps no tags; deploy a branch first"));
            }
        }
        if self.options.dry_run {
            return Ok(RefStatus::DryRun);
        }
        locked.move_tag(tag, to).map(|()| RefStatus::Moved)
    }

    fn deploy(
        &self,
        locked: &mut LockedRepository<'_>,
        git: &Git,
        branch: &BranchName,
        to: Option<&CommitId>,
    ) -> Result<RefStatus, PushError> {
        let stack = stack_of(self.name, branch)?;
        let directory_of = locked.record.branches.keys().find(|other| is_nested(other.as_str(), branch.as_str()));
        let same = locked.branch_of(&stack).map(|(other, _)| other).filter(|other| *other != branch);
        if let Some(other) = same.or(directory_of) {
            return Err(PushError::rejected(format!("the branch name is too similar to the existing branch {other}")));
        }
        if self.session.stop.load(Ordering::Relaxed) {
            return Err(PushError::Cancelled);
        }
        if to.is_some() && stack.branch.as_ref().is_some_and(|branch| *branch == "production") {
            return Err(PushError::rejected("production deploys from branch main; push to main"));
        }
        if !self.options.dry_run {
            locked.begin_deploy(branch, to)?;
        }
        let source = to.map(|commit| (commit, git));
        let deploy =
            Deploy { branch, stack, source, options: &self.options, lease: locked.lease(), progress: self.progress };
        let deployed = self.deployer.deploy(&deploy);
        let log = self.progress.take_log();
        if let Some(commit) = to.filter(|_| !self.options.dry_run) {
            let error = deployed.as_ref().err().map(ToString::to_string).unwrap_or_default();
            locked.record_log(branch, commit, deployed.is_ok(), log + &error);
        }
        deployed?;
        if self.options.dry_run {
            return Ok(RefStatus::DryRun);
        }
        let failed = |error| {
            PushError::rejected(format!(
                "cannot update the branch, so the deploy is being rolled back; push again\n{error}"
            ))
        };
        locked.move_branch(branch, to).map(|()| RefStatus::Moved).map_err(failed)
    }
}
