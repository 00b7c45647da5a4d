//! `icefield machine plan` and `apply`: provisions cloud resources with OpenTofu or Terraform.
//!
//! A [`survey`] plans every state, and is shown. Then [`steps`] carries it out, and [`clusters`] drains, seeds and awaits the machines in
//! between. Each step is planned again, and is rejected if it would do more than was shown.

mod clusters;
mod known_cluster;
mod steps;
mod survey;
mod view;

use std::path::{Path, PathBuf};

use clap::Args;
use icefield_infra::{Layout, secret_variable};
use icefield_provision::terraform::{Terraform, TerraformError};
use icefield_spec::{Millis, Name};

use self::clusters::{Clusters, MemberStates};
use self::steps::Steps;
use self::survey::Survey;
use super::kubernetes::infrastructure_directory;
use super::seed::SshKeyArgs;
use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::command_error::CommandError;
use crate::commands::apply::confirmed;
use crate::environment::variable;
use crate::local_secret::local_secret;
use crate::output;
use crate::paint::style;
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

/// An evaluated file, and the Terraform that provisions its resources.
struct Project<'a> {
    file: &'a Evaluated,
    layout: Layout<'a>,
    terraform: Terraform,
    /// The directory of the cluster's infrastructure on this computer.
    directory: PathBuf,
}

impl<'a> Project<'a> {
    fn open(arguments: &CloudArgs, file: &'a Evaluated) -> Result<Self, CommandError> {
        let directory = infrastructure_directory(&file.spec.cluster)?;
        // A file without cloud resources is valid if it destroys earlier ones.
        if !file.infrastructure.uses_terraform()
            && file.infrastructure.backend.is_none()
            && !directory.join("terraform").exists()
        {
            return Err(CommandError::new("the file declares no cloud resources").hint(
                "docs/clouds.md begins with pool(\"web\", machine = hetzner(type = \"cx32\", location = \"fsn1\"))",
            ));
        }
        let layout = Layout::new(&file.spec, &file.infrastructure);
        let secrets = layout.secrets().into_iter().map(|name| Ok((secret_variable(&name), local_secret(&name)?)));
        let mut variables = secrets.collect::<Result<Vec<_>, CommandError>>()?;
        variables.push(("seeds".into(), directory.join(Self::SEEDS).to_string_lossy().into_owned()));
        let terraform =
            Terraform::open(program(arguments.terraform.as_deref())?, &directory.join("terraform"), variables)?;
        Ok(Self { file, layout, terraform, directory })
    }

    /// The directory with the user data of machines being created.
    const SEEDS: &'static str = "seeds";
}

/// Finds the Terraform executable. The path is absolute, because it runs in other directories.
fn program(given: Option<&Path>) -> Result<PathBuf, CommandError> {
    let names = given.map_or_else(|| vec![Path::new("tofu"), Path::new("terraform")], |given| vec![given]);
    let path = variable("PATH").unwrap_or_default();
    let places = |name: &Path| match name.components().count() {
        1 => std::env::split_paths(&path).map(|directory| directory.join(name)).collect(),
        _ => vec![name.to_path_buf()],
    };
    match (names.into_iter().flat_map(places).find(|place| place.is_file()), given) {
        (Some(found), _) => Ok(std::path::absolute(found)?),
        (None, Some(given)) => Err(CommandError::new(format!("executable {} not found", given.display()))),
        (None, None) => Err(CommandError::new("neither OpenTofu nor Terraform is installed")
            .hint("install one of them, 1.6 or newer: https://opentofu.org")),
    }
}

impl From<TerraformError> for CommandError {
    fn from(error: TerraformError) -> Self {
        let converted = Self::new(error.to_string());
        match error {
            TerraformError::Busy(_) => converted.hint("retry when the other command has finished"),
            TerraformError::Locked { holder, .. } => converted
                .cause(holder)
                .hint("retry when the lock is released; if its holder crashed, run `tofu force-unlock ID` in the state directory"),
            TerraformError::Failed { reasons, .. } => reasons.into_iter().fold(converted, Self::cause),
            TerraformError::Io(_) => converted,
        }
    }
}

pub(super) fn plan(cluster: &ClusterArgs, arguments: &CloudPlanArgs) -> Result<u8, CommandError> {
    let file = Source::find(&arguments.cloud.source)?.load()?;
    let project = Project::open(&arguments.cloud, &file)?;
    let survey = Survey::take(&project, &arguments.cloud.replace)?;
    survey.states.iter().for_each(|one| project.terraform.forget_plan(&one.state.name));
    // A plan needs no cluster. With one, it also knows the machines that have not joined.
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref())?;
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
    let keys = arguments.keys.read()?;
    let project = Project::open(&arguments.cloud, &file)?;
    let clusters = Clusters::new(cluster, &project, arguments.cloud.kubeconfig.as_deref())?;
    let mut survey = Survey::take(&project, &arguments.cloud.replace)?;
    loop {
        let member_states = clusters.member_states(&survey.machines().map(|(machine, _)| machine).collect::<Vec<_>>())?;
        output::print(&view::text(&project, &survey, &member_states))?;
        let steps = Steps {
            project: &project,
            clusters: &clusters,
            survey: &survey,
            member_states: &member_states,
            arguments,
            keys: &keys,
        };
        let outcome = steps.check().and_then(|()| match survey.has_changes() && !arguments.yes {
            true if !confirmed("Apply?")? => Err(CommandError::new("not applied")),
            _ => steps.run(),
        });
        survey.states.iter().for_each(|one| project.terraform.forget_plan(&one.state.name));
        outcome?;
        if survey.deferred.is_empty() {
            return output::line(&format!("{} cloud resources are up to date", style("✓").green()));
        }
        survey = survey.take_deferred(&project, &arguments.cloud.replace)?;
    }
}
