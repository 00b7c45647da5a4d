use icefield_api::{ReplicaState, ServiceStatus};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_placement::ReplicaId;
use icefield_spec::ReplicaIndex;

use crate::commands::naming::{full_name, service_or_replica};
use crate::commands::status::unknown_service;
use crate::{connect, output};

/// Returns the replica that `written` names: `web/3`. For `web`, it returns a healthy one and says which.
pub(super) async fn choose(client: &Client, written: &str) -> Result<ReplicaId, CommandError> {
    let (service, index) = service_or_replica(written)?;
    let service = full_name(client, &service).await?;
    if let Some(index) = index {
        return Ok(ReplicaId::new(service, index));
    }
    let status = client.status(None, connect::NO_WAIT).await?;
    let Some(found) = status.services.iter().find(|known| known.name == service) else {
        if status.jobs.iter().any(|job| job.name == service) {
            return Err(CommandError::new(format!("{service} is a job")).hint("specify an attempt, such as JOB/0"));
        }
        return Err(unknown_service(written, status.services.iter().map(|known| known.name.as_str())));
    };
    let index = healthy(found).ok_or_else(|| {
        CommandError::new(format!("no replica of {service} is healthy"))
            .hint(format!("list replicas with `icefield status {service}`, and specify one, such as {service}/0"))
    })?;
    let replica = found.replicas.iter().find(|replica| replica.index == index);
    let node = replica.and_then(|replica| replica.node.as_ref()).map(ToString::to_string).unwrap_or_default();
    output::print_to_stderr(&format!("{service}/{index} on {node}\n"));
    Ok(ReplicaId::new(service, index))
}

/// Returns the first healthy replica.
fn healthy(service: &ServiceStatus) -> Option<ReplicaIndex> {
    let mut healthy = service.replicas.iter().filter(|replica| replica.state == ReplicaState::Healthy);
    healthy.find(|replica| replica.node.is_some()).map(|replica| replica.index)
}
