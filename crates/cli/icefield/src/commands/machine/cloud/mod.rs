//! `icefield machine plan` and `apply`: the machines and other resources of clouds, by OpenTofu or Terraform.

mod view;

use std::path::PathBuf;

use icefield_command::paint::{style};
use icefield_command::{CommandError};
use icefield_fleet::cloud::{Survey, Steps, Clusters, MemberStates, ApplyOptions, Project};
use clap::{Args};
use icefield_spec::{Millis, Name};

use super::seed::{SshKeyArgs};
use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::commands::apply::{confirmed};
use crate::{output};
use crate::source::{Evaluated, Source};

/// The options that both commands have.
#[derive(Debug, Args)]
struct CloudArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The program; by default tofu, or else terraform
    #[arg(long, env = "ICEFIELD_TERRAFORM", value_name = "PROGRAM")]
    terraform: Option<PathBuf>,
    /// Make this machine again, with the present image; may be given several times
    #[arg(long, value_name = "NAME|POOL")]
    replace: Vec<Name>,
    /// The kubeconfig for draining and awaiting the workers of a Kubernetes cluster that the file does not declare
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

/// Shows what would change in the clouds
///
/// Asks OpenTofu or Terraform, and changes nothing. Exits with 0 if all is as declared, and with 2 if there are changes.
#[derive(Debug, Args)]
pub(super) struct CloudPlanArgs {
    #[command(flatten)]
    cloud: CloudArgs,
    #[command(flatten)]
    json: JsonArgs,
}

/// Makes the machines and other resources of clouds that a file declares
///
/// Shows the plan, asks, and has OpenTofu or Terraform carry it out. New machines get their seeds, and are awaited until they have
/// joined. Machines are drained before they are destroyed, and replaced a few at a time. After a failure, the same command goes on.
#[derive(Debug, Args)]
pub(super) struct CloudApplyArgs {
    #[command(flatten)]
    cloud: CloudArgs,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Destroy machines even if they have data, or cannot be drained
    #[arg(long)]
    force: bool,
    /// The number of machines that are replaced at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    at_once: u16,
    /// The longest time to wait for a drain, and for machines to join
    #[arg(long, value_name = "TIME", default_value = "15m")]
    timeout: Millis,
    /// Do not wait for new machines to join. Replacements are awaited nevertheless
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    keys: SshKeyArgs,
}

impl CloudArgs {
fn project<'a>(&self, file: &'a Evaluated) -> Result<Project<'a>, CommandError> { Project::open(&file.spec, &file.infrastructure, self.terraform.as_deref()) }
}

pub(super) fn plan(cluster: &ClusterArgs, arguments: &CloudPlanArgs) -> Result<u8, CommandError> {
    let file = Source::find(&arguments.cloud.source)?.load()?;
    let project = arguments.cloud.project(&file)?;
    let survey = Survey::take(&project, &arguments.cloud.replace)?;
    survey.discard(&project);
    // A plan needs no cluster. With one, it also knows the machines that have not joined.
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref(), &output::Terminal)?;
    let standings = clusters.standings(&survey.machines().map(|(machine, _)| machine).collect::<Vec<_>>());
    let standings = standings.unwrap_or_else(|error| {
        let reason = error.lines().next().unwrap_or_default();
        output::print_to_stderr(&format!("{} {reason}\n", style("!").yellow()));
        MemberStates::new()
    });
    if arguments.json.json {
        output::json(&view::json(&survey, &standings))?;
    } else {
        output::print(&view::text(&project, &survey, &standings))?;
    }
    Ok(if survey.has_changes() { 2 } else { 0 })
}

pub(super) fn apply(cluster: &ClusterArgs, arguments: &CloudApplyArgs) -> Result<(), CommandError> {
    let file = Source::find(&arguments.cloud.source)?.load()?;
    let CloudApplyArgs { force, at_once, timeout, no_wait, .. } = *arguments;
let options = ApplyOptions { force, at_once, timeout, no_wait, keys: arguments.keys.read()? };
    let project = arguments.cloud.project(&file)?;
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref(), &output::Terminal)?;
    let mut survey = Survey::take(&project, &arguments.cloud.replace)?;
    loop {
        let standings = clusters.standings(&survey.machines().map(|(machine, _)| machine).collect::<Vec<_>>())?;
        output::print(&view::text(&project, &survey, &standings))?;
        let steps = Steps {
            project: &project,
            clusters: &clusters,
            survey: &survey,
            standings: &standings,
            options: &options,
        };
        let outcome = steps.check().and_then(|()| match survey.has_changes() && !arguments.yes {
            true if !confirmed("Apply?")? => Err(CommandError::new("not applied")),
            _ => steps.run(),
        });
        survey.discard(&project);
        outcome?;
        if survey.deferred.is_empty() {
            return output::line(&format!("{} the clouds are as declared", style("✓").green()));
        }
        survey = survey.take_deferred(&project, &arguments.cloud.replace)?;
    }
}
