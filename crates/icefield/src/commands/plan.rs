use std::path::PathBuf;

use clap::Args;
use icefield_api::{ApplyRequest, StateVersion};
use icefield_spec::ServiceName;

use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::builders::BuildersArgs;
use crate::building::{BuildArguments, build_services};
use crate::command_error::CommandError;
use crate::commands::apply::{past_spec, send_packages, standing_failure};
use crate::saved_plan::SavedPlan;
use crate::selection::Selection;
use crate::source::Source;
use crate::{connect, output, render};

/// Shows what `apply` would change, without changing anything
///
/// Also shows where replicas would go. Without a cluster it plans for the machines that FILE declares, all of them empty.
///
/// Exit code 0: no changes; 2: changes; 1: an error, also when replicas fit nowhere (unless --allow-unplaced).
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Plan the spec of this earlier version (see `icefield history`) instead of a file's. Secrets keep their present values
    #[arg(long, value_name = "N", conflicts_with_all = ["file", "define", "offline"])]
    version: Option<StateVersion>,
    /// Show only the change of this service or job to what the file declares, see `icefield apply --only`; may be given several times
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["version", "offline"])]
    only: Vec<ServiceName>,
    #[command(flatten)]
    json: JsonArgs,
    /// Do not count replicas that fit nowhere as an error
    #[arg(long)]
    allow_unplaced: bool,
    /// Plan for the machines that FILE declares, even if a cluster is running
    #[arg(long)]
    offline: bool,
    /// Write the plan to a file; `icefield apply PLAN` applies it, as long as it would still do the same
    #[arg(long, value_name = "PLAN", conflicts_with = "offline")]
    out: Option<PathBuf>,
    #[command(flatten)]
    build: BuildArguments,
    #[command(flatten)]
    builders: BuildersArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &PlanArgs) -> Result<u8, CommandError> {
    let mut selection = None;
    let (mut spec, source) = match arguments.version {
        Some(version) => (past_spec(cluster, version)?, None),
        None if !arguments.only.is_empty() => {
            let build = (&arguments.build, &arguments.builders);
            let selected = Selection::load(cluster, &arguments.source, &arguments.only, build)?;
            (selection.insert(selected).spec.clone(), None)
        }
        None => {
            let source = Source::find(&arguments.source)?;
            (source.load()?.spec, Some(source))
        }
    };
    let client = if arguments.offline { None } else { connect::find(cluster)? };
    let offline = client.is_none();
    // Without a cluster there is nothing to compare store paths with, so nothing needs to be built.
    if let Some(source) = source.filter(|_| !offline) {
        build_services(&mut spec, source.folder(), &arguments.build.on(&arguments.builders, cluster)?)?;
    }
    let mut failure = None;
    let report = match client {
        Some(client) => {
            let request = ApplyRequest::whatever_is_there(spec);
            let runtime = connect::runtime()?;
            let report = runtime.block_on(client.plan(&request))?;
            if let Some(selection) = &selection {
                selection.check_basis(&report)?;
            }
            if report.changes.is_empty() && !arguments.json.json {
                failure = runtime.block_on(standing_failure(&client, arguments.allow_unplaced))?;
            }
            if let Some(path) = &arguments.out {
                // The plan may be applied on another machine.
                runtime.block_on(send_packages(&client, &request.spec))?;
                SavedPlan::new(request.spec, report.clone()).write(path)?;
            }
            report
        }
        None if arguments.out.is_some() => {
            return Err(CommandError::new(
                "no cluster is running here, so there is nothing to plan against that could be applied",
            )
            .hint("`icefield dev FILE` starts one; --server URL names another"));
        }
        None => icefield_cluster::view::offline_report(&spec.resolve()).0,
    };
    if arguments.json.json {
        output::json(&report)?;
    } else {
        output::print(&render::plan(&report))?;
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
