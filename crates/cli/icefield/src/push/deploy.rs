//! Turns pushed branches into deployments.

use icefield_api::operations::GetReleases;
use icefield_api::{ApplyRequest, Stack};
use icefield_gitops::{Deploy, Deployer, PushError, Session};
use icefield_spec::{Bytes, Spec, StorePath};

use super::build::Commit;
use super::rollout::Waiting;
use super::{BuildSettings, Pipeline, open_packages};
use crate::command_error::CommandError;
use crate::packages::send_from;
use crate::paint::safe_for_terminal;
use crate::wanted::applied_spec;

/// Deploys the branches of a push.
pub(super) struct Deploys<'a> {
    pub(super) session: &'a Session,
    pub(super) build_settings: &'a BuildSettings,
}

impl Deployer for Deploys<'_> {
    fn storage(&self) -> Result<Bytes, PushError> {
        Ok(self.session.wait(self.session.client.spec())?.map(|spec| spec.push_policy()).unwrap_or_default().storage)
    }

    fn send(&self, package: &StorePath) -> Result<(), PushError> {
        let sent = open_packages(&self.session.packages()).and_then(|packages| {
            Ok(self.session.wait(send_from(&packages, &self.session.client, [package], |_| {}))?)
        });
        sent.map_err(|error| without_hints(&error))
    }

    fn deploy(&self, deploy: &Deploy<'_>) -> Result<(), PushError> {
        let say = |text: &str| deploy.progress.say(&safe_for_terminal(text));
        let Self { session, build_settings } = *self;
        let pipeline = Pipeline { session, build_settings, client: &session.client, lease: deploy.lease, say: &say };
        pipeline.deploy(deploy).map_err(|error| without_hints(&error))
    }
}

/// Returns an error with its causes, but without the hints, which are for the command line.
fn without_hints(error: &CommandError) -> PushError {
    PushError::Refused(error.lines().collect::<Vec<_>>().join("\n"))
}

impl Pipeline<'_> {
    fn deploy(
        &self,
        Deploy { branch, stack: name, source, options, .. }: &Deploy<'_>,
    ) -> Result<(), CommandError> {
        let releases = self.session.wait(self.client.call(GetReleases, [name], &()))?.releases;
        if branch.as_str() == "master" && releases.is_empty() {
            (self.say)(
                "! this creates a separate environment; production is the branch main: `git push REMOTE master:main`",
            );
        }
        let mut variables = releases.first().map(|release| release.variables.clone()).unwrap_or_default();
        for (name, value) in &options.variables {
            match value {
                Some(value) => variables.insert(name.clone(), value.clone()),
                None => variables.remove(name),
            };
        }
        let spec = match source {
            Some((_, directory)) => self.build(
                &Commit { stack: Some(name), branch, source: (directory, ""), variables: &variables },
                options.dry_run,
            )?,
            None => Spec::empty(self.session.wait(applied_spec(self.client))?.cluster),
        };
        let commit = source.map(|(commit, _)| commit.clone());
        let stack = Some(Stack { name: name.clone(), commit, variables, withdraws: false });
        let request = ApplyRequest { stack, ..ApplyRequest::unconditional(spec) };
        let plan = self.plan(&request)?;
        let leaves_data = plan.changes.iter().any(|change| change.kind == "volume" && change.action == "orphan");
        let ends = !releases.is_empty() && request.spec.workloads().is_empty();
        let danger = [(ends, "stops all of production"), (leaves_data, "orphans production volumes")];
        let danger = danger.into_iter().find(|(is_so, _)| *is_so && name.branch.is_none() && !options.confirm);
        match (danger, options.dry_run) {
            (Some((_, danger)), false) => {
                Err(CommandError::new(format!("this {danger}; use `git push -o confirm` to proceed")))
            }
            (danger, true) => {
                let more =
                    danger.map_or_else(String::new, |(_, danger)| format!("; it {danger}, so it needs -o confirm"));
                (self.say)(&format!("✓ dry run: nothing was changed{more}"));
                Ok(())
            }
            (None, false) => self
                .roll_out(request, releases.first(), Waiting { skips: options.no_wait, promotes: options.confirm })
                .map(drop),
        }
    }
}
