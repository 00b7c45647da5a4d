use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use icefield_api::{
    ErrorCode, SCHEMA, VolumeMovePreview, VolumeMoveRequest, VolumeOwner, VolumeRelease, VolumeSize, Volumes,
};
use icefield_cluster::observe::Observations;
use icefield_cluster::state::{MoveAbort, VolumeStep};
use icefield_cluster::view;
use icefield_cluster::view::MovableVolumes;
use icefield_spec::{Bytes, Name};

use super::volumes::change;
use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::body::JsonBody;
use crate::http::write::JsonWrite;

/// Checks that volumes can move to another node, and returns their size and the space there.
pub(crate) async fn preview(
    State(app): State<Arc<App>>,
    body: JsonBody<VolumeMoveRequest>,
) -> Result<Json<VolumeMovePreview>, ApiError> {
    let VolumeMoveRequest { owner, node } = body.parse().await?;
    Ok(Json(check(&app, &owner, &node).await?))
}

/// Begins to move volumes to another node.
pub(crate) async fn begin(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeMoveRequest>,
) -> Result<Json<Volumes>, ApiError> {
    let VolumeMoveRequest { owner, node } = body.parse().await?;
    let is_moving = app.state().await?.move_of(&owner).is_some();
    if !is_moving {
        check(&app, &owner, &node).await?;
    }
    change(&app, &write, VolumeStep::Move { owner, node }).await
}

/// Cancels a move.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<VolumeRelease>,
) -> Result<Json<Volumes>, ApiError> {
    let VolumeRelease { owner } = body.parse().await?;
    let state = app.state().await?;
    let Some((replica, running)) = state.moves.iter().find(|(_, running)| running.owners.contains(&owner)) else {
        return Err(ApiError::not_found(format!("no volume move is in progress for {owner}")));
    };
    change(
        &app,
        &write,
        VolumeStep::AbortMove { replica: replica.clone(), number: running.number, reason: MoveAbort::Cancelled },
    )
    .await
}

/// Checks that the volumes of `owner` can move to `node`: by the rules of placement, and by the space on its disk.
async fn check(app: &Arc<App>, owner: &VolumeOwner, node: &Name) -> Result<VolumeMovePreview, ApiError> {
    /// The timeout for the agents' responses. They look at every file.
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
    /// The maximum size of a response, in bytes.
    const MAX_RESPONSE_BYTES: usize = 1 << 10;
    let state = app.state().await?;
    let whose = owner.clone();
    let to = node.clone();
    let inspect =
        move |state: &icefield_cluster::State, _: Option<&Observations>| view::movable_volumes(state, &whose, &to);
    let MovableVolumes { runs, sharing, from, ids } =
        app.inspect(Arc::clone(&state), inspect).await?.map_err(ApiError::from)?;
    let measure = async |node: &Name| {
        let mut total = VolumeSize { size: Bytes::default(), free: Bytes::default() };
        for id in &ids {
            let agent = AgentClient::of(app, &state, node)?;
            let VolumeSize { size, free } =
                agent.json(&format!("/v1/volumes/{id}"), RESPONSE_TIMEOUT, MAX_RESPONSE_BYTES).await?;
            total = VolumeSize { size: Bytes::new(total.size.get().saturating_add(size.get())), free };
        }
        Ok::<_, ApiError>(total)
    };
    let (here, there) = futures_util::future::try_join(measure(&from), measure(node)).await?;
    let has_copy = state.standby_of(owner).is_some_and(|(_, standby)| standby.node == *node);
    if there.free <= here.size && !has_copy {
        let message = format!("the volumes of {owner} need {}, but {node} has only {} free", here.size, there.free);
        return Err(ApiError::new(ErrorCode::Conflict, message));
    }
    Ok(VolumeMovePreview {
        schema: SCHEMA,
        from,
        size: if has_copy { Bytes::default() } else { here.size },
        free: there.free,
        runs,
        sharing,
    })
}
