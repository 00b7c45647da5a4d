use std::path::PathBuf;

use clap::Args;
use icefield_api::PlanReport;
use icefield_build::apply::upload;
use icefield_command::CommandError;
use icefield_command::rollout::RolloutScope;
use icefield_infra::Infrastructure;
use icefield_spec::Spec;
use icefield_tsn::Schedule;
use serde::Serialize;

use crate::args::build::BuildArgs;
use crate::args::builders::BuildersArgs;
use crate::args::desired_spec::{DesiredSpec, DesiredSpecArgs};
use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::apply::{apply_options, existing_failure};
use crate::platform::{Delegation, Intent};
use crate::saved_plan::SavedPlan;
use crate::source::{Evaluated, Source};
use crate::system_changes::{SystemChange, system_changes};
use crate::{connect, output, render};

/// Shows what `apply` would change, without changing anything
///
/// Also shows where replicas would go, and the schedule of time-sensitive flows. Without a cluster it plans for the machines that FILE declares, all of them empty.
///
/// Exit code 0: no changes; 2: changes; 1: an error, also when replicas are unschedulable (unless --allow-unplaced).
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    spec_args: DesiredSpecArgs,
    #[command(flatten)]
    json: JsonArgs,
    /// Do not count unschedulable replicas as an error
    #[arg(long)]
    allow_unplaced: bool,
    /// Plan for the machines that FILE declares, even if a cluster is running
    #[arg(long, conflicts_with_all = ["version", "only", "stack", "on"])]
    offline: bool,
    /// Save the plan to a file; `icefield apply PLAN` applies it unless it has become stale
    #[arg(long, value_name = "PLAN", conflicts_with_all = ["offline", "on"])]
    out: Option<PathBuf>,
    #[command(flatten)]
    build: BuildArgs,
    #[command(flatten)]
    builders: BuildersArgs,
}

/// The JSON of a plan.
#[derive(Serialize)]
struct PlanWithSchedule<'a> {
    #[serde(flatten)]
    report: &'a PlanReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<&'a Schedule>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    systems: Vec<SystemChange>,
}

impl PlanArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        self.spec_args.delegation(&self.build, self.allow_unplaced, Intent::Plan { json: self.json.json })
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &PlanArgs) -> Result<u8, CommandError> {
    let spec_args = &arguments.spec_args;
    let cluster = &cluster.for_source(&spec_args.source.file);
    let needs_cluster = spec_args.version.is_some() || !spec_args.only.is_empty() || spec_args.part.stack.is_some();
    let client = match arguments.offline {
        true => None,
        false if needs_cluster => Some(connect::require(cluster)?),
        false => connect::find(cluster)?,
    };
    if !arguments.json.json {
        connect::announce_target();
    }
    let offline = client.is_none();
    let mut failure = None;
    let mut selection = None;
    let mut systems = Vec::new();
    let (report, schedule) = match client {
        Some(client) => {
            let DesiredSpec { mut request, selection: selected, infrastructure, prerequisites } =
                spec_args.request(cluster, (&arguments.build, &arguments.builders))?;
            selection = selected;
            let schedule = schedule_of(&request.spec, &infrastructure, true)?;
            let runtime = connect::runtime()?;
            let report = runtime.block_on(prerequisites.preview(&client, &mut request, arguments.out.is_some()))?;
            if let Some(selection) = &selection {
                selection.check_basis(&report)?;
            }
            systems = runtime.block_on(system_changes(&client, &request.spec, &arguments.build))?;
            if report.changes.is_empty() && !arguments.json.json {
                let scope =
                    RolloutScope { part: request.stack_name(), only: &[], allow_unplaced: arguments.allow_unplaced };
                failure = runtime.block_on(existing_failure(&client, scope))?;
            }
            if let Some(path) = &arguments.out {
                // The plan may be applied on another machine.
                runtime.block_on(upload(&client, &request.spec, &apply_options(&client, &arguments.build)))?;
                SavedPlan::new(request, report.clone()).write(path)?;
            }
            (report, schedule)
        }
        None if arguments.out.is_some() => {
            return Err(CommandError::new("no cluster is running, and these options require one to plan against")
                .hint("start one with `icefield dev FILE`, or select one with --server URL"));
        }
        // Without a cluster there is nothing to compare store paths with, so nothing needs to be built.
        None => {
            let source = Source::find_project(&spec_args.source, &spec_args.compose)?;
            let Evaluated { mut spec, infrastructure, .. } = source.load()?;
            icefield_build::pin_archives(&mut spec, source.directory())?;
            let schedule = schedule_of(&spec, &infrastructure, false)?;
            (icefield_cluster::view::offline_report(&spec.resolve()).0, schedule)
        }
    };
    let schedule = (!schedule.flows.is_empty()).then_some(&schedule);
    if arguments.json.json {
        output::json(&PlanWithSchedule { report: &report, schedule, systems })?;
    } else {
        output::print(&render::plan(&report))?;
        output::print(&render::system_changes(&systems))?;
        if let Some(schedule) = schedule {
            output::print(&format!("\n{}", render::schedule(schedule)))?;
        }
        if !report.sizes.is_empty() {
            output::print(&format!("\n{}", render::sizes(&report.sizes)))?;
        }
        if let Some(selection) = &selection {
            selection.explain();
        }
        if let Some(failure) = failure {
            output::print_to_stderr(&failure.text());
        }
        if offline {
            output::print_to_stderr("No cluster is running: planned against the machines that the file declares.\n");
        }
    }
    Ok(if !report.unplaced.is_empty() && !arguments.allow_unplaced {
        1
    } else if report.changes.is_empty() {
        0
    } else {
        2
    })
}

/// Returns the schedule of the flows, and warns of what it and the placement assume; see [`render::clock_warnings`].
pub(super) fn schedule_of(
    spec: &Spec,
    infrastructure: &Infrastructure,
    is_measured: bool,
) -> Result<Schedule, CommandError> {
    let schedule = infrastructure.schedule(spec).map_err(|refusal| CommandError::new(refusal.to_string()))?;
    output::print_to_stderr(&render::clock_warnings(spec, &schedule, is_measured));
    Ok(schedule)
}
