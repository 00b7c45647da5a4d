//! The rollback of a stack for clients without git, such as the dashboard.
//!
//! It takes the steps of `git push -o no-wait`: lock the repository, announce the branch update, apply, move the branch. So if it is
//! interrupted, the leader completes or discards the branch update as for a push.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use icefield_api::{
    ApplyRequest, BranchName, Done, ErrorCode, PlanBasis, Release, RepositoryChange, RepositoryStep, SCHEMA, Stack,
    StackRollback, StateVersion,
};
use icefield_cluster::state::Rejection;
use icefield_cluster::{Command, State as Agreed};
use icefield_spec::{Spec, StackName};

use super::specs::apply_request;
use crate::error::{ApiError, outcome_to_result};
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::write::{JsonWrite, Write};

/// Applies the previous release of a stack, and resets its branch.
pub(crate) async fn roll_back(
    State(app): State<Arc<App>>,
    sender: Sender,
    headers: HeaderMap,
    Path(name): Path<String>,
    JsonWrite(write, body): JsonWrite<StackRollback>,
) -> Result<Json<Done>, ApiError> {
    let name: StackName = name.parse().map_err(|error| ApiError::invalid(format!("{error}")))?;
    let state = app.state().await?;
    sender.author.check_team(Some(name.team())).map_err(Rejection::from)?;
    if let Some(outcome) = app.previous_outcome(&write, &state) {
        outcome_to_result(outcome)?;
        return Ok(Json(Done { schema: SCHEMA }));
    }
    let StackRollback { from } = body.parse().await?;
    let previous = rollback_target(&state, &name, from)?;
    if let Some(branch) = &previous.branch {
        // Use 53 bits, because some JSON parsers cannot represent larger integers.
        let reset = BranchReset { app, sender, name, ticket: rand::random::<u64>() >> 11 };
        reset.step(RepositoryStep::Enter).await?;
        let outcome = reset.run(branch, from, &headers, write).await;
        // If this fails, the lease expires.
        let _ = reset.step(RepositoryStep::Leave).await;
        outcome?;
    } else {
        apply_request(app, sender, &headers, write, rollback_request(&state, &name, previous)).await?;
    }
    Ok(Json(Done { schema: SCHEMA }))
}

/// A rollback with a place in the queue of its repository.
struct BranchReset {
    app: Arc<App>,
    sender: Sender,
    name: StackName,
    ticket: u64,
}

impl BranchReset {
    async fn run(
        &self,
        branch: &BranchName,
        from: StateVersion,
        headers: &HeaderMap,
        write: Write,
    ) -> Result<(), ApiError> {
        let Self { app, sender, name, ticket } = self;
        let state = app.state().await?;
        let has_lock = state.repositories.get(&name.repository).is_some_and(|repository| {
            repository.pending_update.is_none() && repository.queue.first().is_some_and(|lease| lease.id == *ticket)
        });
        if !has_lock {
            let message = format!("a push to {} is in progress; try again when it has finished", name.repository);
            return Err(ApiError::new(ErrorCode::Conflict, message));
        }
        // A push may have finished just before the lock was taken.
        let previous = rollback_target(&state, name, from)?;
        let environment = name.branch.clone();
        self.step(RepositoryStep::Try { branch: branch.clone(), environment, to: previous.commit.clone() }).await?;
        apply_request(Arc::clone(app), sender.clone(), headers, write, rollback_request(&state, name, previous))
            .await?;
        // The rollback has happened. If this fails, the leader moves the branch.
        let _ = self.step(RepositoryStep::Move { branch: branch.clone(), to: previous.commit.clone() }).await;
        Ok(())
    }

    async fn step(&self, step: RepositoryStep) -> Result<StateVersion, ApiError> {
        let command = Command::Repository {
            at: self.app.clock.now(),
            name: self.name.repository.clone(),
            by: self.sender.author.actor.clone(),
            change: RepositoryChange { ticket: self.ticket, step },
        };
        outcome_to_result(self.app.group.propose(command).await?)
    }
}

/// Returns the release that replaces the release `from`.
fn rollback_target<'a>(state: &'a Agreed, name: &StackName, from: StateVersion) -> Result<&'a Release, ApiError> {
    let conflict = |message: String| ApiError::new(ErrorCode::Conflict, message);
    let releases = state.releases.of(name);
    let current = releases.first().ok_or_else(|| ApiError::not_found(format!("stack {name} not found")))?;
    if current.entry.version != from {
        return Err(conflict(format!("{name} has had another release meanwhile; review it, and try again")));
    }
    if state.gitops_source(Some(name)).is_some_and(|status| status.source.heal) {
        return Err(conflict(format!(
            "{name} follows a git repository, whose next sync would undo a rollback; revert the commit there"
        )));
    }
    Release::previous(releases).ok_or_else(|| conflict(format!("{name} has no earlier release to roll back to")))
}

/// Returns the request that applies `release` again, unless the stack has changed since `state`.
fn rollback_request(state: &Agreed, name: &StackName, release: &Release) -> ApplyRequest {
    let stack = Stack {
        commit: release.commit.clone(),
        variables: release.variables.clone(),
        withdraws: true,
        ..Stack::new(name.clone())
    };
    let applied = state.history.back().map(|entry| entry.revision);
    ApplyRequest {
        stack: Some(stack),
        expect: Some(PlanBasis { spec: applied, plan: None, event: state.last_event }),
        allow_unplaced: false,
        ..ApplyRequest::unconditional(Spec::clone(&release.spec))
    }
}
