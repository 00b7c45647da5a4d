use std::str::FromStr;

use clap::Args;
use icefield_api::{EventKind, ReplicaState, RolloutAction, RolloutState, ServiceStatus};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_placement::ReplicaId;
use icefield_spec::{ServiceName, Timestamp};

use crate::args::ClusterArgs;
use crate::commands::naming::{full_name, split};
use crate::commands::rollout::with_hint;
use crate::commands::wait::{WaitArgs, WaitState, follow, is_job};
use crate::connect;

/// Performs a rolling restart of a service
///
/// Replicas keep their revision, nodes and volumes. The service's `update` policy limits how many restart at once, and each must become
/// healthy before the next. SERVICE/N waits until the service can spare that replica. Waits for completion, with the exit codes of `icefield
/// apply`.
#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// The service, or one of its replicas: `web`, `web/3`
    #[arg(value_name = "SERVICE[/N]")]
    of: RestartTarget,
    /// Restart SERVICE/N at once, even if more than `max_unavailable` replicas are then down
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    follow: WaitArgs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RestartTarget {
    Service(ServiceName),
    Replica(ReplicaId),
}

impl FromStr for RestartTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match split(text)? {
            (service, Some(index)) => Self::Replica(ReplicaId::new(service, index)),
            (service, None) => Self::Service(service),
        })
    }
}

/// A replica's restart fails once its new process has exited this many times.
const MAX_EXITS: u32 = 3;

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RestartArgs) -> Result<u8, CommandError> {
    let (service, action) = match &arguments.of {
        RestartTarget::Service(service) if arguments.force => {
            return Err(CommandError::new("--force restarts one replica").hint(format!("name it, like {service}/0")));
        }
        RestartTarget::Service(service) => (service, RolloutAction::Restart),
        RestartTarget::Replica(replica) if arguments.force => {
            (&replica.service, RolloutAction::ForceRestartReplica(replica.index))
        }
        RestartTarget::Replica(replica) => (&replica.service, RolloutAction::RestartReplica(replica.index)),
    };
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let service = &full_name(&client, service).await?;
        let since = match client.rollout(service, action).await {
            Ok(started) => started.rollout.since,
            Err(_) if is_job(&client, service).await => {
                return Err(CommandError::new(format!("{service} is a job and cannot be restarted"))
                    .hint(format!("`icefield job run {service}` runs it again")));
            }
            Err(error) => return Err(with_hint(&client, service, error).await),
        };
        match &arguments.of {
            RestartTarget::Service(_) => {
                let state_of = async |status: &ServiceStatus| match service_state(status) {
                    WaitState::Done(done) => match restart_failure(&client, service, since).await {
                        Ok(None) => WaitState::Done(done),
                        Ok(Some(reason)) => WaitState::Failed(format!("{service}: {reason}")),
                        Err(error) => WaitState::Waiting(format!("{service}: cannot read the events: {error}")),
                    },
                    other => other,
                };
                follow(&client, service, arguments.follow, state_of).await
            }
            RestartTarget::Replica(replica) => {
                let replica = ReplicaId::new(service.clone(), replica.index);
                follow(&client, service, arguments.follow, async |service| replica_state(service, &replica)).await
            }
        }
    })
}

/// Returns the reason if a rollout or restart of `service` has failed since that time. The status may not show it: when only a surge
/// replica has failed, the service is healthy and its rollout is done again at once.
pub(crate) async fn restart_failure(
    client: &Client,
    service: &ServiceName,
    since: Timestamp,
) -> Result<Option<String>, ClientError> {
    let subject = format!("service {service}");
    let mut events = client.events(None, connect::NO_WAIT).await?.events.into_iter();
    let failed = events.rfind(|event| {
        event.failed && event.kind == EventKind::Rollout && event.subject == subject && event.at >= since
    });
    Ok(failed.map(|event| event.message))
}

/// Returns the progress of the restart of a whole service.
fn service_state(service: &ServiceStatus) -> WaitState {
    let name = &service.name;
    let Some(rollout) = &service.rollout else { return WaitState::Failed(format!("{name} was removed")) };
    match (rollout.restarted, rollout.state) {
        (Some(_), _) if rollout.paused => WaitState::NeedsApproval(format!("{name}: {}", rollout.message)),
        (Some(_), _) => WaitState::in_progress(service),
        (None, RolloutState::Failed) => WaitState::Failed(format!("{name}: {}", rollout.message)),
        (None, RolloutState::Progressing | RolloutState::RollingBack) => {
            WaitState::Done(format!("{name} is rolling out another revision, which restarts all its replicas"))
        }
        (None, _) if service.replicas.len() > service.desired as usize => {
            WaitState::Waiting(format!("{name}: waiting for surge replicas to stop"))
        }
        (None, _) => WaitState::Done(format!("{name} is restarted: {} healthy", service.healthy)),
    }
}

/// Returns the progress of the restart of one replica.
fn replica_state(service: &ServiceStatus, replica: &ReplicaId) -> WaitState {
    let Some(row) = service.replicas.iter().find(|row| row.index == replica.index) else {
        return WaitState::Failed(format!("{replica} was removed: it is no longer needed"));
    };
    let mut queued = service.rollout.iter().flat_map(|rollout| &rollout.queued_restarts);
    if let Some(queued) = queued.find(|queued| queued.index == replica.index) {
        let reason = queued.waits_for.as_ref().map(|reason| format!(": {reason}; --force restarts it at once"));
        return WaitState::Waiting(format!("{replica} is about to restart{}", reason.unwrap_or_default()));
    }
    let because = row.message.as_ref().map_or_else(String::new, |message| format!(": {message}"));
    match row.state {
        ReplicaState::Healthy | ReplicaState::Completed => WaitState::Done(format!("{replica} is restarted")),
        _ if row.restarts >= MAX_EXITS => {
            WaitState::Failed(format!("{replica} exited {} times{because}", row.restarts))
        }
        state => WaitState::Waiting(format!("{replica} is {state}{because}")),
    }
}

#[cfg(test)]
mod tests {
    use icefield_lab::status::{HEALTHY, status};

    use super::*;

    #[test]
    fn a_restart_is_not_done_while_its_surge_replica_exists() {
        let mut service = status([HEALTHY, HEALTHY], RolloutState::Done).services.remove(0);
        assert!(matches!(service_state(&service), WaitState::Done(_)));
        service.desired = 1;
        assert!(matches!(service_state(&service), WaitState::Waiting(_)));
    }
}
