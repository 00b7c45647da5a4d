//! `plan` and `apply` on Nomad.

use std::collections::BTreeMap;

use icefield::paint::{one_line, style};
use icefield::platform::{DeployTask, EXIT_CHANGES_PENDING, Intent, Platform, ProgressView, Tally, confirm, follow};
use icefield::{CommandError, output};
use icefield_platforms::command::{LoadedSpec, report};
use icefield_platforms::summary;
use icefield_spec::ServiceName;
use serde_json::{Value, json};

use crate::client::{Nomad, job_path, text};
use crate::history::{Tag, roll_out};
use crate::jobs::{DeclaredJob, STACK, compile};
use crate::rollout::ATTEMPT;
use crate::state::{JobState, state, view};

/// The plan for one job.
struct PlannedJob<'a> {
    declared: &'a DeclaredJob,
    /// The job as it is to be registered.
    job: Value,
    /// The job as Nomad has it; null if it is new.
    live: Value,
    is_changed: bool,
    /// The reasons why allocations would not be placed.
    placement_failures: Vec<String>,
}

async fn plan_job<'a>(
    nomad: &Nomad,
    declared: &'a DeclaredJob,
    cluster: &str,
    take_over: bool,
) -> Result<PlannedJob<'a>, CommandError> {
    let id = &declared.job.id;
    let live = nomad.get(&job_path(id, "")).await?;
    if !live.is_null() && live["Meta"][STACK] != cluster && !take_over {
        return Err(CommandError::new(format!("job {id} already exists and is not part of this stack"))
            .hint("adopt it with --take-over"));
    }
    let mut job = json!(declared.job);
    // Dropping it would be a change, and would run a retried job once more.
    if let Some(attempt) = live["Meta"].get(ATTEMPT) {
        job["Meta"][ATTEMPT] = attempt.clone();
    }
    let plan = nomad.post(&job_path(id, "/plan"), &json!({ "Job": job, "Diff": true })).await?;
    let metrics = plan["FailedTGAllocs"].as_object().into_iter().flat_map(|groups| groups.values());
    let placement_failures = metrics.flat_map(|metric| {
        let counts = ["ConstraintFiltered", "DimensionExhausted"]
            .into_iter()
            .filter_map(|field| metric[field].as_object())
            .flatten();
        let lines: Vec<String> =
            counts.map(|(reason, nodes)| one_line(format!("{reason} excludes {nodes} nodes"))).collect();
        if lines.is_empty() { vec!["no node is eligible".into()] } else { lines }
    });
    // A daemon's constraints are meant to exclude nodes.
    let placement_failures = if declared.job.r#type == "system" { Vec::new() } else { placement_failures.collect() };
    Ok(PlannedJob { declared, job, live, is_changed: plan["Diff"]["Type"] != "None", placement_failures })
}

/// Prints the plan for a spec and, for `apply`, applies it.
pub(crate) async fn deploy(task: &DeployTask<'_>, loaded: &LoadedSpec) -> Result<u8, CommandError> {
    let DeployTask { on, take_over, allow_unplaced, intent, .. } = *task;
    let nomad = Nomad::connect(on)?;
    let jobs = compile(&loaded.spec, &loaded.packages)?;
    let cluster = loaded.spec.cluster.as_str();
    let mut planned = Vec::new();
    for declared in &jobs.jobs {
        planned.push(plan_job(&nomad, declared, cluster, take_over).await?);
    }
    let mut stopped = nomad.managed_jobs().await?;
    stopped.retain(|job| job["Meta"][STACK] == cluster && !jobs.jobs.iter().any(|own| job["ID"] == own.job.id));
    let changed = planned.iter().filter(|job| job.is_changed);
    let changes = changed.map(|job| (if job.live.is_null() { "+" } else { "~" }, job.declared.job.id.as_str()));
    let changes: Vec<_> = changes.chain(stopped.iter().map(|job| ("-", text(&job["ID"])))).collect();
    if matches!(intent, Intent::Plan { json: true }) {
        output::json(&json!({ "schema": 1, "changes": changes, "differences": summary(&jobs.differences) }))?;
    } else if changes.is_empty() {
        output::line("No changes.")?;
    } else {
        report(&jobs.differences);
        changes.iter().try_for_each(|(sign, id)| output::line(&format!("{} job {id}", style(sign).yellow())))?;
    }
    let placement_failures: Vec<_> = planned
        .iter()
        .flat_map(|job| job.placement_failures.iter().map(|line| format!("{}: {line}", job.declared.name)))
        .collect();
    if !placement_failures.is_empty() && !allow_unplaced {
        let error = CommandError::new("some replicas cannot be placed; nothing was changed")
            .hint("use --allow-unplaced to apply anyway");
        return Err(placement_failures.into_iter().fold(error, CommandError::cause));
    }
    let Intent::Apply { yes, follow: limit } = intent else {
        return Ok(if changes.is_empty() { 0 } else { EXIT_CHANGES_PENDING });
    };
    if !changes.is_empty() {
        confirm(yes, &format!("Apply to the namespace {} at {}?", nomad.namespace, nomad.url))?;
    }
    if limit.is_none() && planned.iter().any(|job| job.is_changed && !job.declared.after.is_empty()) {
        return Err(CommandError::new("this command enforces the order of `after` itself, so it must wait")
            .hint("remove --no-wait"));
    }
    for job in &stopped {
        // Nomad would keep the job for ever.
        Tag::Applied.remove(&nomad, job).await?;
        Tag::LastGood.remove(&nomad, job).await?;
        nomad.send(reqwest::Method::DELETE, &job_path(text(&job["ID"]), ""), None).await?;
    }
    let mut versions = BTreeMap::new();
    let mut look = async || advance(&nomad, &planned, &mut versions).await;
    match limit {
        Some(limit) => follow(Platform::Nomad, false, limit, look).await,
        None => look().await.and_then(|_| output::line("applied")).map(|()| 0),
    }
}

/// Registers the jobs whose dependencies are done, and returns the progress of all. `versions` has those that are registered.
async fn advance(
    nomad: &Nomad,
    planned: &[PlannedJob<'_>],
    versions: &mut BTreeMap<ServiceName, Value>,
) -> Result<ProgressView, CommandError> {
    let mut states = BTreeMap::new();
    for (name, job) in &*versions {
        states.insert(name.clone(), state(nomad, job).await?);
    }
    let mut tally = Tally::default();
    for PlannedJob { declared: DeclaredJob { name, after, .. }, job, live, is_changed, .. } in planned {
        if versions.contains_key(name) {
            continue;
        }
        let is_open = |other: &&ServiceName| {
            planned.iter().any(|own| own.declared.name == **other) && states.get(*other) != Some(&JobState::Done)
        };
        if let Some(other) = after.iter().find(is_open) {
            tally.awaiting_dependency += 1;
            tally.waiting.push(format!("{name}: waiting for {other}"));
            continue;
        }
        let version = if *is_changed {
            roll_out(nomad, job, live).await?
        } else {
            // The file may now declare what was rolled back to.
            if !Tag::Applied.is_on(live) {
                Tag::Applied.set(nomad, live).await?;
            }
            live.clone()
        };
        versions.insert(name.clone(), version);
        tally.waiting.push(format!("{name}: starting"));
    }
    Ok(view(states.iter().map(|(name, state)| (name.as_str(), state)), tally))
}
