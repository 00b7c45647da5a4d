mod target;

use clap::{Args, Subcommand};
use icefield_api::{ErrorCode, RolloutAction, RolloutState, RolloutStatus, ServiceStatus};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::{Name, Revision, ServiceName};
use serde_json::json;

use self::target::RolloutTarget;
use super::wait::{WaitArgs, WaitState, follow};
use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::naming::{full_name, service_or_replica};
use crate::commands::status::{on_platform, unknown_service};
use crate::platform::{Delegation, OnArgs, RolloutRequest, Task, unsupported};
use crate::{connect, output, render};

/// Shows, pauses, promotes, rolls back or retries rollouts
///
/// A rollout updates the replicas of a service to a new revision, or the nodes of a base to a new NixOS system.
#[derive(Debug, Args)]
pub(crate) struct RolloutArgs {
    #[command(subcommand)]
    command: RolloutCommand,
}

#[derive(Debug, Subcommand)]
enum RolloutCommand {
    /// Shows the progress of rollouts, and what they wait for
    ///
    /// Exits with 3 if one of them has failed or was rolled back.
    Status {
        /// Show only this service, with its replicas, or this base: `base/NAME`
        #[arg(value_name = "SERVICE")]
        of: Option<String>,
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
        #[command(flatten)]
        on: OnArgs,
    },
    /// Shows the last rollouts of a service or base, newest first
    History {
        /// The service, or `base/NAME`
        #[arg(value_name = "SERVICE")]
        of: RolloutTarget,
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        stale: StaleArgs,
    },
    /// Rolls back to the last good revision
    ///
    /// This is the revision before the latest rollout, whether that is in progress, failed or complete. --to selects one of the last five
    /// good revisions. The service then differs from the applied file; `icefield rollout retry` rolls that out again. Waits for a service's
    /// rollback, with the exit codes of `icefield apply`; with --json, it returns immediately.
    Undo {
        #[command(flatten)]
        of: RolloutTargetArgs,
        #[command(flatten)]
        follow: WaitArgs,
        /// The revision to roll back to, or a prefix of it; see `icefield rollout history`
        #[arg(long, value_name = "REVISION")]
        to: Option<String>,
    },
    /// Retries a rollout that failed or was rolled back
    ///
    /// Waits until the service is up to date, with the exit codes of `icefield apply`; with --json, it returns immediately.
    Retry {
        #[command(flatten)]
        of: RolloutTargetArgs,
        #[command(flatten)]
        follow: WaitArgs,
    },
    /// Pauses a rollout or rollback
    Pause(RolloutTargetArgs),
    /// Resumes a paused rollout
    Resume(RolloutTargetArgs),
    /// Promotes a canary to all replicas, or switches blue/green traffic to the new ones
    Promote(RolloutTargetArgs),
}

#[derive(Debug, Args)]
struct RolloutTargetArgs {
    /// The service, or `base/NAME`
    #[arg(value_name = "SERVICE")]
    of: RolloutTarget,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    on: OnArgs,
}

impl RolloutArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        // On other platforms, this command may be all that drives the rollout, so it also waits after a promotion.
        const PROMOTE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);
        let (of, rollout_request, timeout) = match &self.command {
            RolloutCommand::Status { of, json, on, .. } => return on_platform(on, of.as_deref(), *json),
            RolloutCommand::History { .. } => return Ok(None),
            RolloutCommand::Undo { of, to: None, follow } => (of, Some(RolloutRequest::Undo), follow.limit()),
            RolloutCommand::Retry { of, follow } => (of, Some(RolloutRequest::Retry), follow.limit()),
            RolloutCommand::Promote(of) => (of, Some(RolloutRequest::Promote), Some(PROMOTE_TIMEOUT)),
            RolloutCommand::Undo { of, .. } | RolloutCommand::Pause(of) | RolloutCommand::Resume(of) => {
                (of, None, None)
            }
        };
        let Some(platform) = of.on.on else { return Ok(None) };
        if of.json.json {
            return Err(unsupported("--json", platform));
        }
        let (RolloutTarget::Service(service), Some(rollout_request)) = (&of.of, rollout_request) else {
            return Err(unsupported("a base, a pause or --to", platform));
        };
        Ok(Some((platform, Task::ControlRollout { on: &of.on, service, rollout_request, timeout })))
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RolloutArgs) -> Result<u8, CommandError> {
    let (of, action, to, followed) = match &arguments.command {
        RolloutCommand::Status { of, json, stale, .. } => return status(cluster, of.as_deref(), *json, *stale),
        RolloutCommand::History { of: RolloutTarget::Service(service), json, stale } => {
            return history(cluster, service, *json, *stale);
        }
        RolloutCommand::History { of: RolloutTarget::Base(base), json, stale } => {
            return base_history(cluster, base, *json, *stale);
        }
        RolloutCommand::Undo { of, to, follow } => (of, RolloutAction::Undo, to.as_deref(), Some(*follow)),
        RolloutCommand::Retry { of, follow } => (of, RolloutAction::Retry, None, Some(*follow)),
        RolloutCommand::Pause(of) => (of, RolloutAction::Pause, None, None),
        RolloutCommand::Resume(of) => (of, RolloutAction::Resume, None, None),
        RolloutCommand::Promote(of) => (of, RolloutAction::Promote, None, None),
    };
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let rollout = match (&of.of, to) {
            (RolloutTarget::Service(service), to) => {
                let service = &full_name(&client, service).await?;
                let action = match to {
                    Some(to) => RolloutAction::UndoTo(find_kept_revision(&client, service, to).await?),
                    None => action,
                };
                match client.rollout(service, action).await {
                    Err(error) => return Err(with_hint(&client, service, error).await),
                    Ok(response) if of.json.json => return output::json(&response).map(|()| 0),
                    Ok(response) => match followed {
                        Some(arguments) => {
                            let state_of = if action == RolloutAction::Retry { retry_state } else { undo_state };
                            return follow(&client, service, arguments, async |status| state_of(status)).await;
                        }
                        None => response.rollout,
                    },
                }
            }
            (RolloutTarget::Base(_), Some(_)) => {
                let hint = "omit --to, or apply a file in which the base has that system";
                return Err(CommandError::new("a base can only roll back to its last good system").hint(hint));
            }
            (RolloutTarget::Base(base), None) => match client.base_rollout(base, action).await? {
                response if of.json.json => return output::json(&response).map(|()| 0),
                response => response.rollout,
            },
        };
        output::line(&outcome_message(action, &of.of, &rollout))?;
        Ok(0)
    })
}

/// Returns the progress of a service after `undo`.
fn undo_state(service: &ServiceStatus) -> WaitState {
    let name = &service.name;
    let Some(rollout) = &service.rollout else { return WaitState::Failed(format!("{name} was removed")) };
    match rollout.state {
        RolloutState::RollingBack if rollout.paused => WaitState::NeedsApproval(format!("{name}: {}", rollout.message)),
        RolloutState::RollingBack => WaitState::in_progress(service),
        RolloutState::Failed => WaitState::Failed(format!("{name}: {}", rollout.message)),
        RolloutState::RolledBack => WaitState::Done(format!("{name} is rolled back")),
        RolloutState::Progressing | RolloutState::Done | RolloutState::Superseded => {
            WaitState::Done(format!("{name} is rolling out another revision, which was requested in the meantime"))
        }
    }
}

/// Returns the progress of a service after `retry`.
fn retry_state(service: &ServiceStatus) -> WaitState {
    let name = &service.name;
    let Some(rollout) = &service.rollout else { return WaitState::Failed(format!("{name} was removed")) };
    match rollout.state {
        RolloutState::Progressing if rollout.paused => WaitState::NeedsApproval(format!("{name}: {}", rollout.message)),
        RolloutState::Progressing | RolloutState::RollingBack | RolloutState::Superseded => {
            WaitState::in_progress(service)
        }
        RolloutState::Failed => WaitState::Failed(format!("{name}: {}", rollout.message)),
        RolloutState::RolledBack => WaitState::Failed(format!("{name}: rolled back, because {}", rollout.message)),
        RolloutState::Done => WaitState::Done(format!("{name} is up to date")),
    }
}

/// Returns the unique retained revision with the prefix `text`.
async fn find_kept_revision(client: &Client, service: &ServiceName, text: &str) -> Result<Revision, CommandError> {
    let history = match client.rollouts(service).await {
        Err(error) => return Err(with_hint(client, service, error).await),
        history => history?,
    };
    let mut found = history.kept.iter().filter(|revision| revision.to_string().starts_with(text));
    if let (Some(revision), None) = (found.next(), found.next()) {
        return Ok(*revision);
    }
    let kept: Vec<String> = history.kept.iter().map(Revision::short).collect();
    let hint = match kept.as_slice() {
        [] => format!("{service} has no earlier revision to roll back to"),
        kept => format!("available revisions, newest first: {}", kept.join(", ")),
    };
    Err(CommandError::new(format!("{text:?} does not match exactly one retained revision of {service}")).hint(hint))
}

fn status(cluster: &ClusterArgs, of: Option<&str>, json: JsonArgs, stale: StaleArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, stale)?;
    let mut status = connect::runtime()?.block_on(client.status(None, connect::NO_WAIT))?;
    if let Some(base) = of.and_then(|of| of.strip_prefix("base/")) {
        status.bases.retain(|known| known.name.as_str() == base);
        status.services.clear();
        if status.bases.is_empty() {
            return Err(CommandError::new(format!("base {base} not found, or it has no managed NixOS system")));
        }
    } else if let Some(written) = of {
        status.bases.clear();
        let service = connect::runtime()?.block_on(full_name(&client, &service_or_replica(written)?.0))?;
        if !status.services.iter().any(|known| known.name == service) {
            return Err(unknown_service(written, status.services.iter().map(|known| known.name.as_str())));
        }
        status.services.retain(|known| known.name == service);
    }
    let of_services = status.services.iter().filter_map(|service| Some(service.rollout.as_ref()?.state));
    let mut states = of_services.chain(status.bases.iter().map(icefield_api::BaseStatus::outcome));
    let has_failed = states
        .any(|state| matches!(state, RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack));
    let code = if has_failed { icefield_command::exit_code::FAILED } else { 0 };
    if json.json {
        let mut response = json!({ "schema": status.schema, "services": status.services, "bases": status.bases });
        if let Some(stale) = &status.stale {
            response["stale"] = json!(stale);
        }
        output::json(&response)?;
        return Ok(code);
    }
    let mut parts = Vec::new();
    if status.bases.is_empty() || !status.services.is_empty() {
        parts.push(render::rollouts(&status.services));
    }
    if !status.bases.is_empty() {
        parts.push(render::bases(&status.bases));
    }
    output::print(&parts.join("\n"))?;
    if !status.services.is_empty() && of.is_some() {
        output::print(&format!("\n{}", render::replicas(&status.services)))?;
    }
    connect::warn_if_stale(status.stale.as_ref());
    Ok(code)
}

fn history(cluster: &ClusterArgs, service: &ServiceName, json: JsonArgs, stale: StaleArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, stale)?;
    let history = connect::runtime()?.block_on(async {
        match client.rollouts(service).await {
            Err(error) => Err(with_hint(&client, service, error).await),
            history => Ok(history?),
        }
    })?;
    if json.json {
        output::json(&history)?;
    } else {
        output::print(&render::rollout_history(&history))?;
        connect::warn_if_stale(history.stale.as_ref());
    }
    Ok(0)
}

fn base_history(cluster: &ClusterArgs, base: &Name, json: JsonArgs, stale: StaleArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, stale)?;
    let history = connect::runtime()?.block_on(client.base_rollouts(base))?;
    if json.json {
        output::json(&history)?;
    } else {
        output::print(&render::base_history(&history))?;
        connect::warn_if_stale(history.stale.as_ref());
    }
    Ok(0)
}

/// Converts an error, adding a spelling suggestion if the service was not found.
pub(crate) async fn with_hint(client: &Client, service: &ServiceName, error: ClientError) -> CommandError {
    if let ClientError::Rejected(body) = &error
        && body.code == ErrorCode::NotFound
        && let Ok(status) = client.status(None, connect::NO_WAIT).await
    {
        return unknown_service(service.as_str(), status.services.iter().map(|known| known.name.as_str()));
    }
    error.into()
}

fn outcome_message(action: RolloutAction, service: &RolloutTarget, rollout: &RolloutStatus) -> String {
    match action {
        RolloutAction::Pause => {
            format!("the rollout of {service} is paused; continue it with `icefield rollout resume {service}`")
        }
        RolloutAction::Resume => format!("resumed the rollout of {service}"),
        RolloutAction::Promote => format!("promoted the rollout of {service}"),
        RolloutAction::Retry => {
            format!("retrying {service}; check progress with `icefield rollout status {service}`")
        }
        RolloutAction::Restart | RolloutAction::RestartReplica(_) | RolloutAction::ForceRestartReplica(_) => {
            format!("{service} is restarted")
        }
        RolloutAction::Hold(_) => format!("{service} is held"),
        RolloutAction::Release => format!("{service} is released"),
        RolloutAction::Undo | RolloutAction::UndoTo(_) if rollout.state == RolloutState::RolledBack => {
            format!("{service} is rolled back")
        }
        RolloutAction::Undo | RolloutAction::UndoTo(_) => {
            format!("rolling back {service}; check progress with `icefield rollout status {service}`")
        }
    }
}
