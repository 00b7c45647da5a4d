//! `status` and `rollout` on Nomad.
//!
//! A rollback or a retry is a new version of the job. Nomad's own `revert` would also bring back the replica count of that time.

use std::time::Duration;

use icefield::platform::{OnArgs, Platform, RolloutRequest, Tally, follow, unknown_service};
use icefield::{CommandError, output};
use icefield_spec::ServiceName;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Nomad, job_path, text};
use crate::jobs::SERVICE;
use crate::state::{JobState, deployment, state, view};

/// The key of a job's `Meta` that counts its retries. Nomad does not run an unchanged job again.
pub(crate) const ATTEMPT: &str = "icefield_attempt";
/// The tag of the version that the last `rollout undo` has registered. Unlike `Meta`, a tag restarts no task.
const ROLLBACK_TAG: &str = "icefield-rollback";

/// Looks up a job by service name or job ID.
async fn named(nomad: &Nomad, service: &ServiceName) -> Result<Value, CommandError> {
    let all = nomad.managed_jobs().await?;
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

/// Prints the state of all services, or of one.
pub(crate) async fn status(on: &OnArgs, service: Option<&ServiceName>) -> Result<u8, CommandError> {
    let nomad = Nomad::connect(on)?;
    let jobs = match service {
        Some(service) => vec![named(&nomad, service).await?],
        None => nomad.managed_jobs().await?,
    };
    if jobs.is_empty() {
        let Nomad { namespace, url, .. } = &nomad;
        return output::line(&format!("No jobs managed by Icefield found in the namespace {namespace} at {url}."))
            .map(|()| 0);
    }
    let mut states = Vec::new();
    for listed in &jobs {
        let job = nomad.get(&job_path(text(&listed["ID"]), "")).await?;
        let state = match state(&nomad, &job).await? {
            JobState::Done => rollback_reason(&nomad, &job).await?.map_or(JobState::Done, JobState::RolledBack),
            state => state,
        };
        states.push((text(&listed["Meta"][SERVICE]), state));
    }
    output::print(&view(states.iter().map(|(name, state)| (*name, state)), Tally::default()).table).map(|()| 0)
}

/// Undoes, retries or promotes a rollout, and follows it for at most `limit`.
pub(crate) async fn control(
    on: &OnArgs,
    service: &ServiceName,
    request: RolloutRequest,
    limit: Option<Duration>,
) -> Result<u8, CommandError> {
    let nomad = Nomad::connect(on)?;
    let job = named(&nomad, service).await?;
    match request {
        RolloutRequest::Retry => retry(&nomad, &job, service).await?,
        RolloutRequest::Undo => undo(&nomad, &job, service).await?,
        RolloutRequest::Promote => promote(&nomad, &job, service).await?,
    }
    let Some(limit) = limit else { return output::line("applied").map(|()| 0) };
    let job = nomad.get(&job_path(text(&job["ID"]), "")).await?;
    let is_undo = request == RolloutRequest::Undo;
    follow(Platform::Nomad, is_undo, limit, async || {
        let mut state = state(&nomad, &job).await?;
        // A rollback is an ordinary deployment, with canaries. It needs no approval.
        if is_undo && state == JobState::NeedsPromotion {
            promote(&nomad, &job, service).await?;
            state = JobState::Waiting("rolling back".into());
        }
        Ok(view([(service.as_str(), &state)].into_iter(), Tally::default()))
    })
    .await
}

/// Returns why a job was rolled back to its present version; `None` if that version is no rollback.
async fn rollback_reason(nomad: &Nomad, job: &Value) -> Result<Option<String>, CommandError> {
    if job["VersionTag"]["Name"] == ROLLBACK_TAG {
        return Ok(Some("a user ran `rollout undo`".into()));
    }
    let Some(previous) = earlier_versions(nomad, job).await?.into_iter().next() else { return Ok(None) };
    // Only the description tells an automatic revert from other failures.
    let description = deployment(nomad, &previous).await?.map(|failed| text(&failed["StatusDescription"]).to_owned());
    Ok(description.filter(|description| description.contains(" - rolling back to job version")))
}

/// Returns the retained versions before that of `job`, newest first.
async fn earlier_versions(nomad: &Nomad, job: &Value) -> Result<Vec<Value>, CommandError> {
    let mut response = nomad.get(&job_path(text(&job["ID"]), "/versions")).await?;
    let Some(Value::Array(mut versions)) = response.get_mut("Versions").map(Value::take) else { return Ok(Vec::new()) };
    versions.retain(|earlier| earlier["Version"].as_u64() < job["Version"].as_u64());
    Ok(versions)
}

fn revision(job: &Value) -> Option<&Value> {
    job["TaskGroups"][0]["Tasks"].as_array()?.iter().find_map(|task| task["Env"].get("ICEFIELD_REVISION"))
}

/// Registers `version` as the successor of `job`, with the replica count of `job`.
async fn replace(nomad: &Nomad, job: &Value, mut version: Value) -> Result<(), CommandError> {
    if let Some(count) = version.pointer_mut("/TaskGroups/0/Count") {
        *count = job["TaskGroups"][0]["Count"].clone();
    }
    version["Stable"] = false.into();
    version["VersionTag"] = Value::Null;
    nomad.register(&version, job["JobModifyIndex"].as_u64().unwrap_or(0)).await
}

async fn undo(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    if rollback_reason(nomad, job).await?.is_some() {
        return Err(CommandError::new(format!("{service} is already at its last good revision; apply another one")));
    }
    let versions = earlier_versions(nomad, job).await?;
    let was_tagged = versions.iter().any(|version| version["VersionTag"]["Name"] == ROLLBACK_TAG);
    let good = versions.into_iter().find(|version| version["Stable"] == true && revision(version) != revision(job));
    let good = good.ok_or_else(|| CommandError::new(format!("{service} has no earlier revision to roll back to")))?;
    replace(nomad, job, good).await?;
    let tag = job_path(text(&job["ID"]), &format!("/versions/{ROLLBACK_TAG}/tag"));
    if was_tagged {
        nomad.send(Method::DELETE, &tag, None).await?;
    }
    nomad.post(&tag, &json!({ "Version": job["Version"].as_u64().unwrap_or(0) + 1 })).await.map(drop)
}

async fn retry(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    if rollback_reason(nomad, job).await?.is_some()
        && let Some(undone) = earlier_versions(nomad, job).await?.into_iter().next()
    {
        return replace(nomad, job, undone).await;
    }
    if !matches!(state(nomad, job).await?, JobState::Failed(_)) {
        return Err(CommandError::new(format!("{service} has neither failed nor been rolled back")));
    }
    let attempt = text(&job["Meta"][ATTEMPT]).parse::<u32>().unwrap_or(1).saturating_add(1);
    let mut next = job.clone();
    next["Meta"][ATTEMPT] = attempt.to_string().into();
    replace(nomad, job, next).await
}

async fn promote(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    let found = deployment(nomad, job).await?.filter(|own| own["Status"] == "running");
    let found = found.ok_or_else(|| CommandError::new(format!("{service} is not waiting for promotion")))?;
    let id: String = text(&found["ID"]).chars().filter(|own| own.is_ascii_alphanumeric() || *own == '-').collect();
    nomad.post(&format!("deployment/promote/{id}"), &json!({ "DeploymentID": id, "All": true })).await.map(drop)
}
