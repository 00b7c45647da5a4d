use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use icefield_api::PlannedScale;
use icefield_build::apply::{ApplyOptions, apply, upload};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::exit_code::{FAILED, INTERRUPTED, UNFINISHED};
use icefield_command::format::shortened;
use icefield_command::paint::{one_line, style};
use icefield_command::rollout::{FailedObject, Failure, LogSource, Progress, RolloutScope, RolloutWatch, progress};
use icefield_spec::{Millis, Revision};

use crate::args::ClusterArgs;
use crate::args::build::BuildArgs;
use crate::args::builders::BuildersArgs;
use crate::args::desired_spec::DesiredSpecArgs;
use crate::compose::Prerequisites;
use crate::platform::{Delegation, Intent, Platform};
use crate::render::LiveText;
use crate::saved_plan::SavedPlan;
use crate::system_changes::system_changes;
use crate::{connect, output, render};

/// Applies a file to the cluster, and waits for the rollout
///
/// Shows the plan, asks for confirmation, applies it, and reports each service's progress. Exit codes: 0 when every replica is up to date
/// and healthy; 3 when a rollout failed or was rolled back; 4 when --timeout expires or a rollout needs manual approval (`icefield rollout
/// promote`, `resume`). Ctrl-C stops waiting and exits with 130; the rollout continues, and `icefield rollout status` shows its progress.
///
/// FILE may be a plan saved by `icefield plan --out`. If the plan is stale, nothing is changed, and the error says what happened since.
#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    spec_args: DesiredSpecArgs,
    /// Skip the confirmation prompt. The apply is then rejected only if another spec was applied since planning, not if nodes were lost or
    /// replicas moved
    #[arg(short, long)]
    yes: bool,
    /// Continue even if some replicas are unschedulable
    #[arg(long)]
    allow_unplaced: bool,
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
    /// The maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "10m")]
    timeout: Millis,
    #[command(flatten)]
    build: BuildArgs,
    #[command(flatten)]
    builders: BuildersArgs,
}

impl ApplyArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        let intent = Intent::Apply { yes: self.yes, follow: (!self.no_wait).then(|| self.timeout.duration()) };
        self.spec_args.delegation(&self.build, self.allow_unplaced, intent)
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ApplyArgs) -> Result<u8, CommandError> {
    let spec_args = &arguments.spec_args;
    let cluster = &cluster.for_source(&spec_args.source.file);
    let saved = match spec_args.version {
        // An earlier version comes from the cluster, so FILE is not read.
        Some(_) => None,
        None => SavedPlan::read(&spec_args.source.file)?,
    };
    let is_saved = saved.is_some();
    if is_saved && !(spec_args.source.define.is_empty() && spec_args.only.is_empty() && spec_args.part.stack.is_none())
    {
        return Err(CommandError::new("-D, --only and --stack cannot be used with a saved plan")
            .hint("create a new plan with `icefield plan FILE … --out PLAN`"));
    }
    let ((mut request, selection), report) = match saved.map(SavedPlan::into_request) {
        Some((request, report)) => ((request, None), Some(report)),
        None => {
            let own = spec_args.request(cluster, (&arguments.build, &arguments.builders))?;
            prepare(cluster, own.prerequisites, arguments.yes)?;
            ((own.request, own.selection), None)
        }
    };
    // The builds above may take minutes, and the plan must be as fresh as possible when it is confirmed.
    let client = connect::require(cluster)?;
    // Also when there is nothing to write: "matches the file" is no less about one cluster.
    connect::announce_target();
    connect::runtime()?.block_on(async {
        let part = request.stack_name().cloned();
        let scope =
            RolloutScope { part: part.as_ref(), only: &spec_args.only, allow_unplaced: arguments.allow_unplaced };
        let report = match report {
            Some(report) => report,
            None => client.plan(&request).await?,
        };
        output::print(&render::plan(&report))?;
        output::print(&render::system_changes(&system_changes(&client, &request.spec, &arguments.build).await?))?;
        if let Some(selection) = selection {
            selection.check_basis(&report)?;
            selection.explain();
        }
        // A file that now declares the manually scaled count clears the override. That must be applied, even though no replica changes.
        let resets_scale = report.scaled.iter().any(PlannedScale::clears_override);
        if report.changes.is_empty() && report.unplaced.is_empty() && !resets_scale {
            // Backups do not include packages, so a restored cluster needs them uploaded again.
            upload(&client, &request.spec, &apply_options(&client, &arguments.build)).await?;
            return unchanged(&client, scope, arguments).await;
        }
        // The server checks this, too, but only after the question and the uploads.
        if !report.unplaced.is_empty() && !arguments.allow_unplaced {
            return Err(CommandError::new("some replicas are unschedulable; nothing was changed")
                .hint("use --allow-unplaced to continue without them"));
        }
        let servers = client.servers();
        let question =
            format!("Apply to cluster {} at {}?", request.spec.cluster, servers.first().map_or("", |url| url));
        if !arguments.yes && !confirmed(&question)? {
            return Err(CommandError::new("not applied"));
        }
        request.allow_unplaced = arguments.allow_unplaced;
        // The server rejects the request if what was planned no longer holds.
        request.expect = report.basis;
        // With --yes nobody has reviewed this plan, so only a concurrent apply invalidates it, not a change of placements.
        if let Some(expect) = request.expect.as_mut()
            && arguments.yes
            && !is_saved
        {
            expect.plan = None;
        }
        // Nothing is uploaded before the confirmation, so a declined apply costs the servers no space.
        let applied = apply(&client, &request, &apply_options(&client, &arguments.build)).await?;
        applied.trace.iter().try_for_each(|trace| output::line(&format!("trace {trace}")))?;
        if arguments.no_wait {
            output::line(&format!("applied spec {}", applied.revision.short()))?;
            return Ok(0);
        }
        wait_unless_detached(&client, &applied.revision, scope, arguments).await
    })
}

/// Makes the changes that must precede the plan, after a confirmation of their own.
fn prepare(cluster: &ClusterArgs, prerequisites: Prerequisites, yes: bool) -> Result<(), CommandError> {
    let changes = prerequisites.describe();
    if changes.is_empty() {
        return Ok(());
    }
    output::print(&changes)?;
    let client = connect::require(cluster)?;
    if !yes && !confirmed(&format!("Do this now at {}?", client.servers().first().map_or("", |url| url)))? {
        return Err(CommandError::new("not applied"));
    }
    connect::runtime()?.block_on(prerequisites.establish(&client))
}

/// Returns the options of an apply from this machine.
pub(crate) fn apply_options(client: &Client, build: &BuildArgs) -> ApplyOptions<'static> {
    // With --cache, the build has copied the closures. A development cluster shares this machine's store.
    let uploads_closures = build.cache.is_none() && !connect::is_dev_cluster(client);
    ApplyOptions {
        nix: uploads_closures.then(|| build.nix.config()),
        report: Some(&|line| output::print_to_stderr(&format!("{line}\n"))),
        trace: std::env::var(icefield_api::TraceParent::ENV_VAR).ok().and_then(|text| text.parse().ok()),
        ..ApplyOptions::default()
    }
}

/// Waits until the rollout completes or the user presses Ctrl-C.
async fn wait_unless_detached(
    client: &Client,
    revision: &Revision,
    scope: RolloutScope<'_>,
    arguments: &ApplyArgs,
) -> Result<u8, CommandError> {
    let limit = arguments.timeout.duration();
    let mut live = LiveText::new(Term::stdout());
    tokio::select! {
        followed = follow(client, revision, scope, limit, &mut live) => followed,
        _ = tokio::signal::ctrl_c() => {
            output::line("the rollout continues; check it with `icefield rollout status`, or roll back with `icefield rollout undo SERVICE`")?;
            Ok(INTERRUPTED)
        }
    }
}

/// Handles a file that is already applied. Returns the same exit code as the original apply, because after a failure or rollback the
/// cluster still does not match the file.
async fn unchanged(client: &Client, scope: RolloutScope<'_>, arguments: &ApplyArgs) -> Result<u8, CommandError> {
    let mut status = client.status(None, connect::NO_WAIT).await?;
    let Some(revision) = status.revision else { return Ok(0) };
    scope.restrict(&mut status);
    match progress(&status, &revision, arguments.allow_unplaced) {
        Progress::Done { .. } => {
            output::line("The cluster matches the file.")?;
            Ok(0)
        }
        Progress::Failed(reasons) => Err(failed("the cluster does not match the file", reasons, None)),
        _ if arguments.no_wait => Ok(0),
        _ => wait_unless_detached(client, &revision, scope, arguments).await,
    }
}

/// Returns an error with everything in the applied spec that has failed, was rolled back or was undone; `None` if there is
/// nothing.
pub(crate) async fn existing_failure(
    client: &Client,
    scope: RolloutScope<'_>,
) -> Result<Option<CommandError>, CommandError> {
    let mut status = client.status(None, connect::NO_WAIT).await?;
    scope.restrict(&mut status);
    let progress = status.revision.map(|revision| progress(&status, &revision, scope.allow_unplaced));
    Ok(match progress {
        Some(Progress::Failed(reasons)) => Some(failed("the cluster does not match the file", reasons, None)),
        _ => None,
    })
}

/// Returns an error that lists the failures and how to retry.
fn failed(message: &str, failures: Vec<Failure>, on: Option<Platform>) -> CommandError {
    let hint = failures.iter().find_map(|failure| failure.subject.as_ref()).map(|first| match first {
        FailedObject::Service(name) | FailedObject::Job(name) if let Some(platform) = on => {
            format!("retry with `icefield rollout retry {name} --on {}`", platform.name())
        }
        FailedObject::Base(base) => {
            format!("see `icefield rollout history base/{base}`; retry with `icefield rollout retry base/{base}`")
        }
        FailedObject::Job(job) => {
            format!("see `icefield logs {job}` for its output; rerun with `icefield job run {job}`")
        }
        FailedObject::Service(name) => {
            format!(
                "see `icefield describe {name}` and `icefield logs {name}`; retry with `icefield rollout retry {name}`"
            )
        }
    });
    let error = shortened(Failure::lines(failures))
        .into_iter()
        .fold(CommandError::new(message).code(FAILED), CommandError::cause);
    hint.into_iter().fold(error, CommandError::hint)
}

/// Prompts for confirmation; fails if stdin is not a terminal.
pub(crate) fn confirmed(question: &str) -> Result<bool, CommandError> {
    connect::announce_target();
    if !std::io::stdin().is_terminal() {
        return Err(
            CommandError::new("cannot prompt for confirmation without a terminal").hint("use --yes to skip the prompt")
        );
    }
    output::print(&format!("{question} [y/N] "))?;
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Waits until the cluster converges on `revision`, the rollout fails, or `limit` expires. Returns the exit code.
pub(crate) async fn follow(
    client: &Client,
    revision: &Revision,
    scope: RolloutScope<'_>,
    limit: Duration,
    live: &mut LiveText,
) -> Result<u8, CommandError> {
    let mut watch = RolloutWatch::new(client, scope, *revision);
    let mut tails = BTreeMap::new();
    let next = async |patience| {
        let Some((status, progress)) = watch.next(patience).await? else { return Ok(None) };
        let has_failed = matches!(progress, Progress::Failed(_));
        for source in LogSource::of_failures(&status, has_failed) {
            if tails.len() < LogSource::MAX_SHOWN && !tails.contains_key(&source.name) {
                tails.insert(source.name.clone(), source.tail(client).await);
            }
        }
        let mut table =
            if matches!(progress, Progress::Waiting(_)) { String::new() } else { render::services(&status.services) };
        // A replica that crashed until its database was up is no error.
        if has_failed {
            table.extend(tails.values().flatten().map(|line| one_line(line.clone()) + "\n"));
        }
        Ok(Some(ProgressView { progress, table }))
    };
    follow_progress(None, ROLLOUT_COMPLETE, limit, live, next).await
}

/// The success message of an apply.
pub(crate) const ROLLOUT_COMPLETE: &str = "rollout complete";

/// A rollout's progress, with the table to show if it is final.
pub struct ProgressView {
    /// The progress of the rollout.
    pub progress: Progress,
    /// The rendered table of services.
    pub table: String,
}

/// Displays the results of `next` until one is final or `limit` expires. `next` may block for the duration that it is given. `goal` is the
/// success message.
pub(crate) async fn follow_progress(
    on: Option<Platform>,
    goal: &str,
    limit: Duration,
    live: &mut LiveText,
    mut next: impl AsyncFnMut(Duration) -> Result<Option<ProgressView>, CommandError>,
) -> Result<u8, CommandError> {
    let start = Instant::now();
    let mut lines: Vec<String> = Vec::new();
    let mut last_logged = start;
    let option = on.map(|platform| format!(" --on {}", platform.name())).unwrap_or_default();
    loop {
        let left = limit.saturating_sub(start.elapsed());
        if left.is_zero() {
            return Err(shortened(lines).into_iter().fold(
                CommandError::new(format!(
                    "timed out after {:.1} s waiting for healthy replicas; the rollout continues",
                    limit.as_secs_f64()
                ))
                .code(UNFINISHED)
                .hint(format!("check progress with `icefield rollout status{option}`")),
                CommandError::cause,
            ));
        }
        // A rollout also progresses by time alone, such as when a replica has been healthy for long enough.
        let Some(ProgressView { progress, table }) = next(left.min(Duration::from_secs(1))).await? else { continue };
        match progress {
            Progress::Done { unplaceable } => {
                live.show(&table)?;
                let took = start.elapsed().as_secs_f64();
                let but = if unplaceable > 0 {
                    format!(", but {}", render::unschedulable_count(unplaceable))
                } else {
                    String::new()
                };
                live.note(&format!("{} {goal}{but}, after {took:.1} s", style("✓").green()))?;
                return Ok(0);
            }
            Progress::Failed(reasons) => {
                live.show(&table)?;
                return Err(failed("the rollout failed", reasons, on));
            }
            Progress::NeedsApproval(asking) => {
                live.show(&table)?;
                let error = CommandError::new("the rollout is waiting for manual approval").code(UNFINISHED);
                return Err(shortened(asking).into_iter().fold(error, CommandError::cause));
            }
            Progress::Superseded => {
                let command = if on.is_some() { "status" } else { "cluster history" };
                let error = CommandError::new("superseded: another spec was applied in the meantime");
                return Err(error.hint(format!("see `icefield {command}{option}`")));
            }
            Progress::Waiting(waiting) => {
                let marked = |line: String| format!("{} {line}\n", style("…").yellow());
                if live.is_live() {
                    live.show(&shortened(waiting.clone()).into_iter().map(marked).collect::<String>())?;
                } else {
                    let due = lines_to_log(&waiting, &lines, last_logged.elapsed());
                    if !due.is_empty() {
                        last_logged = Instant::now();
                    }
                    output::print(&shortened(due).into_iter().map(marked).collect::<String>())?;
                }
                lines = waiting;
            }
        }
    }
}

/// Returns the progress lines to write outside a terminal, where each line stays: those that have changed, or all after a long `silence`.
fn lines_to_log(waiting: &[String], before: &[String], silence: Duration) -> Vec<String> {
    const MAX_SILENCE: Duration = Duration::from_secs(60);
    waiting.iter().filter(|line| silence >= MAX_SILENCE || !before.contains(line)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_line_is_logged_again_after_a_minute() {
        let lines = ["old", "new"].map(String::from);
        assert_eq!(lines_to_log(&lines, &lines[..1], Duration::from_secs(59)), ["new"]);
        assert_eq!(lines_to_log(&lines, &lines, Duration::from_secs(60)), lines);
    }
}
