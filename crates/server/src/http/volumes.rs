use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use icefield_api::{VolumeChoice, VolumeOwner, VolumeRelease, Volumes};
use icefield_cluster::state::{LeftVolume, VolumeStep};
use icefield_cluster::{Command, view};
use icefield_plan::{ReplicaId, VolumeFolder};

use super::agents::AgentClient;
use super::app::{App, settle};
use super::failure::Failure;
use super::reading::{Answer, Read};
use super::write::JsonWrite;

/// Returns the volumes on the nodes' own disks, including those that were left behind.
pub(crate) async fn list(State(app): State<Arc<App>>, uri: Uri) -> Result<Answer<Volumes>, Failure> {
    let read = Read::of(&app, &uri).await?;
    let volumes = app.leading.look(|seen| view::volumes(&read.state, Some(seen))).await;
    let volumes = volumes.unwrap_or_else(|_| view::volumes(&read.state, None));
    Ok(read.answer(Volumes { stale: read.stale, ..volumes }))
}

/// Lets a replica start on another node, with empty volumes.
pub(crate) async fn release(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeRelease>,
) -> Result<Json<Volumes>, Failure> {
    let VolumeRelease { owner } = body.parse().await?;
    app.change(&write, Command::Volume { at: app.clock.now(), step: VolumeStep::Release { owner } }).await?;
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}

/// Selects the volumes that a replica will use when it is declared again.
pub(crate) async fn choose(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeChoice>,
) -> Result<Json<Volumes>, Failure> {
    let VolumeChoice { owner, node, namespace } = body.parse().await?;
    let step = VolumeStep::Use { owner, node, namespace };
    app.change(&write, Command::Volume { at: app.clock.now(), step }).await?;
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}

/// Removes volumes that were left behind, with all their data.
///
/// First the servers agree that nothing may use the volumes any more, then the node's agent removes them. A repeated
/// request continues where the last one ended.
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeChoice>,
) -> Result<Json<Volumes>, Failure> {
    let VolumeChoice { owner, node, namespace } = body.parse().await?;
    let step = VolumeStep::Remove { owner: owner.clone(), node: node.clone(), namespace: namespace.clone() };
    app.change(&write, Command::Volume { at: app.clock.now(), step }).await?;
    let state = app.group.state().await;
    if let Some(left) = state.left.find(&owner, &node, namespace.as_ref()).filter(|left| left.removing) {
        // A node that was removed has no agent to ask.
        if state.nodes.get(&node).is_some_and(|record| !record.removed) {
            delete(&app, &state, &owner, left).await?;
        }
        let step = VolumeStep::Removed { owner, node, namespace };
        settle(app.group.propose(Command::Volume { at: app.clock.now(), step }).await?)?;
    }
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}

/// Makes the agent of a node remove the folder of volumes that were left there.
async fn delete(
    app: &App,
    state: &icefield_cluster::State,
    owner: &VolumeOwner,
    left: &LeftVolume,
) -> Result<(), Failure> {
    /// The timeout for the agent's answer. The agent only moves the folder aside before it answers.
    const ANSWER: Duration = Duration::from_secs(10);
    let namespace = left.namespace.as_ref();
    let directory = match (&left.folder, owner.index) {
        (Some(directory), _) => directory.clone(),
        (None, Some(index)) => VolumeFolder::of(&ReplicaId::new(owner.service.clone(), index), namespace),
        (None, None) => VolumeFolder::of_job(&owner.service, namespace),
    };
    let path = format!("/v1/volume-folders/{directory}");
    AgentClient::of(app, state, &left.node)?.delete(&path, ANSWER).await
}
