use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{ErrorCode, JobHistory, JobRunRequest, JobRunResponse, Jobs, RunCause, SCHEMA};
use icefield_cluster::state::JobStep;
use icefield_cluster::{Command, view};

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::{named, readable};
use crate::http::reading::{Read, ReadResponse};
use crate::http::write::{JsonWrite, Write};

/// Returns the jobs, with the outcomes of their last runs.
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<Jobs>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let jobs = app.leader_state.inspect(|seen| view::job_statuses(&read.state, Some(seen))).await;
    let mut jobs = jobs.unwrap_or_else(|_| view::job_statuses(&read.state, None));
    jobs.retain(|job| sender.scope(&read.state).has(&job.name));
    Ok(read.respond(Jobs { schema: SCHEMA, jobs, stale: read.stale }))
}

/// Returns a job with its history.
pub(crate) async fn one(
    State(app): State<Arc<App>>,
    Path(job): Path<String>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<JobHistory>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let job = readable(&read.state, &job, &sender)?;
    let history = view::job_history(&read.state, &job);
    let history = history.ok_or_else(|| ApiError::not_found(format!("job {job} not found")))?;
    Ok(read.respond(JobHistory { stale: read.stale, ..history }))
}

/// Runs a job now.
pub(crate) async fn run(
    State(app): State<Arc<App>>,
    Path(job): Path<String>,
    JsonWrite(write, body): JsonWrite<JobRunRequest>,
) -> Result<Json<JobRunResponse>, ApiError> {
    let JobRunRequest {} = body.parse().await?;
    let namespaces = write.author().map(|author| author.namespaces).unwrap_or_default();
    let job = named(&*app.state().await?, &job, &namespaces)?;
    let absent = || ApiError::not_found(format!("job {job} not found"));
    let prepare = async |state: Arc<icefield_cluster::State>| {
        let revision = state.jobs.get(&job).ok_or_else(absent)?.revision;
        let step = JobStep::Start { cause: RunCause::Manual, revision, next: None };
        Ok(Command::Job { at: app.clock.now(), job: job.clone(), step })
    };
    app.prepare_change(&write, prepare).await?;
    let run = app.group.state().await.jobs.get(&job).map(|record| record.runs).ok_or_else(absent)?;
    Ok(Json(JobRunResponse { schema: SCHEMA, run }))
}

/// Stops the run of a job in progress.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    Path(job): Path<String>,
    write: Write,
) -> Result<Json<JobRunResponse>, ApiError> {
    let namespaces = write.author().map(|author| author.namespaces).unwrap_or_default();
    let state = app.state().await?;
    let job = named(&state, &job, &namespaces)?;
    let record = state.jobs.get(&job).ok_or_else(|| ApiError::not_found(format!("job {job} not found")))?;
    let prepare = async |_| {
        let idle = || ApiError::new(ErrorCode::Conflict, format!("job {job} has no run in progress"));
        let run = record.run.as_ref().ok_or_else(idle)?.number;
        Ok(Command::Job { at: app.clock.now(), job: job.clone(), step: JobStep::Cancel { run } })
    };
    app.prepare_change(&write, prepare).await?;
    Ok(Json(JobRunResponse { schema: SCHEMA, run: record.runs }))
}
