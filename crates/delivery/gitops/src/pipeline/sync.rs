//! One GitOps sync: fetch the branch, apply a new commit, detect drift, and propose the cluster's own changes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_api::operations::{GetReleases, StepSync};
use icefield_api::{
    ApplyRequest, ChangedObject, CommitId, GitopsSource, PlanReport, Release, ScaleRequest, Stack, StateVersion,
    SyncOutcome, SyncReport, SyncStep,
};
use icefield_command::CommandError;
use icefield_command::environment::now;
use icefield_command::format::count;
use icefield_lang::{Edit, edit};
use icefield_spec::{Image, Revision, Spec, StackName};
use parking_lot::Mutex;

use super::Pipeline;
use super::build::Commit;
use super::recommended::recommended;
use super::rollout::WaitOptions;
use super::worker::units;
use crate::checkout::Checkout;
use crate::{BuildSettings, Remote, Session};

/// The value of [`SyncReport::failures`] for a commit whose rollout has failed. Trying it again would harm the service again.
const PERMANENT_FAILURE: u32 = u32::MAX;

/// Runs the sync that the endpoint has claimed, and reports the result.
pub fn sync(
    session: &Session,
    build_settings: &BuildSettings,
    stack: Option<&StackName>,
    ticket: u64,
) -> Result<(), CommandError> {
    let server = session.client.clone();
    let claim = SyncStep::Claim { stack: stack.cloned(), ticket };
    let claimed = session.wait(server.call(StepSync, [], &claim))?;
    let Some(status) = claimed.status else { return Ok(()) };
    let lease = session.spawn_lease_renewal(move || {
        let server = server.clone();
        let claim = claim.clone();
        async move { server.call(StepSync, [], &claim).await.map(drop) }
    });
    let output = Mutex::new(Vec::new());
    let notify = |text: &str| {
        let mut output = output.lock();
        output.extend(text.lines().map(str::to_owned));
        let surplus = output.len().saturating_sub(SyncReport::MAX_DETAILS - 10);
        output.drain(..surplus);
    };
    let client = session.connections.client(status.user.as_ref());
    let pipeline = Pipeline { session, build_settings, client: &client, lease: &lease, notify: &notify };
    let at = now();
    let outcome = SyncOutcome::Unreachable;
    let details = Vec::new();
    let report = status.report.unwrap_or(SyncReport {
        recommended: None,
        at,
        outcome,
        fetched: None,
        applied: None,
        compared: None,
        details,
        failures: 0,
    });
    let mut round = SyncRun { pipeline, stack, source: &status.source, report };
    if let Err(error) = round.run(claimed.credentials.as_ref()) {
        let output = output.lock();
        let lines = error.lines().take(10).chain(output.iter().map(String::as_str));
        round.report.details = lines.map(|line| line.to_owned().into()).collect();
    }
    let step = SyncStep::Report { stack: stack.cloned(), ticket, report: round.report };
    session.wait(session.client.call(StepSync, [], &step))?;
    Ok(())
}

struct SyncRun<'a> {
    pipeline: Pipeline<'a>,
    stack: Option<&'a StackName>,
    source: &'a GitopsSource,
    /// The previous sync's report, updated in place.
    report: SyncReport,
}

impl SyncRun<'_> {
    /// Runs the sync and updates the report. After an error, its outcome shows which phase failed.
    fn run(&mut self, credentials: Option<&icefield_api::SecretValue>) -> Result<(), CommandError> {
        let Pipeline { session, build_settings, client, .. } = self.pipeline;
        let before = std::mem::replace(&mut self.report.outcome, SyncOutcome::Unreachable);
        if let (Some(secret), None) = (&self.source.credentials, credentials) {
            return Err(CommandError::new(format!(
                "credentials secret {secret} not found; create it with `icefield secret set`"
            )));
        }
        let policy = session.wait(client.spec())?.map(|spec| spec.push_policy()).unwrap_or_default();
        let access = self.pipeline.build_access(self.stack)?;
        let remote =
            Remote::new(session, (&build_settings.sandbox, &policy, &access), self.stack, (self.source, credentials))?;
        let commit = remote.fetch()?;
        let (releases, changed) = self.history()?;
        let (recommended, is_proposed) = self.recommended();
        let report = &mut self.report;
        if !begin_attempt(report, before, &commit, changed, is_proposed) {
            return Ok(());
        }
        remote.check_signatures(report.applied.as_ref(), &commit)?;
        report.compared = changed;
        self.reconcile(&remote, commit, releases.first(), recommended)
    }

    /// Returns the recommendations of `auto()`, and true if they are unchanged since the last sync. Errors here never fail a deploy.
    fn recommended(&mut self) -> (Vec<Edit>, bool) {
        let Pipeline { session, client, .. } = self.pipeline;
        let edits = self.source.review.as_ref().and_then(|_| session.wait(recommended(client, self.stack)).ok());
        let Some(edits) = edits else { return (Vec::new(), true) };
        let hash = (!edits.is_empty()).then(|| Revision::of(&edits.iter().map(describe).collect::<Vec<_>>()));
        let is_same = std::mem::replace(&mut self.report.recommended, hash) == hash;
        (edits, is_same)
    }

    /// Returns the stack's releases, and the version of its last change.
    fn history(&self) -> Result<(Vec<Release>, Option<StateVersion>), CommandError> {
        let Pipeline { session, client, .. } = self.pipeline;
        let entries = session.wait(client.history())?.entries;
        let releases = match self.stack {
            Some(name) => session.wait(client.call(GetReleases, [name], &()))?.releases,
            None => Vec::new(),
        };
        let own = entries.iter().filter(|entry| entry.stack.as_ref() == self.stack);
        let released = releases.iter().map(|release| &release.entry).filter(|entry| !entry.changed.is_empty());
        let changed = own.chain(released).map(|entry| entry.version).max();
        Ok((releases, changed))
    }

    /// Builds a commit, and applies it if it is new or if drift is to be healed.
    fn reconcile(
        &mut self,
        remote: &Remote<'_>,
        commit: CommitId,
        before: Option<&Release>,
        recommended: Vec<Edit>,
    ) -> Result<(), CommandError> {
        let pipeline = self.pipeline;
        let config = self.source;
        let mut checkout = Checkout::new(&remote.git, &commit, &remote.fetcher, pipeline.notify)?;
        let variables = &config.variables;
        let source =
            Commit { stack: self.stack, branch: &config.branch, directory: &config.directory, variables, pull: false };
        let mut spec = pipeline.build(&source, &mut checkout, false)?;
        let stack = self.stack.cloned().map(Stack::new);
        let stack = stack.map(|new| Stack {
            commit: Some(commit.clone()),
            message: remote.git.subject(&commit),
            variables: variables.clone(),
            ..new
        });
        let mut edits = pinned_digests(&mut spec);
        let request = ApplyRequest { stack, ..ApplyRequest::unconditional(spec) };
        let mut plan = pipeline.plan(&request)?;
        let is_new = self.report.applied.as_ref() != Some(&commit);
        if is_new {
            // The recommendations were for the previous commit.
            self.report.recommended = None;
        } else {
            edits.extend(recommended);
        }
        // An apply clears a manual scale if the file's replica count has changed.
        plan.scaled.retain(|scaled| scaled.file == scaled.scale.declared);
        let mut details = drift(&plan, is_new);
        let outcome = match (details.is_empty(), config.heal) {
            (true, _) => SyncOutcome::InSync,
            (false, true) => SyncOutcome::Healed,
            (false, false) => SyncOutcome::Drifted,
        };
        for scaled in &plan.scaled {
            if config.heal {
                pipeline.session.wait(
                    pipeline.client.scale(&scaled.service, &ScaleRequest { replicas: None, allow_unplaced: true }),
                )?;
            } else {
                edits.push(Edit::Replicas {
                    service: scaled.service.name().to_owned(),
                    replicas: scaled.scale.replicas,
                });
            }
        }
        if is_new || outcome == SyncOutcome::Healed {
            let version = pipeline.roll_out(request, before, WaitOptions::default()).inspect_err(|error| {
                if error.exit_code() == icefield_command::exit_code::FAILED {
                    self.report.failures = PERMANENT_FAILURE;
                }
            })?;
            self.report.compared = self.report.compared.max(Some(version));
        }
        details.extend(
            self.propose(remote, &commit, &checkout, &edits)
                .unwrap_or_else(|error| Some(error.lines().collect::<Vec<_>>().join(": "))),
        );
        self.report.details = details.into_iter().map(Into::into).collect();
        self.report.outcome = outcome;
        self.report.applied = Some(commit);
        self.report.failures = 0;
        Ok(())
    }

    /// Pushes any edits as a commit for review, if enabled. Returns a summary line.
    fn propose(
        &self,
        remote: &Remote<'_>,
        parent: &CommitId,
        checkout: &Checkout<'_>,
        edits: &[Edit],
    ) -> Result<Option<String>, CommandError> {
        let Some(branch) = self.source.review.as_ref() else { return Ok(None) };
        if edits.is_empty() {
            return Ok(None);
        }
        let mut files = config_files(checkout.root(), Path::new(&self.source.directory));
        files.retain(|path, _| !checkout.is_in_submodule(path));
        let (mut changed, mut lines): (BTreeMap<PathBuf, String>, Vec<String>) = Default::default();
        for change in edits {
            let edited = files
                .iter()
                .filter_map(|(path, text)| Some((path.clone(), edit(changed.get(path).unwrap_or(text), change)?)));
            let edited: Vec<_> = edited.collect();
            lines.extend((!edited.is_empty()).then(|| describe(change)));
            changed.extend(edited);
        }
        if changed.is_empty() {
            return Ok(Some(
                "cannot propose changes for review: the affected values are computed, not literals".into(),
            ));
        }
        let commit = remote.propose(
            parent,
            &changed,
            &format!("Update the config to match the cluster\n\n{}\n", lines.join("\n")),
            branch,
        )?;
        Ok(Some(format!(
            "commit {} on the branch {branch} proposes {}",
            commit.short(),
            count(lines.len() as u64, "change")
        )))
    }
}

/// Decides if the fetched `commit` must be built and compared, and updates `report`. An attempt counts as failed until it succeeds.
///
/// `before` is the previous outcome, and `changed` the version at which the stack last changed.
fn begin_attempt(
    report: &mut SyncReport,
    before: SyncOutcome,
    commit: &CommitId,
    changed: Option<StateVersion>,
    is_proposed: bool,
) -> bool {
    if report.fetched.replace(commit.clone()).as_ref() != Some(commit) {
        report.failures = 0;
    }
    let is_settled = report.applied.as_ref() == Some(commit) && report.compared >= changed && report.failures == 0;
    if is_settled && is_proposed && before != SyncOutcome::Unreachable {
        report.outcome = if before == SyncOutcome::Healed { SyncOutcome::InSync } else { before };
        report.details.retain(|_| before != SyncOutcome::Healed);
        return false;
    }
    report.outcome = SyncOutcome::Failed;
    report.failures = report.failures.saturating_add(1);
    // A build failure may be transient, so retry with exponential backoff.
    report.failures.is_power_of_two() || (before != SyncOutcome::Failed && report.failures != PERMANENT_FAILURE)
}

/// Formats an edit as a commit message line.
fn describe(change: &Edit) -> String {
    match change {
        Edit::Replicas { service, replicas } => format!("- {service} runs {replicas} replicas"),
        Edit::Auto { service, parameter, value, .. } => {
            format!("- {service} needs {parameter} = {value}, based on the last day's usage")
        }
        Edit::Digest { image, digest } => format!("- {image} is {digest}"),
    }
}

/// Returns a line for each difference between the cluster and a commit. Changes introduced by a new commit are not drift.
fn drift(plan: &PlanReport, is_new: bool) -> Vec<String> {
    let changes = plan.changes.iter().filter(|change| change.kind != ChangedObject::Replica && !is_new);
    let changes = changes.map(|change| {
        format!("{} {} differs; the branch would {} it: {}", change.kind, change.name, change.action, change.reason)
    });
    let scales = plan.scaled.iter().map(|scaled| {
        let by =
            scaled.scale.by.as_ref().filter(|by| *by != "local").map_or_else(String::new, |by| format!(" by {by}"));
        format!("{} was scaled to {}{by}; the branch has {}", scaled.service, scaled.scale.replicas, scaled.file)
    });
    changes.chain(scales).take(SyncReport::MAX_DETAILS - 1).collect()
}

/// Returns the digests that the build resolved for tagged images.
fn pinned_digests(spec: &mut Spec) -> Vec<Edit> {
    let containers = units(spec).flat_map(|(_, unit)| unit.run.containers());
    let pinned = containers.filter_map(|container| match (&container.image, &container.stored) {
        (Image::Registry(image), Some(stored)) if !image.contains('@') => {
            Some(Edit::Digest { image: image.clone(), digest: stored.digest.clone() })
        }
        _ => None,
    });
    pinned.collect()
}

/// Reads the Starlark files under `directory`, keyed by path relative to `source`. Does not follow symlinks.
fn config_files(source: &Path, directory: &Path) -> BTreeMap<PathBuf, String> {
    /// The total size limit, in bytes.
    const MAX_BYTES: u64 = 16 << 20;
    let mut files = BTreeMap::new();
    let mut directories = vec![PathBuf::new()];
    let mut bytes = 0;
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(source.join(&next)).into_iter().flatten().flatten() {
            let (path, Ok(found)) = (next.join(entry.file_name()), entry.metadata()) else { continue };
            if found.is_dir() {
                directories.push(path);
            } else if found.is_file()
                && path.starts_with(directory)
                && path.extension().is_some_and(|ending| ending == "star")
            {
                bytes += found.len();
                files.extend(
                    (bytes <= MAX_BYTES)
                        .then(|| fs::read_to_string(entry.path()).ok())
                        .flatten()
                        .map(|text| (path, text)),
                );
            }
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(digit: &str) -> CommitId {
        digit.repeat(40).parse().unwrap()
    }

    fn in_sync() -> SyncReport {
        SyncReport {
            recommended: None,
            at: icefield_spec::Timestamp::EPOCH,
            outcome: SyncOutcome::InSync,
            fetched: Some(commit("a")),
            applied: Some(commit("a")),
            compared: None,
            details: Vec::new(),
            failures: 0,
        }
    }

    fn attempts(report: &mut SyncReport, digit: &str) -> bool {
        begin_attempt(report, report.outcome, &commit(digit), None, true)
    }

    #[test]
    fn an_applied_commit_is_built_again_only_after_the_stack_changed() {
        let mut report = in_sync();
        assert!(!attempts(&mut report, "a"));
        assert_eq!(report.outcome, SyncOutcome::InSync);
        assert!(begin_attempt(&mut report, SyncOutcome::InSync, &commit("a"), "7".parse().ok(), true));
    }

    #[test]
    fn a_failing_build_is_retried_with_exponential_backoff() {
        let mut report = in_sync();
        let mut tried = Vec::new();
        for poll in 1..=20 {
            if attempts(&mut report, "b") {
                tried.push(poll);
            }
        }
        assert_eq!(tried, [1, 2, 4, 8, 16]);
    }

    #[test]
    fn a_failed_rollout_waits_for_a_new_commit_even_after_an_outage() {
        let mut report = SyncReport {
            fetched: Some(commit("b")),
            failures: PERMANENT_FAILURE,
            outcome: SyncOutcome::Unreachable,
            ..in_sync()
        };
        assert!(!attempts(&mut report, "b"));
        assert!(attempts(&mut report, "c"));
    }
}
