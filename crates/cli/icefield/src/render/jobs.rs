use icefield_api::{JobAttempt, JobRun, JobStatus, RunOutcome};
use icefield_command::paint::style;
use icefield_spec::Timestamp;

use crate::render::namespace::own_namespace;
use crate::render::{Table, time};

/// Renders the job table.
pub(crate) fn jobs(jobs: &[JobStatus]) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["JOB", "STATE", "RUN", "NAMESPACE", "REVISION", "FINISHED", "NEXT", "NOTE"]);
    for job in jobs {
        let last = job.run.as_ref().or(job.last.as_ref());
        let note = job.message.clone().or_else(|| last.map(|run| run.message.clone()));
        table.row([
            job.name.to_string(),
            state(job),
            last.map(|run| run.number.to_string()).unwrap_or_default(),
            own_namespace(&job.name, job.namespace.as_ref()),
            job.revision.short(),
            last.and_then(|run| run.ended).map(format_timestamp).unwrap_or_default(),
            job.next.map(format_timestamp).unwrap_or_default(),
            note.unwrap_or_default(),
        ]);
    }
    table.render()
}

/// Returns a line for each attempt of each run, newest first.
pub(crate) fn job_runs<'a>(runs: impl Iterator<Item = &'a JobRun>) -> String {
    let mut table = Table::new(["RUN", "CAUSE", "REVISION", "STATE", "ATTEMPT", "NODE", "STARTED", "DURATION", "NOTE"]);
    for run in runs {
        let cells = |attempt: Option<&JobAttempt>, first: bool| {
            let of_run = |text: String| if first { text } else { String::new() };
            let note = attempt.and_then(|attempt| attempt.message.clone());
            [
                of_run(run.number.to_string()),
                of_run(run.cause.to_string()),
                of_run(run.revision.short()),
                of_run(run.outcome.map_or_else(|| style("in progress").yellow().to_string(), outcome)),
                attempt.map(attempt_state).unwrap_or_default(),
                attempt.and_then(|attempt| attempt.node.as_ref()).map(ToString::to_string).unwrap_or_default(),
                attempt.map(|attempt| format_timestamp(attempt.began)).unwrap_or_default(),
                attempt.and_then(|attempt| attempt.took).map(|took| took.to_string()).unwrap_or_default(),
                note.unwrap_or_else(|| if attempt.is_none() { run.message.clone() } else { String::new() }),
            ]
        };
        if run.attempts.is_empty() {
            table.row(cells(None, true));
        }
        for (at, attempt) in run.attempts.iter().rev().enumerate() {
            table.row(cells(Some(attempt), at == 0));
        }
    }
    table.render()
}

fn state(job: &JobStatus) -> String {
    match (&job.run, &job.last) {
        (Some(run), _) => style(run.open().map_or("waiting", open_state)).yellow().to_string(),
        (None, Some(last)) => last.outcome.map(outcome).unwrap_or_default(),
        (None, None) => String::new(),
    }
}

fn outcome(outcome: RunOutcome) -> String {
    match outcome {
        RunOutcome::Succeeded => style(outcome).green(),
        RunOutcome::Failed => style(outcome).red(),
        RunOutcome::Stopped => style(outcome).yellow(),
    }
    .to_string()
}

const fn open_state(attempt: &JobAttempt) -> &'static str {
    if attempt.node.is_some() { "running" } else { "pending" }
}

fn attempt_state(attempt: &JobAttempt) -> String {
    let state = attempt.outcome.map_or_else(|| open_state(attempt).to_owned(), |outcome| outcome.to_string());
    format!("{} {state}", attempt.index)
}

fn format_timestamp(at: Timestamp) -> String {
    time(at, "%Y-%m-%d %H:%M:%S")
}
