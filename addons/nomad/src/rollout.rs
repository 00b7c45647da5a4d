//! `status` and `rollout` on Nomad.
//!
//! A rollback or a retry is a new version of the job. Nomad's own `revert` would also bring back the replica count of that time.

use std::time::Duration;

use icefield::platform::{OnArgs, Platform, RolloutRequest, Tally, follow, unknown_service};
use icefield::{CommandError, output};
use icefield_spec::ServiceName;
use serde_json::{Value, json};

use crate::client::{Nomad, job_path, text};
use crate::history::{Tag, revision, roll_out};
use crate::jobs::SERVICE;
use crate::state::{JobState, deployment, state, view};

/// The key of a job's `Meta` that counts its retries. Nomad does not run an unchanged job again.
pub(crate) const ATTEMPT: &str = "icefield_attempt";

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

/// Returns why the present version of a job is not the applied one; `None` if it is no rollback.
async fn rollback_reason(nomad: &Nomad, job: &Value) -> Result<Option<String>, CommandError> {
    let applied = Tag::Applied.find(nomad, job).await?;
    let Some(applied) = applied.filter(|applied| applied["Version"] != job["Version"]) else { return Ok(None) };
    Ok(match deployment(nomad, &applied).await? {
        Some(failed) if failed["Status"] == "failed" => Some(text(&failed["StatusDescription"]).to_owned()),
        _ => (revision(&applied) != revision(job)).then(|| "it differs from the applied file".to_owned()),
    })
}

/// Returns a stored version as one that can be registered again.
fn renewed(mut version: Value) -> Value {
    version["Stable"] = false.into();
    version["Stop"] = false.into();
    version["VersionTag"] = Value::Null;
    version
}

async fn undo(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    if rollback_reason(nomad, job).await?.is_some() {
        return Err(CommandError::new(format!("{service} is already at its last good revision; apply another one")));
    }
    let good = Tag::LastGood.find(nomad, job).await?.filter(|good| revision(good) != revision(job));
    let mut good =
        good.ok_or_else(|| CommandError::new(format!("{service} has no earlier revision to roll back to")))?;
    if let Some(count) = good.pointer_mut("/TaskGroups/0/Count") {
        *count = job["TaskGroups"][0]["Count"].clone();
    }
    nomad.register(&renewed(good), job).await.map(drop)
}

async fn retry(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    let next = if rollback_reason(nomad, job).await?.is_some()
        && let Some(applied) = Tag::Applied.find(nomad, job).await?
    {
        applied
    } else if matches!(state(nomad, job).await?, JobState::Failed(_)) {
        let attempt = text(&job["Meta"][ATTEMPT]).parse::<u32>().unwrap_or(1).saturating_add(1);
        let mut next = job.clone();
        next["Meta"][ATTEMPT] = attempt.to_string().into();
        next
    } else {
        return Err(CommandError::new(format!("{service} has neither failed nor been rolled back")));
    };
    roll_out(nomad, &renewed(next), job).await.map(drop)
}

async fn promote(nomad: &Nomad, job: &Value, service: &ServiceName) -> Result<(), CommandError> {
    let found = deployment(nomad, job).await?.filter(|own| own["Status"] == "running");
    let found = found.ok_or_else(|| CommandError::new(format!("{service} is not waiting for promotion")))?;
    let id: String = text(&found["ID"]).chars().filter(|own| own.is_ascii_alphanumeric() || *own == '-').collect();
    nomad.post(&format!("deployment/promote/{id}"), &json!({ "DeploymentID": id, "All": true })).await.map(drop)
}
