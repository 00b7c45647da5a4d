use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use icefield_api::{ReplicaState, ServiceStatus};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::exit_code::{FAILED, INTERRUPTED, UNFINISHED};
use icefield_command::paint::style;
use icefield_command::rollout::{StatusFollower, Unfinished, service_progress};
use icefield_spec::{Millis, ServiceName};

use crate::render::LiveText;
use crate::{connect, output};

/// The options that control waiting for a change to complete.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WaitArgs {
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
    /// The maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "10m")]
    timeout: Millis,
}

impl WaitArgs {
    /// Returns the timeout; `None` for `--no-wait`.
    pub(crate) fn limit(self) -> Option<std::time::Duration> {
        (!self.no_wait).then(|| self.timeout.duration())
    }
}

/// The progress of a service that a command is waiting for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WaitState {
    /// The change is in progress; holds what it waits for.
    Waiting(String),
    /// The rollout must be promoted or resumed manually; holds its message.
    NeedsApproval(String),
    /// The change is done; holds the sentence to show.
    Done(String),
    /// The change has failed; holds the reason.
    Failed(String),
}

impl WaitState {
    /// Returns `Waiting` with what the service waits for.
    pub(crate) fn in_progress(service: &ServiceStatus) -> Self {
        match service_progress(service, 0) {
            Some(Unfinished::Waiting(line)) => Self::Waiting(line),
            _ => Self::Waiting(service.name.to_string()),
        }
    }
}

/// Waits for a requested change to a service, with the exit codes of `apply`. `state_of` derives the progress from the service's status.
pub(crate) async fn follow(
    client: &Client,
    service: &ServiceName,
    arguments: WaitArgs,
    state_of: impl AsyncFn(&ServiceStatus) -> WaitState,
) -> Result<u8, CommandError> {
    if arguments.no_wait {
        output::line(&format!("requested; check progress with `icefield rollout status {service}`"))?;
        return Ok(0);
    }
    tokio::select! {
        followed = poll(client, service, arguments.timeout.duration(), state_of) => followed,
        _ = tokio::signal::ctrl_c() => {
            output::line(&format!("the rollout continues; check progress with `icefield rollout status {service}`"))?;
            Ok(INTERRUPTED)
        }
    }
}

async fn poll(
    client: &Client,
    service: &ServiceName,
    limit: Duration,
    state_of: impl AsyncFn(&ServiceStatus) -> WaitState,
) -> Result<u8, CommandError> {
    let start = Instant::now();
    let mut live = LiveText::new(Term::stdout());
    let mut statuses = StatusFollower::new(client);
    let mut last = String::new();
    loop {
        let left = limit.saturating_sub(start.elapsed());
        if left.is_zero() {
            let message =
                format!("timed out waiting for {service} after {:.1} s; the rollout continues", limit.as_secs_f64());
            let hint = format!("check progress with `icefield rollout status {service}`");
            return Err(CommandError::new(message).code(UNFINISHED).cause(last).hint(hint));
        }
        let Some(status) = statuses.next(left.min(Duration::from_secs(1))).await? else { continue };
        let Some(found) = status.services.iter().find(|known| known.name == *service) else {
            return Err(CommandError::new(format!("{service} was removed from the spec in the meantime")));
        };
        let error = |message: &str, cause, code| CommandError::new(message).cause(cause).code(code);
        match state_of(found).await {
            WaitState::Done(what) => {
                live.show("")?;
                live.note(&format!("{} {what}, after {:.1} s", style("✓").green(), start.elapsed().as_secs_f64()))?;
                return Ok(0);
            }
            WaitState::Failed(why) => {
                let unhealthy = found.replicas.iter().find(|replica| replica.state != ReplicaState::Healthy);
                let which = unhealthy.map_or_else(|| "N".to_owned(), |replica| replica.index.to_string());
                let hint = format!("see `icefield logs {service}/{which}` for its output");
                return Err(error("the rollout failed", why, FAILED).hint(hint));
            }
            WaitState::NeedsApproval(how) => {
                return Err(error("the rollout is waiting for manual approval", how, UNFINISHED));
            }
            WaitState::Waiting(line) => {
                live.show(&format!("{} {line}\n", style("…").yellow()))?;
                last = line;
            }
        }
    }
}

/// Returns true if `name` is a job, which users may mistake for a service.
pub(crate) async fn is_job(client: &Client, name: &ServiceName) -> bool {
    let status = client.status(None, connect::NO_WAIT).await;
    status.is_ok_and(|status| status.jobs.iter().any(|job| job.name == *name))
}
