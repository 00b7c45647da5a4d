//! Long polling of a cluster's status.

use std::time::{Duration, Instant};

use icefield_api::Status;
use icefield_client::Client;

use crate::CommandError;

/// The maximum outage to tolerate. An election or a server restart takes less.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The retry delay while no server is reachable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Long-polls the cluster status on behalf of a command that waits for a change.
pub struct StatusFollower<'a> {
    client: &'a Client,
    /// The index of the last status.
    seen: Option<u64>,
    /// The start of the current outage.
    unreachable_since: Option<Instant>,
}

impl<'a> StatusFollower<'a> {
    /// Creates a follower that has not read a status yet.
    pub const fn new(client: &'a Client) -> Self {
        Self { client, seen: None, unreachable_since: None }
    }

    /// Waits up to `limit` for a change, and returns the current status; `None` if no server is reachable.
    ///
    /// # Errors
    /// The request was rejected, or no server has responded for half a minute.
    pub async fn next(&mut self, limit: Duration) -> Result<Option<Status>, CommandError> {
        match self.client.status(self.seen, limit).await {
            Ok(status) => {
                self.seen = Some(status.index);
                self.unreachable_since = None;
                Ok(Some(status))
            }
            Err(error) if error.is_transient() => {
                let since = *self.unreachable_since.get_or_insert_with(Instant::now);
                if since.elapsed() > RECONNECT_TIMEOUT {
                    let message = format!("the cluster has been unreachable for {} s", RECONNECT_TIMEOUT.as_secs());
                    return Err(CommandError::caused_by(message, &error));
                }
                tokio::time::sleep(RETRY_DELAY).await;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}
