//! `icefield machine plan` and `apply`: provisions cloud resources with OpenTofu or Terraform.

mod view;

use std::path::PathBuf;

use clap::Args;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_fleet::cloud::{Applier, ApplyOptions, Clusters, MemberStates, PlanSet, Project};
use icefield_spec::{Millis, Name};

use super::seed::SshKeyArgs;
use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::commands::apply::confirmed;
use crate::output;
use crate::source::{Evaluated, Source};

/// The options that both commands have.
#[derive(Debug, Args)]
struct CloudArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The executable [default: tofu, else terraform]
    #[arg(long, env = "ICEFIELD_TERRAFORM", value_name = "PROGRAM")]
    terraform: Option<PathBuf>,
    /// Recreate this machine with the current image; may be repeated
    #[arg(long, value_name = "NAME|POOL")]
    replace: Vec<Name>,
    /// The kubeconfig for draining and awaiting the workers of a Kubernetes cluster that the file does not declare
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

/// Shows planned changes to cloud resources
///
/// Runs an OpenTofu or Terraform plan, and changes nothing. Exits with 0 if everything is up to date, and with 2 if there are changes.
#[derive(Debug, Args)]
pub(super) struct CloudPlanArgs {
    #[command(flatten)]
    cloud: CloudArgs,
    #[command(flatten)]
    json: JsonArgs,
}

/// Provisions the cloud machines and resources that a file declares
///
/// Shows the plan, asks for confirmation, and applies it with OpenTofu or Terraform. Seeds new machines and waits for them to join.
/// Machines are drained before they are destroyed, and replaced in batches. After a failure, run the same command to resume.
#[derive(Debug, Args)]
pub(super) struct CloudApplyArgs {
    #[command(flatten)]
    cloud: CloudArgs,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Destroy machines even if they have data, or cannot be drained
    #[arg(long)]
    force: bool,
    /// The number of machines that are replaced at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    parallel: u16,
    /// The timeout for drains, and for machines to join
    #[arg(long, value_name = "TIME", default_value = "15m")]
    timeout: Millis,
    /// Do not wait for new machines to join, except for replacements
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    keys: SshKeyArgs,
}

impl CloudArgs {
    fn project<'a>(&self, file: &'a Evaluated) -> Result<Project<'a>, CommandError> {
        Project::open(&file.spec, &file.infrastructure, self.terraform.as_deref())
    }
}

pub(super) fn plan(cluster: &ClusterArgs, arguments: &CloudPlanArgs) -> Result<u8, CommandError> {
    let file = Source::find(&arguments.cloud.source)?.load()?;
    let project = arguments.cloud.project(&file)?;
    let survey = PlanSet::plan(&project, &arguments.cloud.replace)?;
    survey.discard(&project);
    // A plan needs no cluster. With one, it also knows the machines that have not joined.
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref(), &output::Terminal)?;
    let member_states = clusters.member_states(&survey.machines().map(|(machine, _)| machine).collect::<Vec<_>>());
    let member_states = member_states.unwrap_or_else(|error| {
        let reason = error.lines().next().unwrap_or_default();
        output::print_to_stderr(&format!("{} {reason}\n", style("!").yellow()));
        MemberStates::new()
    });
    if arguments.json.json {
        output::json(&view::json(&survey, &member_states))?;
    } else {
        output::print(&view::text(&project, &survey, &member_states))?;
    }
    Ok(if survey.has_changes() { 2 } else { 0 })
}

pub(super) fn apply(cluster: &ClusterArgs, arguments: &CloudApplyArgs) -> Result<(), CommandError> {
    let file = Source::find(&arguments.cloud.source)?.load()?;
    let CloudApplyArgs { force, parallel, timeout, no_wait, .. } = *arguments;
    let options = ApplyOptions { force, parallel, timeout, no_wait, keys: arguments.keys.read()? };
    let project = arguments.cloud.project(&file)?;
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref(), &output::Terminal)?;
    let mut survey = PlanSet::plan(&project, &arguments.cloud.replace)?;
    loop {
        let member_states =
            clusters.member_states(&survey.machines().map(|(machine, _)| machine).collect::<Vec<_>>())?;
        output::print(&view::text(&project, &survey, &member_states))?;
        let steps = Applier {
            project: &project,
            clusters: &clusters,
            survey: &survey,
            member_states: &member_states,
            options: &options,
        };
        let outcome = steps.check().and_then(|()| match survey.has_changes() && !arguments.yes {
            true if !confirmed("Apply?")? => Err(CommandError::new("not applied")),
            _ => steps.run(),
        });
        survey.discard(&project);
        outcome?;
        if survey.deferred.is_empty() {
            return output::line(&format!("{} cloud resources are up to date", style("✓").green()));
        }
        survey = survey.plan_deferred(&project, &arguments.cloud.replace)?;
    }
}
