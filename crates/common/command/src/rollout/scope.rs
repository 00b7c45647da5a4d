use std::time::Duration;

use icefield_api::{HistoryEntry, Status};
use icefield_client::Client;
use icefield_spec::{Revision, ServiceName, StackName};

use super::{Progress, StatusFollower, progress};
use crate::CommandError;

/// The part of a cluster that a command waits for after it has applied a spec.
#[derive(Debug, Clone, Copy, Default)]
pub struct RolloutScope<'a> {
    /// The stack to wait for; `None` for the fleet's own spec.
    pub part: Option<&'a StackName>,
    /// The services, jobs and bases; empty for the whole stack.
    pub only: &'a [ServiceName],
    /// True if unschedulable replicas are not waited for.
    pub allow_unplaced: bool,
}

/// Returns `NAME` if `name` is `base/NAME`, by which commands select a base among services.
pub fn selected_base(name: &ServiceName) -> Option<&str> {
    name.as_str().strip_prefix("base/")
}

impl RolloutScope<'_> {
    /// Removes everything outside this scope from `status`.
    pub fn restrict(&self, status: &mut Status) {
        let owners = &status.declared_by;
        let is_own = |name: &ServiceName| {
            if self.only.is_empty() { owners.get(name) == self.part } else { self.only.contains(name) }
        };
        status.services.retain(|service| is_own(&service.name));
        status.jobs.retain(|job| is_own(&job.name));
        if self.part.is_some() || !self.only.is_empty() {
            status.bases.retain(|base| self.only.iter().any(|name| selected_base(name) == Some(base.name.as_str())));
        }
    }

    /// Restricts `status`, and returns the progress towards `revision`. An apply that only changed other stacks does not supersede it, but
    /// advances `revision`.
    async fn progress(&self, client: &Client, status: &mut Status, revision: &mut Revision) -> Progress {
        let is_shared = self.part.is_some() || !status.declared_by.is_empty();
        self.restrict(status);
        if let Some(newer) = status.revision.filter(|newer| newer != revision) {
            match client.history().await {
                Ok(history)
                    if HistoryEntry::only_other_stacks_changed_since(&history.entries, *revision, self.part) =>
                {
                    *revision = newer
                }
                Err(_) if is_shared => return Progress::Waiting(Vec::new()),
                _ => {}
            }
        }
        progress(status, revision, self.allow_unplaced)
    }
}

/// Follows the rollout of an applied spec.
pub struct RolloutWatch<'a> {
    client: &'a Client,
    statuses: StatusFollower<'a>,
    scope: RolloutScope<'a>,
    revision: Revision,
}

impl<'a> RolloutWatch<'a> {
    /// Creates a watch of `scope` in the spec with this `revision`.
    pub const fn new(client: &'a Client, scope: RolloutScope<'a>, revision: Revision) -> Self {
        Self { client, statuses: StatusFollower::new(client), scope, revision }
    }

    /// Waits up to `limit` for a change. Returns the status within the scope and the progress; `None` if no server is reachable.
    ///
    /// # Errors
    /// See [`StatusFollower::next`].
    pub async fn next(&mut self, limit: Duration) -> Result<Option<(Status, Progress)>, CommandError> {
        let Some(mut status) = self.statuses.next(limit).await? else { return Ok(None) };
        let progress = self.scope.progress(self.client, &mut status, &mut self.revision).await;
        Ok(Some((status, progress)))
    }
}
