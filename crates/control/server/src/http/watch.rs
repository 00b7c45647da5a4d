use std::time::Duration;

use axum::extract::Query;
use axum::http::Uri;
use icefield_api::Operation;
use icefield_raft::Leader;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::app::App;
use crate::error::ApiError;
use crate::relay::MAX_AGENT_WAIT;

/// The maximum time that a watch may wait.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(60);

/// The query of a watch. It is answered once the index is greater than `after`, or after `wait` milliseconds.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watch {
    after: Option<u64>,
    wait: Option<u64>,
    /// True if a stale read is allowed.
    #[serde(default)]
    pub(crate) stale: bool,
}

/// The changes that advance a watch index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexSource {
    /// Changes of the state.
    State,
    /// Changes of the state and of the observations of the nodes, which are far more frequent.
    StateAndObservations,
}

/// Parses the query of a request.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    let query = Query::<T>::try_from_uri(uri).map_err(|error| ApiError::invalid(error.body_text()))?;
    Ok(query.0)
}

impl Watch {
    /// Returns the number that the index must exceed, or `None` if the response is wanted at once.
    pub(crate) fn after(&self) -> Option<u64> {
        self.after
    }

    pub(crate) fn longest(&self) -> Duration {
        self.requested_wait().min(MAX_WAIT)
    }

    /// Returns the wait that the client has asked for.
    pub(crate) fn requested_wait(&self) -> Duration {
        Duration::from_millis(self.wait.unwrap_or(0))
    }

    /// Waits until `index` returns more than `after`, but no longer than the client wants. `index` is called again
    /// after every change that can make it rise.
    pub(crate) async fn until<F>(&self, app: &App, source: IndexSource, index: impl Fn() -> F) -> Result<(), ApiError>
    where
        F: Future<Output = Result<u64, ApiError>>,
    {
        let Some(after) = self.after else { return Ok(()) };
        let until = Instant::now() + self.longest();
        let mut changes = app.group.changes();
        let mut observation_changes = app.leader_state.observation_changes();
        let mut leader = app.group.leader();
        let mut shutdown_signal = app.shutdown_signal.clone();
        loop {
            changes.borrow_and_update();
            observation_changes.borrow_and_update();
            if index().await? > after {
                return Ok(());
            }
            tokio::select! {
                _ = changes.changed() => {}
                _ = observation_changes.changed(), if source == IndexSource::StateAndObservations => {}
                _ = leader.wait_for(|leader| !matches!(leader, Leader::Me(_))), if !self.stale => {
                    return Err(ApiError::not_leader());
                }
                _ = shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal) => return Err(ApiError::shutting_down()),
                () = tokio::time::sleep_until(until) => return Ok(()),
            }
        }
    }
}

/// Returns the response header timeout for a forwarded request.
pub(crate) fn forward_timeout(operation: &Operation, uri: &Uri) -> Duration {
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
    let wait = Query::<Wait>::try_from_uri(uri).ok().and_then(|query| query.0.wait).unwrap_or(0);
    let longest = if operation.is_relayed { MAX_AGENT_WAIT } else { MAX_WAIT };
    RESPONSE_TIMEOUT + operation.work + Duration::from_millis(wait).min(longest)
}

#[derive(Debug, Deserialize)]
struct Wait {
    wait: Option<u64>,
}
