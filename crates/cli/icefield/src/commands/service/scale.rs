use clap::Args;
use icefield_api::{RolloutState, ScaleRequest, ServiceStatus};
use icefield_command::CommandError;
use icefield_command::rollout::{Unfinished, service_progress};
use icefield_spec::ServiceName;

use crate::args::ClusterArgs;
use crate::commands::naming::full_name;
use crate::commands::rollout::with_hint;
use crate::commands::wait::{WaitArgs, WaitState, follow, is_job};
use crate::{connect, output, render};

/// Changes the number of replicas of a service
///
/// The file is not modified. The override lasts until the replica count in the file changes: reapplying the same file keeps it, and
/// `icefield plan` shows it.
///
/// Waits until the replicas are healthy, with the exit codes of `icefield apply`.
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// The service
    service: ServiceName,
    /// The number of replicas
    #[arg(required_unless_present = "reset")]
    replicas: Option<u32>,
    /// Revert to the replica count in the file
    #[arg(long, conflicts_with = "replicas")]
    reset: bool,
    /// Continue even if some replicas are unschedulable
    #[arg(long)]
    allow_unplaced: bool,
    #[command(flatten)]
    follow: WaitArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ScaleArgs) -> Result<u8, CommandError> {
    let ScaleArgs { service, replicas, allow_unplaced, .. } = arguments;
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let request = ScaleRequest { replicas: *replicas, allow_unplaced: *allow_unplaced };
        let service = &full_name(&client, service).await?;
        let response = match client.scale(service, &request).await {
            Ok(response) => response,
            Err(_) if is_job(&client, service).await => {
                return Err(CommandError::new(format!("{service} is a job and cannot be scaled")));
            }
            Err(error) => return Err(with_hint(&client, service, error).await),
        };
        let is_auto = client
            .spec()
            .await?
            .is_some_and(|spec| spec.services.get(service).is_some_and(|own| own.autoscale.is_some()));
        output::line(&match &response.scale {
            Some(_) if is_auto => format!(
                "{service} keeps {} until `icefield service scale {service} --reset`",
                render::count(response.replicas.into(), "replica")
            ),
            None if is_auto => format!("autoscaling of {service} is enabled again"),
            Some(scale) => render::scaled(service, scale),
            None => {
                format!("{service} is reset to the {} in its file", render::count(response.replicas.into(), "replica"))
            }
        })?;
        follow(&client, service, arguments.follow, async |service| scale_state(service, *allow_unplaced)).await
    })
}

fn scale_state(service: &ServiceStatus, allow_unplaced: bool) -> WaitState {
    let without_place = |replica: &&icefield_api::ReplicaStatus| replica.node.is_none() && replica.message.is_some();
    let without_place = if allow_unplaced { service.replicas.iter().filter(without_place).count() } else { 0 };
    // An earlier rollout that failed does not count: this command only changes the number of replicas.
    let is_over = service.rollout.as_ref().is_some_and(|rollout| {
        matches!(rollout.state, RolloutState::Failed | RolloutState::RolledBack) && service.healthy >= service.desired
    });
    match service_progress(service, without_place) {
        None => WaitState::Done(format!("{} of {} are healthy", service.healthy, service.name)),
        _ if is_over => WaitState::Done(format!("{} of {} are healthy", service.healthy, service.name)),
        Some(Unfinished::Waiting(line)) => WaitState::Waiting(line),
        Some(Unfinished::Failed(line)) => WaitState::Failed(line),
    }
}
