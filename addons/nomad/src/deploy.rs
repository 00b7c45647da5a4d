//! `plan`, `apply`, `status` and `rollout` on Nomad.

use std::collections::BTreeMap;
use std::time::Duration;

use icefield::paint::{one_line, style};
use icefield::platform::{
    DeployTask, EXIT_CHANGES_PENDING, Intent, OnArgs, Platform, ProgressView, RolloutRequest, Tally, confirm, follow,
    unknown_service, unsupported,
};
use icefield::render::Table;
use icefield::{CommandError, output};
use icefield_platforms::command::{LoadedSpec, report};
use icefield_platforms::summary;
use icefield_spec::ServiceName;
use serde_json::{Value, json};

use crate::client::{Nomad, job_path};
use crate::jobs::{DeclaredJob, SERVICE, STACK, compile};

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The plan for one job.
struct PlannedJob<'a> {
    declared: &'a DeclaredJob,
    /// The modify index for check-and-set registration; `None` if the job is unchanged.
    check_index: Option<u64>,
    is_new: bool,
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
    let plan = nomad.post(&job_path(id, "/plan"), &json!({ "Job": declared.job, "Diff": true })).await?;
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
    let check_index = (plan["Diff"]["Type"] != "None").then(|| plan["JobModifyIndex"].as_u64().unwrap_or(0));
    Ok(PlannedJob { declared, check_index, is_new: live.is_null(), placement_failures })
}

/// Lists the Icefield-managed jobs, excluding stopped jobs and children of periodic jobs.
async fn managed_jobs(nomad: &Nomad) -> Result<Vec<Value>, CommandError> {
    let mut jobs = nomad.list("jobs?meta=true").await?;
    jobs.retain(|job| job["Meta"][STACK].is_string() && text(&job["ParentID"]).is_empty() && job["Stop"] != true);
    Ok(jobs)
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
    let mut stopped = managed_jobs(&nomad).await?;
    stopped.retain(|job| job["Meta"][STACK] == cluster && !jobs.jobs.iter().any(|own| job["ID"] == own.job.id));
    let changed = planned.iter().filter(|job| job.check_index.is_some());
    let changes = changed.map(|job| (if job.is_new { "+" } else { "~" }, job.declared.job.id.as_str()));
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
    if limit.is_none() && planned.iter().any(|job| job.check_index.is_some() && !job.declared.after.is_empty()) {
        return Err(CommandError::new("this command enforces the order of `after` itself, so it must wait")
            .hint("remove --no-wait"));
    }
    for job in &stopped {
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
    for PlannedJob { declared: DeclaredJob { name, after, job }, check_index, .. } in planned {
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
        if let Some(index) = check_index {
            // Nomad rejects it if somebody has changed the job since the plan.
            nomad.post("jobs", &json!({ "Job": job, "EnforceIndex": true, "JobModifyIndex": index })).await?;
        }
        versions.insert(name.clone(), nomad.get(&job_path(&job.id, "")).await?);
        tally.waiting.push(format!("{name}: starting"));
    }
    Ok(view(states.iter().map(|(name, state)| (name.as_str(), state)), tally))
}

/// The progress of one version of a job.
#[derive(Debug, PartialEq, Eq)]
enum JobState {
    Done,
    Waiting(String),
    NeedsPromotion,
    Failed(String),
}

fn view<'a>(states: impl Iterator<Item = (&'a str, &'a JobState)>, mut tally: Tally) -> ProgressView {
    let mut table = Table::new(["SERVICE", "ROLLOUT", "NOTE"]);
    for (name, state) in states {
        let (word, note) = match state {
            JobState::Done => (style("done").green(), String::new()),
            JobState::Waiting(note) => (style("progressing").yellow(), one_line(note.clone())),
            JobState::NeedsPromotion => {
                (style("progressing").yellow(), format!("continue with `icefield rollout promote {name} --on nomad`"))
            }
            JobState::Failed(note) => (style("failed").red(), one_line(note.clone())),
        };
        match state {
            JobState::Done => {}
            JobState::Failed(_) => tally.failed.push(format!("{name}: {note}")),
            _ => tally.waiting.push(format!("{name}: {note}")),
        }
        tally.awaiting_approval += usize::from(*state == JobState::NeedsPromotion);
        table.row([name.to_owned(), word.to_string(), note]);
    }
    ProgressView { progress: tally.progress(0), table: table.render() }
}

async fn deployment(nomad: &Nomad, job: &Value) -> Result<Option<Value>, CommandError> {
    let all = nomad.list(&job_path(text(&job["ID"]), "/deployments")).await?.into_iter();
    Ok(all.filter(|own| own["JobVersion"] == job["Version"]).max_by_key(|own| own["CreateIndex"].as_u64()))
}

async fn state(nomad: &Nomad, job: &Value) -> Result<JobState, CommandError> {
    let group = &job["TaskGroups"][0];
    if job["Periodic"].is_object() || group["Count"] == 0 {
        return Ok(JobState::Done);
    }
    if let Some(deployment) = deployment(nomad, job).await? {
        let counts = &deployment["TaskGroups"][text(&group["Name"])];
        let [healthy, canaries, desired] =
            ["HealthyAllocs", "DesiredCanaries", "DesiredTotal"].map(|field| counts[field].as_u64().unwrap_or(0));
        let needs_promotion =
            canaries > 0 && healthy >= canaries && counts["Promoted"] != true && group["Update"]["AutoPromote"] != true;
        return Ok(match text(&deployment["Status"]) {
            "successful" => JobState::Done,
            "failed" | "cancelled" => JobState::Failed(text(&deployment["StatusDescription"]).into()),
            _ if needs_promotion => JobState::NeedsPromotion,
            _ => JobState::Waiting(format!("{healthy}/{desired} of version {} healthy", job["Version"])),
        });
    }
    // Daemons and batch jobs have no deployment, and neither has a change that replaces nothing.
    let all = nomad.list(&job_path(text(&job["ID"]), "/allocations")).await?;
    let count = |status: &str| {
        all.iter().filter(|own| own["JobVersion"] == job["Version"] && own["ClientStatus"] == status).count() as u64
    };
    let wanted = match text(&job["Type"]) {
        "batch" if count("complete") > 0 => return Ok(JobState::Done),
        "batch" if count("failed") > 0 => return Ok(JobState::Failed("the job has failed".into())),
        "batch" => return Ok(JobState::Waiting("runs".into())),
        "system" => {
            all.iter().filter(|own| own["DesiredStatus"] == "run" && own["ClientStatus"] != "lost").count().max(1)
                as u64
        }
        _ => group["Count"].as_u64().unwrap_or(1),
    };
    Ok(if count("running") >= wanted {
        JobState::Done
    } else {
        JobState::Waiting(format!("{}/{wanted} running", count("running")))
    })
}

/// Looks up a job by service name or job ID.
async fn named(nomad: &Nomad, service: &ServiceName) -> Result<Value, CommandError> {
    let all = managed_jobs(nomad).await?;
    let own: Vec<&str> = all
        .iter()
        .filter(|job| job["Meta"][SERVICE] == service.as_str() || job["ID"] == service.as_str())
        .map(|job| text(&job["ID"]))
        .collect();
    match own[..] {
        [] => Err(unknown_service(service.as_str(), all.iter().map(|job| text(&job["Meta"][SERVICE])))),
        [id] => nomad.get(&job_path(id, "")).await,
        _ => Err(CommandError::new(format!("several stacks have {service}"))
            .hint(format!("specify the job ID: {}", own.join(", ")))),
    }
}

pub(crate) async fn status(on: &OnArgs, service: Option<&ServiceName>) -> Result<u8, CommandError> {
    let nomad = Nomad::connect(on)?;
    let mut states = Vec::new();
    let jobs =
        if let Some(service) = service { vec![named(&nomad, service).await?] } else { managed_jobs(&nomad).await? };
    for listed in &jobs {
        let job = nomad.get(&job_path(text(&listed["ID"]), "")).await?;
        states.push((text(&listed["Meta"][SERVICE]), state(&nomad, &job).await?));
    }
    output::print(&view(states.iter().map(|(name, state)| (*name, state)), Tally::default()).table).map(|()| 0)
}

pub(crate) async fn control_rollout(
    on: &OnArgs,
    service: &ServiceName,
    rollout_request: RolloutRequest,
    limit: Option<Duration>,
) -> Result<u8, CommandError> {
    let nomad = Nomad::connect(on)?;
    let job = named(&nomad, service).await?;
    let id = text(&job["ID"]);
    match rollout_request {
        RolloutRequest::Retry => {
            return Err(unsupported("`rollout retry`", Platform::Nomad).hint("apply the file again to retry"));
        }
        RolloutRequest::Undo => {
            let versions = nomad.get(&job_path(id, "/versions")).await?;
            let stable = versions["Versions"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|own| own["Stable"] == true && own["Version"] != job["Version"]);
            let good = stable.filter_map(|own| own["Version"].as_u64()).max();
            let good =
                good.ok_or_else(|| CommandError::new(format!("{service} has no earlier revision to roll back to")))?;
            nomad
                .post(
                    &job_path(id, "/revert"),
                    &json!({ "JobID": id, "JobVersion": good, "EnforcePriorVersion": job["Version"] }),
                )
                .await?;
        }
        RolloutRequest::Promote => promote(&nomad, &job, service).await?,
    }
    let Some(limit) = limit else { return output::line("applied").map(|()| 0) };
    let job = nomad.get(&job_path(id, "")).await?;
    let is_undo = rollout_request == RolloutRequest::Undo;
    follow(Platform::Nomad, is_undo, limit, async || {
        let mut state = state(&nomad, &job).await?;
        // Nomad reverts by an ordinary deployment, with canaries. A rollback needs no approval.
        if is_undo && state == JobState::NeedsPromotion {
            promote(&nomad, &job, service).await?;
            state = JobState::Waiting("rolling back".into());
        }
        Ok(view([(service.as_str(), &state)].into_iter(), Tally::default()))
    })
    .await
}

async fn promote(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    let found = deployment(nomad, job).await?.filter(|own| own["Status"] == "running");
    let found = found.ok_or_else(|| CommandError::new(format!("{service} is not waiting for promotion")))?;
    let id: String = text(&found["ID"]).chars().filter(|own| own.is_ascii_alphanumeric() || *own == '-').collect();
    nomad.post(&format!("deployment/promote/{id}"), &json!({ "DeploymentID": id, "All": true })).await.map(drop)
}
