//! The progress and the health of a job, from its deployments and allocations.

use icefield::CommandError;
use icefield::paint::{one_line, style};
use icefield::platform::{FailedObject, ProgressView, Tally};
use icefield::render::Table;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::client::{Nomad, job_path, text};

/// The time that a restarted task must run to count as healthy, since one in a crash loop runs now and then. It is Nomad's default
/// `min_healthy_time`.
const MIN_UPTIME: SignedDuration = SignedDuration::from_secs(10);

/// The state of one version of a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Done,
    Waiting(String),
    /// Its deployment has succeeded, but some replicas have become unhealthy since.
    Unhealthy(String),
    NeedsPromotion,
    Failed(String),
    /// It is the rollback of another version, for this reason.
    RolledBack(String),
}

/// Returns the table and the overall progress of services, with what `tally` has counted before.
pub(crate) fn view<'a>(states: impl Iterator<Item = (&'a str, &'a JobState)>, mut tally: Tally) -> ProgressView {
    let mut table = Table::new(["SERVICE", "ROLLOUT", "NOTE"]);
    for (name, state) in states {
        let (word, note) = match state {
            JobState::Done => (style("done").green(), String::new()),
            JobState::Waiting(note) => (style("progressing").yellow(), one_line(note.clone())),
            JobState::Unhealthy(note) => (style("unhealthy").red(), one_line(note.clone())),
            JobState::NeedsPromotion => {
                (style("progressing").yellow(), format!("continue with `icefield rollout promote {name} --on nomad`"))
            }
            JobState::Failed(note) => (style("failed").red(), one_line(note.clone())),
            JobState::RolledBack(note) => (style("rolled back").red(), one_line(note.clone())),
        };
        match state {
            JobState::Done => {}
            JobState::Failed(_) | JobState::RolledBack(_) => {
                tally.failed.push(FailedObject::Service(name.into()).failure(format!("{name}: {note}")))
            }
            _ => tally.waiting.push(format!("{name}: {note}")),
        }
        tally.awaiting_approval += usize::from(*state == JobState::NeedsPromotion);
        table.row([name.to_owned(), word.to_string(), note]);
    }
    ProgressView { progress: tally.progress(0), table: table.render() }
}

/// Returns the latest deployment of a version of a job.
pub(crate) async fn deployment(nomad: &Nomad, job: &Value) -> Result<Option<Value>, CommandError> {
    let all = nomad.list(&job_path(text(&job["ID"]), "/deployments")).await?.into_iter();
    Ok(all.filter(|own| own["JobVersion"] == job["Version"]).max_by_key(|own| own["CreateIndex"].as_u64()))
}

/// Returns the state of a version of a job, which is never [`JobState::RolledBack`].
pub(crate) async fn state(nomad: &Nomad, job: &Value) -> Result<JobState, CommandError> {
    let group = &job["TaskGroups"][0];
    if job["Periodic"].is_object() || group["Count"] == 0 {
        return Ok(JobState::Done);
    }
    // Daemons and batch jobs have no deployment, and neither has a change that replaces nothing.
    let deployment = deployment(nomad, job).await?;
    if let Some(deployment) = deployment.as_ref().filter(|deployment| deployment["Status"] != "successful") {
        return Ok(unfinished(deployment, group));
    }
    let mut allocations = nomad.list(&job_path(text(&job["ID"]), "/allocations")).await?;
    let wanted = if job["Type"] == "system" {
        allocations.iter().filter(|own| own["DesiredStatus"] == "run" && own["ClientStatus"] != "lost").count().max(1)
    } else {
        group["Count"].as_u64().unwrap_or(1) as usize
    };
    allocations.retain(|own| own["JobVersion"] == job["Version"]);
    if job["Type"] == "batch" {
        return Ok(batch_state(&allocations));
    }
    let mut healthy = 0;
    let mut cause = String::new();
    for allocation in allocations.iter().filter(|own| own["DesiredStatus"] == "run") {
        match problem(nomad, allocation, group).await {
            None => healthy += 1,
            Some(problem) => cause = format!("; {} {problem}", text(&allocation["Name"])),
        }
    }
    let note = format!("{healthy}/{wanted} healthy{cause}");
    Ok(match deployment {
        _ if healthy >= wanted => JobState::Done,
        Some(_) => JobState::Unhealthy(note),
        None => JobState::Waiting(note),
    })
}

/// Returns the state of a deployment that has not succeeded.
fn unfinished(deployment: &Value, group: &Value) -> JobState {
    let counts = &deployment["TaskGroups"][text(&group["Name"])];
    let [healthy, canaries, desired] =
        ["HealthyAllocs", "DesiredCanaries", "DesiredTotal"].map(|field| counts[field].as_u64().unwrap_or(0));
    let needs_promotion =
        canaries > 0 && healthy >= canaries && counts["Promoted"] != true && group["Update"]["AutoPromote"] != true;
    match text(&deployment["Status"]) {
        "failed" | "cancelled" => JobState::Failed(text(&deployment["StatusDescription"]).into()),
        _ if needs_promotion => JobState::NeedsPromotion,
        _ => JobState::Waiting(format!("{healthy}/{desired} of version {} healthy", deployment["JobVersion"])),
    }
}

fn batch_state(allocations: &[Value]) -> JobState {
    let any = |status: &str| allocations.iter().any(|own| own["ClientStatus"] == status);
    if any("complete") {
        JobState::Done
    } else if any("failed") {
        JobState::Failed("the job has failed".into())
    } else {
        JobState::Waiting("running".into())
    }
}

/// Returns why an allocation is unhealthy now, as words that follow its name. Nomad itself judges it only once, during its deployment.
async fn problem(nomad: &Nomad, allocation: &Value, group: &Value) -> Option<String> {
    let task = &allocation["TaskStates"][text(&group["Name"])];
    let restarts = task["Restarts"].as_u64().unwrap_or(0);
    let started = text(&task["StartedAt"]).parse::<Timestamp>();
    let is_new = started.is_ok_and(|started| Timestamp::now().duration_since(started) < MIN_UPTIME);
    let status = text(&allocation["ClientStatus"]);
    if restarts > 0 && (status == "pending" || status == "running" && is_new) {
        return Some(format!("is restarting (restart count: {restarts})"));
    }
    if status != "running" {
        return Some(format!("is {status}"));
    }
    let mut services = group["Services"].as_array().into_iter().flatten();
    if !services.any(|service| service["Checks"][0].is_object()) {
        return None;
    }
    // Only the allocation's node has the results.
    let Ok(Value::Object(checks)) = nomad.get(&format!("client/allocation/{}/checks", text(&allocation["ID"]))).await
    else {
        return Some("is on a node that does not respond".into());
    };
    let failing = checks.values().find(|check| check["Status"] != "success")?;
    Some(format!("fails its {} check: {}", text(&failing["Check"]), text(&failing["Output"])))
}
