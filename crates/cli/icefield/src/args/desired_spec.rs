//! Builds the request for `apply` and `plan` from their options.

use clap::Args;
use icefield_api::operations::GetReleases;
use icefield_api::{ApplyRequest, Stack, StateVersion};
use icefield_build::Scope;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_infra::Infrastructure;
use icefield_lang::TeamContext;
use icefield_spec::{Base, ServiceName, Spec};

use super::build::BuildArgs;
use super::builders::BuildersArgs;
use crate::args::{ClusterArgs, SourceArgs, StackArgs};
use crate::build_view::BuildView;
use crate::compose::{ComposeArgs, Prerequisites, build_secrets, default_stack, initial_fleet};
use crate::platform::{Delegation, DeployTask, Intent, KubernetesArgs, OnArgs, SpecSource, Task};
use crate::selection::Selection;
use crate::source::{Evaluated, Source, variables};
use crate::{connect, output, platform};

/// The options that select the desired spec.
#[derive(Debug, Args)]
pub(crate) struct DesiredSpecArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    #[command(flatten)]
    pub(crate) compose: ComposeArgs,
    #[command(flatten)]
    pub(crate) part: StackArgs,
    /// Use the spec of this earlier version (see `icefield cluster history`) instead of a file's. Secrets and `icefield service scale` keep
    /// their current values
    #[arg(long, value_name = "N", conflicts_with_all = ["file", "define"])]
    pub(crate) version: Option<StateVersion>,
    /// Apply only this service, job or `base/NAME`, and leave everything else unchanged; may be repeated
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["version", "stack"])]
    pub(crate) only: Vec<ServiceName>,
    /// Adopt services and jobs of the same name from another stack. They keep running
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    pub(crate) on: OnArgs,
    #[command(flatten)]
    kubernetes: KubernetesArgs,
}

impl DesiredSpecArgs {
    /// Returns the task of planning or applying the file on another platform, if `--on` names one.
    pub(crate) fn delegation<'a>(
        &'a self,
        build: &'a BuildArgs,
        allow_unplaced: bool,
        intent: Intent,
    ) -> Result<Delegation<'a>, CommandError> {
        if self.compose.is_given() && (self.on.on.is_some() || self.version.is_some() || !self.only.is_empty()) {
            return Err(CommandError::new("--on, --only and --version cannot be used with a Compose project")
                .hint("convert it with `icefield import`"));
        }
        let Some(platform) = self.on.on else { return Ok(None) };
        if self.version.is_some() || !self.only.is_empty() || self.part.stack.is_some() {
            return Err(platform::unsupported("--version, --only or --stack", platform));
        }
        let task = DeployTask {
            on: &self.on,
            source: SpecSource { platform, source: &self.source, build },
            kubernetes: &self.kubernetes,
            take_over: self.take_over,
            allow_unplaced,
            intent,
        };
        Ok(Some((platform, Task::Deploy(task))))
    }

    /// Evaluates and builds the file, or fetches the earlier version.
    pub(crate) fn request(
        &self,
        cluster: &ClusterArgs,
        (build, builders): (&BuildArgs, &BuildersArgs),
    ) -> Result<DesiredSpec, CommandError> {
        let mut stack = self.part.stack.clone().map(Stack::new);
        let mut prerequisites = Prerequisites::default();
        let mut selection = None;
        let mut infrastructure = Infrastructure::default();
        let spec = if let Some(version) = self.version {
            let client = connect::require(cluster)?;
            connect::runtime()?.block_on(past_spec(&client, stack.as_mut(), version))?
        } else if !self.only.is_empty() {
            selection.insert(Selection::load(cluster, &self.source, &self.only, (build, builders))?).spec.clone()
        } else {
            let mut source = Source::find_project(&self.source, &self.compose)?;
            if stack.is_none() {
                stack = default_stack(cluster, &source)?.map(Stack::new);
            }
            if let Some(stack) = &mut stack {
                let client = connect::require(cluster)?;
                let applied = connect::runtime()?.block_on(async {
                    if source.project_name().is_none() || client.spec().await?.is_some() {
                        return applied_spec(&client).await;
                    }
                    let fleet = initial_fleet(&client, stack.name.team(), &source).await?;
                    Ok(prerequisites.fleet.insert(fleet).clone())
                })?;
                let team = TeamContext::new(&stack.name, applied)?;
                prerequisites.namespace = Some(team.namespace.clone());
                prerequisites.team = Some(stack.name.team().clone());
                if source.project_name().is_some() && prerequisites.fleet.is_none() {
                    let has_gateway = connect::runtime()?.block_on(client.routes())?.domain.is_some();
                    let secrets = connect::runtime()?.block_on(client.secrets())?.secrets.into_iter();
                    let own = secrets.filter(|secret| secret.namespace == prerequisites.namespace);
                    source.deploy_project_as(&stack.name, has_gateway, own.map(|secret| secret.name).collect());
                }
                source = source.with_team(Some(team));
                // Releases show their variables, and those of a Compose project may be the values of secrets.
                if source.project_name().is_none() {
                    stack.variables = variables(&self.source.define)?;
                }
            }
            let Evaluated { mut spec, infrastructure: own, secrets, .. } = source.load()?;
            prerequisites.secrets = secrets;
            infrastructure = own;
            let mut bases = stack.is_none() && spec.bases.values().any(Base::needs_build);
            if bases && connect::is_dev_cluster(&connect::require(cluster)?) {
                output::print_to_stderr("Bases are skipped: a dev cluster does not change this machine's system.\n");
                bases = false;
            }
            let mut options = build.for_nodes(builders, cluster, (&spec, stack.as_ref().map(|stack| &stack.name)))?;
            options.secrets = build_secrets(&prerequisites.secrets);
            options.live_binds = stack.is_none() && connect::is_dev_source(cluster, source.path())?;
            options.build(&mut spec, &Scope { directory: source.directory(), bases }, &BuildView::new(build.logs))?;
            if stack.is_some() { spec.into_workloads() } else { spec }
        };
        let request = ApplyRequest { stack, take_over: self.take_over, ..ApplyRequest::unconditional(spec) };
        Ok(DesiredSpec { request, selection, infrastructure, prerequisites })
    }
}

/// The spec that the user wants to apply.
pub(crate) struct DesiredSpec {
    pub(crate) request: ApplyRequest,
    /// The part of the file that `--only` names.
    pub(crate) selection: Option<Selection>,
    /// The infrastructure definitions, if the whole fleet file is applied.
    pub(crate) infrastructure: Infrastructure,
    pub(crate) prerequisites: Prerequisites,
}

/// Fetches the spec that was applied at `version`. `stack` gets the commit and the variables that it had.
async fn past_spec(client: &Client, stack: Option<&mut Stack>, version: StateVersion) -> Result<Spec, CommandError> {
    let Some(stack) = stack else { return Ok(client.past_spec(version).await?) };
    let releases = client.call(GetReleases, [&stack.name], &()).await?.releases;
    let release = releases.into_iter().find(|release| release.entry.version == version).ok_or_else(|| {
        let name = &stack.name;
        CommandError::new(format!("version {version} of {name} is not retained"))
            .hint(format!("`icefield cluster history -s {name}` lists the available versions"))
    })?;
    stack.commit = release.commit;
    stack.variables = release.variables;
    Ok(Spec::clone(&release.spec))
}
