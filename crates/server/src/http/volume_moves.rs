use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use icefield_api::{
    ErrorCode, SCHEMA, VolumeMovePreview, VolumeMoveRequest, VolumeOwner, VolumeRelease, VolumeSize, Volumes,
};
use icefield_cluster::observe::Observations;
use icefield_cluster::state::{MoveEnd, VolumeStep};
use icefield_cluster::view::MovableVolumes;
use icefield_cluster::{Command, view};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ReplicaIndex};

use super::agents::AgentClient;
use super::app::App;
use super::body::JsonBody;
use super::failure::Failure;
use super::write::JsonWrite;

/// Checks that volumes can move to another node, and returns their size and the space there.
pub(crate) async fn preview(
    State(app): State<Arc<App>>,
    body: JsonBody<VolumeMoveRequest>,
) -> Result<Json<VolumeMovePreview>, Failure> {
    let VolumeMoveRequest { owner, node } = body.parse().await?;
    Ok(Json(check(&app, &owner, &node).await?))
}

/// Begins to move volumes to another node.
pub(crate) async fn begin(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeMoveRequest>,
) -> Result<Json<Volumes>, Failure> {
    let VolumeMoveRequest { owner, node } = body.parse().await?;
    let is_moving = app.state().await?.moves.contains_key(&replica(&owner));
    if !is_moving {
        check(&app, &owner, &node).await?;
    }
    let step = VolumeStep::Move { owner, node };
    app.change(&write, Command::Volume { at: app.clock.now(), step }).await?;
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}

/// Cancels a move.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeRelease>,
) -> Result<Json<Volumes>, Failure> {
    let VolumeRelease { owner } = body.parse().await?;
    let state = app.state().await?;
    let replica = replica(&owner);
    let Some(one) = state.moves.get(&replica) else {
        return Err(Failure::not_found(format!("no volumes of {owner} are moving")));
    };
    let folder = one.folder.clone();
    let reason = MoveEnd::Cancelled;
    let step = VolumeStep::Abandon { replica, folder, reason, copied: false };
    app.change(&write, Command::Volume { at: app.clock.now(), step }).await?;
    Ok(Json(view::volumes(&*app.group.state().await, None)))
}

fn replica(owner: &VolumeOwner) -> ReplicaId {
    ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)))
}

/// Checks that the volumes of `owner` can move to `node`: by the rules of placement, and by the space on its disk.
async fn check(app: &Arc<App>, owner: &VolumeOwner, node: &Name) -> Result<VolumeMovePreview, Failure> {
    /// The timeout for the agents' answers. They look at every file.
    const ANSWER: Duration = Duration::from_secs(25);
    /// The maximum size of an answer, in bytes.
    const LARGEST: usize = 1 << 10;
    let state = app.state().await?;
    let whose = owner.clone();
    let to = node.clone();
    let look =
        move |state: &icefield_cluster::State, _: Option<&Observations>| view::movable_volumes(state, &whose, &to);
    let MovableVolumes { replica, from, folder } = app.look(Arc::clone(&state), look).await?.map_err(Failure::from)?;
    let path = format!("/v1/volume-folders/{folder}");
    let measure =
        async |node: &Name| AgentClient::of(app, &state, node)?.json::<VolumeSize>(&path, ANSWER, LARGEST).await;
    let (here, there) = futures_util::future::try_join(measure(&from), measure(node)).await?;
    if there.free <= here.size {
        let message = format!("the volumes of {owner} take {}, and {node} has only {} free", here.size, there.free);
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    let runs = state.placed.get(&replica).is_some();
    Ok(VolumeMovePreview { schema: SCHEMA, from, size: here.size, free: there.free, runs })
}
