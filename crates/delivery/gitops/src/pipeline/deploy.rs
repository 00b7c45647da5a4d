//! Turns pushed branches into deployments.

use std::collections::BTreeMap;

use icefield_api::operations::GetReleases;
use icefield_api::{ApplyRequest, ChangeAction, ChangedObject, CommitId, PlannedChange, Stack};
use icefield_build::packages::send_from;
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_command::format::time;
use icefield_command::paint::safe_for_terminal;
use icefield_compose::propose::restart_warning;
use icefield_spec::{Bytes, Spec, StackName, StorePath};

use super::build::Commit;
use super::rollout::{WaitOptions, rollback_request};
use super::{Pipeline, open_packages};
use crate::checkout::Checkout;
use crate::fetcher::Fetcher;
use crate::receive::DIRECTORY_VARIABLE;
use crate::{BuildSettings, Deploy, Deployer, Git, GitRequest, LockedRepository, PushError, Session, serve_git};

/// Serves a git request, deploying the branches that it pushes. Returns the exit code.
pub fn push(session: &Session, build_settings: &BuildSettings, request: &GitRequest) -> u8 {
    serve_git(session, request, &PushDeployer { session, build_settings })
}

/// Returns the error for a stack that does not exist, or that the user may not see.
pub fn unknown_stack(name: &StackName) -> CommandError {
    CommandError::new(format!("your namespaces have no stack {name}"))
        .hint("write REPOSITORY for main, and REPOSITORY@BRANCH for another branch; `status` lists your stacks")
}

/// Applies the previous release of a stack, and moves its branch back. `notify` receives progress messages.
pub fn rollback(
    session: &Session,
    build_settings: &BuildSettings,
    name: &StackName,
    notify: &(dyn Fn(&str) + Sync),
) -> Result<(), CommandError> {
    // The namespace of a branch, as in its URL, looks like the name of another team's stack.
    if !session.can_access(name.team().as_str()) {
        return Err(unknown_stack(name));
    }
    let mut kept = LockedRepository::enter(session, &name.repository, |ahead| {
        notify(&format!("… waiting for pushes: {ahead} ahead"))
    })?;
    let releases = session.wait(session.client.call(GetReleases, [name], &()))?;
    if releases.releases.is_empty() {
        return Err(unknown_stack(name));
    }
    let previous = releases
        .previous()
        .ok_or_else(|| CommandError::new(format!("{name} has no earlier release to roll back to")))?;
    let commit = previous.commit.as_ref().map_or_else(String::new, |commit| format!(", commit {}", commit.short()));
    notify(&format!("rolling back to the release of {}{commit}", time(previous.entry.at, "%Y-%m-%d %H:%M:%S")));
    let request = rollback_request(&Stack::new(name.clone()), Some(previous), &previous.spec);
    let mut moving = kept.branch_of(name).map(|(branch, _)| branch.clone()).zip(previous.commit.as_ref());
    match &moving {
        Some((branch, commit)) if kept.can_move(branch, commit)? => kept.begin_deploy(branch, Some(commit))?,
        _ => moving = None,
    }
    let pipeline = Pipeline { session, build_settings, client: &session.client, lease: kept.lease(), notify };
    pipeline.plan(&request)?;
    pipeline.roll_out(request, releases.releases.first(), WaitOptions { no_wait: false, auto_promote: true })?;
    if let Some((branch, commit)) = moving {
        kept.move_branch(&branch, Some(commit))?;
        notify(&format!("reset branch {branch} to {}", commit.short()));
    }
    Ok(())
}

/// Deploys the branches of a push.
struct PushDeployer<'a> {
    session: &'a Session,
    build_settings: &'a BuildSettings,
}

impl Deployer for PushDeployer<'_> {
    fn storage_quota(&self) -> Result<Bytes, PushError> {
        Ok(self.session.wait(self.session.client.spec())?.map(|spec| spec.push_policy()).unwrap_or_default().storage)
    }

    fn send(&self, package: &StorePath) -> Result<(), PushError> {
        let sent = open_packages(&self.session.packages()).and_then(|packages| {
            Ok(self.session.wait(send_from(&packages, &self.session.client, [package], |_| {}))?)
        });
        sent.map_err(|error| without_hints(&error))
    }

    fn deploy(&self, deploy: &Deploy<'_>) -> Result<(), PushError> {
        let notify = |text: &str| deploy.progress.notify(&safe_for_terminal(text));
        let Self { session, build_settings } = *self;
        let pipeline =
            Pipeline { session, build_settings, client: &session.client, lease: deploy.lease, notify: &notify };
        pipeline.deploy(deploy).map_err(|error| without_hints(&error))
    }
}

/// Returns an error with its causes, but without the hints, which are for the command line.
fn without_hints(error: &CommandError) -> PushError {
    PushError::Rejected(error.lines().collect::<Vec<_>>().join("\n"))
}

impl Pipeline<'_> {
    /// Returns the variables that a new branch starts with: only the directory of production.
    fn inherited_variables(&self, name: &StackName) -> Result<BTreeMap<String, String>, CommandError> {
        let production = StackName { repository: name.repository.clone(), branch: None };
        let releases = self.session.wait(self.client.call(GetReleases, [&production], &()))?.releases;
        let mut variables = releases.first().map(|release| release.variables.clone()).unwrap_or_default();
        variables.retain(|name, _| name == DIRECTORY_VARIABLE);
        Ok(variables)
    }

    /// Checks out a pushed commit, and builds its spec.
    fn build_pushed(
        &self,
        deploy: &Deploy<'_>,
        (commit, git): (&CommitId, &Git),
        mut variables: BTreeMap<String, String>,
    ) -> Result<Spec, CommandError> {
        let session = self.session;
        let directory = variables.remove(DIRECTORY_VARIABLE).unwrap_or_default();
        let policy = session.wait(applied_spec(self.client))?.push_policy();
        let access = self.build_access(Some(&deploy.stack))?;
        let fetcher = Fetcher {
            session,
            settings: &self.build_settings.sandbox,
            policy: &policy,
            access: &access,
            origin: None,
            credentials: None,
            // All branches of the push share it, and so its disk limit.
            cache: session.downloads(),
        };
        let mut checkout = Checkout::new(git, commit, &fetcher, self.notify)?;
        let commit = Commit {
            stack: Some(&deploy.stack),
            branch: deploy.branch,
            directory: &directory,
            variables: &variables,
            pull: deploy.options.pull,
        };
        self.build(&commit, &mut checkout, deploy.options.dry_run)
    }

    fn deploy(&self, deploy: &Deploy<'_>) -> Result<(), CommandError> {
        let Deploy { branch, stack: name, source, options, .. } = deploy;
        let releases = self.session.wait(self.client.call(GetReleases, [name], &()))?.releases;
        if branch.as_str() == "master" && releases.is_empty() {
            (self.notify)(
                "! this creates a separate environment; production is the branch main: `git push REMOTE master:main`",
            );
        }
        let mut variables = match releases.first() {
            Some(release) => release.variables.clone(),
            None => self.inherited_variables(name)?,
        };
        for (name, value) in &options.variables {
            match value {
                Some(value) => variables.insert(name.clone(), value.clone()),
                None => variables.remove(name),
            };
        }
        let spec = match source {
            Some(source) => self.build_pushed(deploy, *source, variables.clone())?,
            None => Spec::empty(self.session.wait(applied_spec(self.client))?.cluster),
        };
        let commit = source.map(|(commit, _)| commit.clone());
        let message = source.and_then(|(commit, git)| git.subject(commit));
        let stack = Some(Stack { name: name.clone(), commit, message, variables, withdraws: false });
        let request = ApplyRequest { stack, ..ApplyRequest::unconditional(spec) };
        let plan = self.plan(&request)?;
        if let Some(warning) = restart_warning(&request.spec) {
            (self.notify)(&format!("! {warning}"));
        }
        let is_orphan =
            |change: &&PlannedChange| change.kind == ChangedObject::Volume && change.action == ChangeAction::Orphan;
        let orphans: Vec<String> =
            plan.changes.iter().filter(is_orphan).map(|change| change.name.to_string()).collect();
        let ends = !releases.is_empty() && request.spec.workloads().is_empty();
        let danger = if options.confirm { None } else { confirmation_reason(name, ends, !orphans.is_empty()) };
        let danger =
            danger.map(|danger| if ends { danger.to_owned() } else { format!("{danger} ({})", orphans.join(", ")) });
        match (danger, options.dry_run) {
            (Some(danger), false) => {
                Err(CommandError::new(format!("this push {danger}; use `git push -o confirm` to proceed")))
            }
            (danger, true) => {
                let more = danger.map_or_else(String::new, |danger| {
                    format!("; this push {danger}, so it needs `git push -o confirm`")
                });
                (self.notify)(&format!("✓ dry run: nothing was changed{more}"));
                Ok(())
            }
            (None, false) => self
                .roll_out(
                    request,
                    releases.first(),
                    WaitOptions { no_wait: options.no_wait, auto_promote: options.confirm },
                )
                .map(drop),
        }
    }
}

/// Returns the destructive effect for which a push needs `-o confirm`. Branch environments are disposable, and never need it.
fn confirmation_reason(stack: &StackName, stops_all: bool, orphans_volumes: bool) -> Option<&'static str> {
    if stack.branch.is_some() {
        None
    } else if stops_all {
        Some("stops all of production")
    } else {
        orphans_volumes.then_some("orphans production volumes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_destructive_pushes_to_production_need_confirmation() {
        let production = "shop".parse().unwrap();
        assert_eq!(confirmation_reason(&production, false, false), None);
        assert!(confirmation_reason(&production, true, false).unwrap().contains("stops"));
        assert!(confirmation_reason(&production, false, true).unwrap().contains("volumes"));
        assert_eq!(confirmation_reason(&"shop@staging".parse().unwrap(), true, true), None);
    }
}
