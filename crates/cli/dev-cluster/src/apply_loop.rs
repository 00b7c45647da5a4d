use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, ApplyResponse, ErrorCode};
use icefield_build::apply::ApplyOptions;
use icefield_build::packages::SendError;
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_command::client::NO_WAIT;
use icefield_spec::{Name, Spec};

use crate::DevSecrets;

/// The timeout for the servers to start and elect a leader.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for agents to register before the spec is applied without them.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Waits until the agents of `nodes` have registered, so that the first placement spreads over all of them.
pub async fn wait_for_agents(client: &Client, nodes: &[Name]) {
    let start = Instant::now();
    while start.elapsed() < AGENTS_TIMEOUT {
        if let Ok(status) = client.status(None, NO_WAIT).await {
            let there = |name: &Name| {
                status.nodes.iter().any(|node| node.name == *name && node.state != icefield_api::NodeState::Joining)
            };
            if nodes.iter().all(there) {
                return;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sets the secrets that were given on the command line, and waits for a leader if there is none yet.
pub async fn set_provided(client: &Client, secrets: &DevSecrets) -> Result<(), CommandError> {
    let start = Instant::now();
    while let Err(error) = secrets.set_provided(client).await {
        if !error.is_transient() || start.elapsed() > TIMEOUT {
            return Err(error.into());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Applies `spec`, and waits for a leader if there is none yet.
///
/// Unschedulable replicas do not block the others: the status shows them with the reason. A real cluster rejects a spec with unset secrets.
/// Here they get random values, and `made` receives their names.
pub async fn apply(
    client: &Client,
    spec: Spec,
    secrets: &DevSecrets,
    mut made: impl FnMut(&[String]) -> Result<(), CommandError>,
) -> Result<ApplyResponse, CommandError> {
    let request = ApplyRequest::unconditional(spec);
    let start = Instant::now();
    loop {
        let error = match icefield_build::apply::apply(client, &request, &ApplyOptions::default()).await {
            Ok(response) => return Ok(response),
            Err(SendError::Client(error)) => error,
            Err(SendError::Other(error)) => return Err(error),
        };
        if let ClientError::Rejected(body) = &error
            && body.code == ErrorCode::UnknownSecret
        {
            let names = secrets.generate_missing(client, &request.spec).await?;
            if !names.is_empty() {
                made(&names)?;
                continue;
            }
        }
        if !error.is_transient() || start.elapsed() > TIMEOUT {
            return Err(error.into());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
