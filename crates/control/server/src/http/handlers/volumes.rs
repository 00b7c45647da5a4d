use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use icefield_api::{ErrorCode, VolumeChoice, VolumeDetach, VolumeRelease, VolumeRemoval, Volumes};
use icefield_cluster::reconcile::{Difference, differences};
use icefield_cluster::state::{Usage, VolumeStep};
use icefield_cluster::{Command, view};
use icefield_plan::VolumeId;

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::reading::{Read, ReadResponse};
use crate::http::write::{JsonWrite, Write};

/// Returns the volumes on the nodes' own disks, including orphaned ones.
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<Volumes>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let volumes = app.leader_state.inspect(|seen| view::volumes(&read.state, Some(seen))).await;
    let mut volumes = volumes.unwrap_or_else(|_| view::volumes(&read.state, None));
    volumes.volumes.retain(|volume| sender.scope(&read.state).has(&volume.owner.service));
    Ok(read.respond(Volumes { stale: read.stale, ..volumes }))
}

/// Releases the volumes of a replica or job.
pub(crate) async fn release(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeRelease>,
) -> Result<Json<Volumes>, ApiError> {
    let VolumeRelease { owner } = body.parse().await?;
    change(&app, &write, VolumeStep::Release { owner }).await
}

/// Selects which node's copy of a replica's or job's volumes is authoritative.
pub(crate) async fn choose(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeChoice>,
) -> Result<Json<Volumes>, ApiError> {
    change(&app, &write, VolumeStep::Use(body.parse().await?)).await
}

/// Allows the next release to drop a volume.
pub(crate) async fn detach(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeDetach>,
) -> Result<Json<Volumes>, ApiError> {
    change(&app, &write, VolumeStep::Detach(body.parse().await?)).await
}

/// Leaves recovery mode after a backup restore, even if discrepancies remain.
pub(crate) async fn resume(State(app): State<Arc<App>>, write: Write) -> Result<Json<Volumes>, ApiError> {
    let state = app.state().await?;
    let differences = app.leader_state.inspect(|seen| differences(&state, seen)).await?;
    let unplanned = differences.into_iter().filter_map(|difference| match difference {
        Difference::Unplanned(replica, node) => Some((replica, node)),
        _ => None,
    });
    change(&app, &write, VolumeStep::Resume { unplanned: unplanned.collect() }).await
}

/// Deletes orphaned volumes with their data.
///
/// First the servers agree that nothing may use them any more, then the node's agent deletes them, and then the leader drops their
/// records, because the node no longer reports them. A repeated request continues where the last one ended.
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<VolumeRemoval>,
) -> Result<Json<Volumes>, ApiError> {
    /// The timeout for the agent's response, which only renames a directory, and then for its report.
    const TIMEOUT: Duration = Duration::from_secs(10);
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let removal = body.parse().await?;
    app.change(&write, Command::Volume { at: app.clock.now(), step: VolumeStep::Remove(removal.clone()) }).await?;
    let state = app.group.state().await;
    // A node that was removed has no agent to ask.
    if state.nodes.get(&removal.node).is_some_and(|record| !record.removed) {
        for id in being_removed(&state, &removal) {
            AgentClient::of(&app, &state, &removal.node)?.delete(&format!("/v1/volumes/{id}"), TIMEOUT).await?;
        }
    }
    let forgotten = async {
        while !being_removed(&*app.group.state().await, &removal).is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, forgotten).await.map_err(|_| {
        ApiError::new(ErrorCode::Conflict, format!("{} has not confirmed the removal; try again", removal.node))
    })?;
    let state = app.group.state().await;
    let mut volumes = view::volumes(&state, None);
    volumes.volumes.retain(|volume| sender.scope(&state).has(&volume.owner.service));
    Ok(Json(volumes))
}

fn being_removed(state: &icefield_cluster::State, removal: &VolumeRemoval) -> Vec<VolumeId> {
    let on_node = state.volumes.of(&removal.owner).iter().filter(|record| record.node == removal.node);
    let meant = on_node.filter(|record| record.usage == Usage::Removing && removal.id.is_none_or(|id| id == record.id));
    meant.map(|record| record.id).collect()
}

/// Commits a volume change through Raft, and returns the updated volume list.
pub(crate) async fn change(app: &App, write: &Write, step: VolumeStep) -> Result<Json<Volumes>, ApiError> {
    app.change(write, Command::Volume { at: app.clock.now(), step }).await?;
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}
