//! The leader's incrementally maintained status.

use std::sync::Arc;

use icefield_api::Condition;
use icefield_cluster::State;
use icefield_cluster::observe::Observations;
use icefield_cluster::view::Overview;
use icefield_spec::Timestamp;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::Context;
use crate::blocking::blocking;
use crate::error::ApiError;

/// The overview that metrics, alerts and the dashboard share. Whoever reads it brings it up to date.
#[derive(Default)]
pub(crate) struct SharedOverview(Arc<Mutex<CachedOverview>>);

#[derive(Default)]
struct CachedOverview {
    overview: Overview,
    /// The start of the observations that it follows; `None` during an update, so that one that is cancelled is not continued.
    since: Option<Timestamp>,
}

/// Exclusive access to an overview that is up to date.
pub(crate) struct OverviewGuard(OwnedMutexGuard<CachedOverview>);

impl std::ops::Deref for OverviewGuard {
    type Target = Overview;

    fn deref(&self) -> &Overview {
        &self.0.overview
    }
}

impl SharedOverview {
    /// Frees the overview, at the end of a term.
    pub(crate) async fn clear(&self) {
        *self.0.lock().await = CachedOverview::default();
    }
}

impl Context {
    /// Brings the overview up to date with this server's state. The observations are locked for one batch of replicas at a time.
    ///
    /// # Errors
    /// This server is not the leader.
    pub(crate) async fn overview(&self) -> Result<OverviewGuard, ApiError> {
        let mut cached = Arc::clone(&self.overview.0).lock_owned().await;
        let since = self.leader_state.inspect(Observations::since).await?;
        let state = self.group.state().await;
        let next = Arc::clone(&state);
        cached = blocking(move || {
            if cached.since.take() != Some(since) {
                cached.overview = Overview::default();
            }
            cached.overview.begin(next);
            cached
        })
        .await?;
        loop {
            let advance = move |_: &State, seen: Option<&Observations>| {
                let seen = seen.filter(|seen| seen.since() == since)?;
                Some((cached.overview.advance(seen), cached))
            };
            let is_complete;
            (is_complete, cached) =
                self.inspect(Arc::clone(&state), advance).await?.ok_or_else(ApiError::not_leader)?;
            if is_complete {
                cached.since = Some(since);
                return Ok(OverviewGuard(cached));
            }
        }
    }

    /// Returns the up-to-date overview with the cluster's conditions.
    pub(crate) async fn overview_with_conditions(&self) -> Result<(OverviewGuard, Vec<Condition>), ApiError> {
        let overview = self.overview().await?;
        let state = Arc::clone(overview.state());
        let conditions = move |_: &State, seen: Option<&Observations>| {
            let conditions = overview.conditions(seen?);
            Some((overview, conditions))
        };
        self.inspect(state, conditions).await?.ok_or_else(ApiError::not_leader)
    }
}
