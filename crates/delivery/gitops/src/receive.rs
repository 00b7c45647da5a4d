//! Serves `git push` (receive-pack) and `git fetch` (upload-pack).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flate2::read::GzDecoder;
use icefield_api::{BranchName, CommitId, Line, Repository};
use icefield_cache::MAX_PACKAGE_SIZE;
use icefield_spec::{Bytes, RepositoryName, StackName, StorePath};

use crate::directories::remove_tree;
use crate::objects::Objects;
use crate::repository::read_record;
use crate::wire::{FLUSH, RefStatus, RefUpdate, UpdateRequest, advertisement, copy_pack, packet};
use crate::{
    Git, GitPhase, GitRequest, GitService, Lease, LockedRepository, Progress, PushError, Session, stack_of, tree,
};

/// The options of `git push -o`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushOptions {
    /// True to build and plan, and to change nothing.
    pub dry_run: bool,
    /// True to move the branch without waiting for the rollout.
    pub no_wait: bool,
    /// True to approve changes that would otherwise need manual confirmation.
    pub confirm: bool,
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
                ["confirm"] => options.confirm = true,
                ["set", name @ ("environment" | "namespace"), _] => {
                    return Err(PushError::rejected(format!(
                        "cannot set variable {name}: it is derived from the branch"
                    )));
                }
                ["set", name, value] => drop(options.variables.insert(name.into(), Some(value.into()))),
                ["unset", name] => drop(options.variables.insert(name.into(), None)),
                _ => {
                    let known = "dry-run, no-wait, confirm, set=NAME=VALUE and unset=NAME";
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
    /// The new commit, and the directory with its files; `None` if the branch is deleted.
    pub source: Option<(&'a CommitId, &'a Path)>,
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
        let checked: Vec<_> = request.updates.iter().map(|update| self.check(&locked, &objects, update)).collect();
        let good = request.updates.iter().zip(&checked).filter(|(_, checked)| checked.is_ok());
        let new: Vec<&CommitId> = good.filter_map(|(update, _)| update.to.as_ref()).collect();
        if let Some(pack) = staged.zip(shallow)
            && !new.is_empty()
            && !self.options.dry_run
        {
            locked.store(&objects, pack, &new, &|package| self.deployer.send(package))?;
        }
        let verdict = |(update, checked): (&RefUpdate, Result<BranchName, PushError>)| {
            let to = update.to.as_ref().map_or("deleted", CommitId::short);
            let name = Line::from(update.name.trim_start_matches("refs/heads/").to_owned());
            self.progress.notify(&format!("── {}: {to}", name.as_str()));
            let done = checked.and_then(|branch| self.deploy(&mut locked, &objects.git, &branch, update.to.as_ref()));
            done.unwrap_or_else(|error| reject(self.progress, &error))
        };
        Ok(request.updates.iter().zip(checked).map(verdict).collect())
    }

    /// Validates a ref update without running any pushed code. Returns its branch.
    fn check(
        &self,
        locked: &LockedRepository<'_>,
        objects: &Objects,
        update: &RefUpdate,
    ) -> Result<BranchName, PushError> {
        let branch = update.branch()?;
        let current = locked.record.branches.get(&branch);
        let is_lost = objects.lost_branches.contains(&branch);
        if !is_lost && current != update.from.as_ref() {
            return Err(PushError::rejected("the branch was updated by another push; fetch first"));
        }
        let Some(commit) = &update.to else {
            // Otherwise deleting a branch that never existed could remove a stack.
            return if current.is_some() { Ok(branch) } else { Err(PushError::rejected("branch not found")) };
        };
        if objects.intact_commits([commit])?.is_empty() {
            return Err(PushError::rejected("a branch must point to a commit"));
        }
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
        tree::check(&objects.git, commit)?;
        Ok(branch)
    }

    fn deploy(
        &self,
        locked: &mut LockedRepository<'_>,
        git: &Git,
        branch: &BranchName,
        to: Option<&CommitId>,
    ) -> Result<RefStatus, PushError> {
        let stack = stack_of(self.name, branch)?;
        let is_below = |a: &BranchName, b: &BranchName| a.as_str().starts_with(&format!("{b}/"));
        let directory_of =
            locked.record.branches.keys().find(|other| is_below(other, branch) || is_below(branch, other));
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
        let directory = self.session.new_path("source");
        to.map_or(Ok(()), |commit| git.write_files(commit, &directory))?;
        let source = to.map(|commit| (commit, directory.as_path()));
        let deploy =
            Deploy { branch, stack, source, options: &self.options, lease: locked.lease(), progress: self.progress };
        let deployed = self.deployer.deploy(&deploy);
        remove_tree(&directory);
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
