use std::time::Duration;

use clap::{Args, Subcommand};
use icefield_api::operations::CancelJob;
use icefield_api::{ErrorCode, RunOutcome};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_command::rollout::StatusFollower;
use icefield_spec::{Millis, ServiceName};

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::naming::full_name;
use crate::{connect, output, render};

/// Lists, runs and cancels jobs
///
/// `icefield describe JOB` shows its last runs, and `icefield logs JOB/ATTEMPT` the output of one attempt.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    #[command(subcommand)]
    command: JobCommand,
}

#[derive(Debug, Subcommand)]
enum JobCommand {
    /// Lists the jobs with their states and next runs
    List {
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
    },
    /// Runs a job now, and waits for it to finish
    ///
    /// Its schedule, if it has one, does not change. Exit code 1 if the run fails.
    Run {
        /// The job
        job: ServiceName,
        /// Return immediately, without waiting for completion
        #[arg(long)]
        no_wait: bool,
        /// The maximum time to wait
        #[arg(long, value_name = "TIME", default_value = "1h")]
        timeout: Millis,
    },
    /// Cancels a job's active or pending run
    ///
    /// Its schedule, if it has one, does not change.
    Cancel {
        /// The job
        job: ServiceName,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &JobArgs) -> Result<u8, CommandError> {
    let runtime = connect::runtime()?;
    match &arguments.command {
        JobCommand::List { json, stale } => {
            let jobs = runtime.block_on(connect::require_for_read(cluster, *stale)?.jobs())?;
            if json.json {
                output::json(&jobs)?;
            } else {
                output::print(&render::jobs(&jobs.jobs))?;
                connect::warn_if_stale(jobs.stale.as_ref());
            }
            Ok(0)
        }
        JobCommand::Cancel { job } => {
            let client = connect::require(cluster)?;
            runtime.block_on(async {
                let job = &full_name(&client, job).await?;
                let run = with_hint(&client, client.call(CancelJob, [job], &()).await, job).await?.run;
                output::line(&format!("run {run} of {job} is cancelled"))?;
                Ok(0)
            })
        }
        JobCommand::Run { job, no_wait, timeout } => {
            let client = connect::require(cluster)?;
            runtime.block_on(async {
                let job = &full_name(&client, job).await?;
                let run = with_hint(&client, client.run_job(job).await, job).await?.run;
                if *no_wait {
                    output::line(&format!("started run {run} of {job}; check it with `icefield describe {job}`"))?;
                    return Ok(0);
                }
                follow(&client, job, run, timeout.duration()).await
            })
        }
    }
}

/// Waits for a run to finish.
async fn follow(client: &Client, job: &ServiceName, run: u64, limit: Duration) -> Result<u8, CommandError> {
    const MAX_WAIT: Duration = Duration::from_secs(5);
    let start = std::time::Instant::now();
    let mut statuses = StatusFollower::new(client);
    let mut printed = None;
    loop {
        let left = limit.saturating_sub(start.elapsed());
        if left.is_zero() {
            let message = format!("run {run} of {job} is still in progress after {:.0} s", limit.as_secs_f64());
            return Err(CommandError::new(message).hint("the job continues; check it with `icefield job list`"));
        }
        let Some(status) = statuses.next(left.min(MAX_WAIT)).await? else { continue };
        let Some(known) = status.jobs.iter().find(|known| known.name == *job) else {
            return Err(CommandError::new(format!("job {job} was removed from the spec")));
        };
        let Some(current) = known.run.as_ref().filter(|current| current.number == run) else {
            return report_outcome(client, job, run).await;
        };
        let attempt = current.open().and_then(|attempt| Some((attempt.index, attempt.node.as_ref()?)));
        let line = match (&known.message, attempt) {
            (Some(message), _) => format!("run {run} {message}"),
            (None, Some((index, node))) => format!("{job}/{index} runs on {node}"),
            (None, None) => format!("run {run} is being scheduled"),
        };
        if printed.as_ref() != Some(&line) {
            output::line(&line)?;
            printed = Some(line);
        }
    }
}

async fn report_outcome(client: &Client, job: &ServiceName, run: u64) -> Result<u8, CommandError> {
    let runs = client.job(job).await?.runs;
    let Some(ended) = runs.iter().find(|ended| ended.number == run) else {
        return Err(CommandError::new(format!("run {run} of {job} is no longer in the job history")));
    };
    let because = if ended.message.is_empty() { String::new() } else { format!(": {}", ended.message) };
    let outcome = ended.outcome.map(|outcome| outcome.to_string()).unwrap_or_default();
    output::line(&format!("run {run} {outcome}{because}"))?;
    Ok(u8::from(ended.outcome != Some(RunOutcome::Succeeded)))
}

/// Adds a spelling suggestion to a job-not-found error.
async fn with_hint<T>(client: &Client, response: Result<T, ClientError>, job: &ServiceName) -> Result<T, CommandError> {
    match response {
        Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => {
            let jobs = client.jobs().await?.jobs;
            let error = CommandError::new(body.message);
            Err(match icefield_spec::nearest(job.as_str(), jobs.iter().map(|known| known.name.as_str())) {
                Some(near) => error.hint(format!("did you mean {near}?")),
                None => error.hint("`icefield job list` shows the jobs"),
            })
        }
        response => Ok(response?),
    }
}
