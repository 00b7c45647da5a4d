use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{EndpointChanges, EndpointCursor, EndpointWatch, ErrorCode, ServiceEndpoints};
use icefield_cluster::{EncodedEndpointUpdate, EndpointCatalog, view};
use icefield_raft::Leader;
use serde::Deserialize;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::names::named;
use crate::http::reading::{Read, ReadResponse};
use crate::http::watch::{MAX_WAIT, Watch, query};

/// The timeout for the first catalog, which is only made once somebody asks for it.
const FIRST_CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the endpoints of a service's healthy replicas.
pub(crate) async fn of_service(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<ServiceEndpoints>, ApiError> {
    let watch: Watch = query(&uri)?;
    let read = Read::new(&app, watch.stale).await?;
    let service = named(&read.state, &service, &sender.author.namespaces)?;
    let absent = || ApiError::not_found(format!("service {service} not found"));
    if !read.state.services.contains_key(&service) {
        return Err(absent());
    }
    if let Some(after) = watch.after()
        && read.stale.is_none()
    {
        let has_changed =
            |catalog: &EndpointCatalog| catalog.index_of(service.as_str()).is_some_and(|index| index > after);
        let catalog = until(&app, watch.longest(), has_changed).await?;
        return Ok(read.respond(catalog.service(service.as_str()).ok_or_else(absent)?));
    }
    // A request that does not wait gets the current endpoints, not those that were last sent to watches.
    let index =
        app.relay.catalog_updater.subscribe().borrow().as_ref().and_then(|catalog| catalog.index_of(service.as_str()));
    let inspect = move |state: &_, seen: Option<&_>| seen.map(|seen| view::endpoints(state, seen, &service));
    match app.inspect(Arc::clone(&read.state), inspect).await? {
        Some(endpoints) => Ok(read.respond(ServiceEndpoints { index: index.unwrap_or(0), endpoints })),
        None if read.stale.is_some() => {
            let message = "only the leader knows which replicas are healthy; retry without stale=true";
            Err(ApiError::new(ErrorCode::Conflict, message))
        }
        None => Err(ApiError::not_leader()),
    }
}

/// Waits for changes of the endpoints that an agent or another server follows.
pub(crate) async fn watch(
    State(app): State<Arc<App>>,
    body: JsonBody<EndpointWatch>,
) -> Result<Json<EncodedEndpointUpdate>, ApiError> {
    let watch = body.parse_throttled(&app.compute_limit).await?;
    app.relay.endpoints.watch(&app.relay, watch).await.map(Json)
}

/// The query of a watch of all endpoints.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    after: Option<u64>,
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    wait: u64,
}

/// Returns the endpoints of all services, or only those that have changed.
pub(crate) async fn all(State(app): State<Arc<App>>, uri: Uri) -> Result<Json<EndpointChanges>, ApiError> {
    let Changes { after, epoch, wait } = query(&uri)?;
    let known = after.map(|index| EndpointCursor { epoch, index });
    Read::new(&app, false).await?;
    let longest = Duration::from_millis(wait).min(MAX_WAIT);
    let catalog = until(&app, longest, |catalog| catalog.has_changed(known)).await?;
    Ok(Json(catalog.since(known)))
}

/// Waits until `has_changed` accepts the catalog, but no longer than `longest`, and returns the catalog.
async fn until(
    app: &App,
    longest: Duration,
    has_changed: impl Fn(&EndpointCatalog) -> bool,
) -> Result<Arc<EndpointCatalog>, ApiError> {
    let first = Instant::now() + FIRST_CATALOG_TIMEOUT;
    let until = Instant::now() + longest;
    let mut catalogs = app.relay.catalog_updater.subscribe();
    let mut leader = app.group.leader();
    let mut shutdown_signal = app.shutdown_signal.clone();
    loop {
        let catalog = catalogs.borrow_and_update().clone();
        let deadline = match catalog {
            Some(catalog) if has_changed(&catalog) || Instant::now() >= until => return Ok(catalog),
            Some(_) => until,
            None if Instant::now() >= first => return Err(ApiError::not_leader()),
            None => first,
        };
        tokio::select! {
            _ = catalogs.changed() => {}
            _ = leader.wait_for(|leader| !matches!(leader, Leader::Me(_))) => return Err(ApiError::not_leader()),
            _ = shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal) => return Err(ApiError::shutting_down()),
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
}
