use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use icefield_api::{ErrorBody, ErrorCode, PackageProgress, SCHEMA};
use icefield_cache::{MAX_PACKAGE_SIZE, PathHash, ReceiveError, StoreDir, StorePath};
use icefield_cluster::State as Agreed;
use icefield_spec::{Container, Name, Problem, Problems, Quota, Revision, Spec};
use serde::Deserialize;
use tokio_util::io::ReaderStream;

use crate::blocking::blocking;
use crate::context::Streaming;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::watch::query;

/// The number of bytes that are read from a package at a time.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PartQuery {
    at: u64,
    size: u64,
}

/// Stores the next chunk of a package upload, and replicates the package once it is complete.
pub(crate) async fn receive(
    State(app): State<Arc<App>>,
    sender: Sender,
    Path(package): Path<String>,
    uri: Uri,
    part: Bytes,
) -> Result<Json<PackageProgress>, ApiError> {
    let position @ PartQuery { size, .. } = query(&uri)?;
    let path: StorePath =
        package.parse().map_err(|_| ApiError::invalid(format!("invalid package name {package:?}")))?;
    let hash = path.hash();
    let state = app.group.state().await;
    let shared = Arc::clone(&app);
    let received = blocking(move || store_part(&shared, &state, &sender, &path, &position, &part)).await??;
    let stored = received == size && app.packages.is_stored(hash).await;
    Ok(Json(PackageProgress { schema: SCHEMA, received, stored }))
}

/// Stores a part within the sender's quota, and returns the number of bytes that the sender need not send.
fn store_part(
    app: &App,
    state: &Agreed,
    sender: &Sender,
    path: &StorePath,
    &PartQuery { at, size }: &PartQuery,
    part: &[u8],
) -> Result<u64, ApiError> {
    let packages = app.packages.packages();
    let tenant = sender.caller.namespaces();
    if tenant.is_empty() {
        return Ok(packages.receive(path, size, at, part)?);
    }
    let name = path.to_string();
    let used = used_by(state, sender);
    if used.contains(name.as_str()) {
        return Ok(packages.receive(path, size, at, part)?);
    }
    let size_of = |name: &str| Some(packages.open_nar(&name.parse().ok()?).ok()??.1);
    let used = used.into_iter().map(|name| (name, size_of(name).unwrap_or(0))).collect();
    let now = app.clock.now();
    let charged = app.packages.uploads().charge(
        &tenant,
        (&name, size.min(MAX_PACKAGE_SIZE)),
        &used,
        storage_quota(state, &tenant),
        now,
    );
    charged.map_err(|error| ApiError::new(ErrorCode::TooLarge, error.to_string()))?;
    let was_sent = app.packages.uploads().is_complete(&tenant, &name);
    let received = if was_sent {
        packages.receive(path, size, at, part)?
    } else {
        packages.receive_from(&format!("-{}", Revision::of(&tenant)), path, size, at, part)?
    };
    if received == size {
        app.packages.uploads().complete(&tenant, &name, now);
    }
    Ok(received)
}

/// Returns the package storage quota of a tenant with these namespaces.
pub(crate) fn storage_quota(state: &Agreed, tenant: &BTreeSet<Name>) -> icefield_spec::Bytes {
    let declared = |team| state.spec.as_ref()?.namespaces.get::<Name>(team)?.packages;
    let each = tenant.iter().map(|team| declared(team).unwrap_or(Quota::DEFAULT_PACKAGES).get());
    icefield_spec::Bytes::new(each.fold(0, u64::saturating_add))
}

/// Returns the names of the packages that the sender's namespaces use.
fn used_by<'a>(state: &'a Agreed, sender: &Sender) -> BTreeSet<&'a str> {
    state.used_packages().filter(|(user, _)| sender.scope(state).has(user)).map(|(_, path)| path.base_name()).collect()
}

/// Rejects a tenant's spec with a package that the tenant neither uses nor has sent: it may be another's private image.
pub(crate) fn check_ownership(app: &App, state: &Agreed, sender: &Sender, spec: &Spec) -> Result<(), ApiError> {
    let tenant = sender.caller.namespaces();
    if tenant.is_empty() {
        return Ok(());
    }
    let used = used_by(state, sender);
    super::closure_cache::check_ownership(state, sender, spec)?;
    for (user, path) in spec.package_uses().filter(|(user, _)| sender.scope(state).has(user)) {
        if !used.contains(path.base_name()) && !app.packages.uploads().is_complete(&tenant, path.base_name()) {
            let message = format!(
                "{user} needs the package {}, which you have not uploaded to the current leader; apply or push again",
                path.short()
            );
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
    }
    Ok(())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct InfoQuery {
    /// True to fetch a missing package from peer servers.
    #[serde(default)]
    fetch: bool,
    /// Tells [`crate::http::peer::dispatch`] that this server is meant, and not the leader.
    #[serde(default, rename = "stale")]
    _stale: bool,
}

/// Returns the narinfo of a package.
pub(crate) async fn info(
    State(app): State<Arc<App>>,
    Path(file): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let InfoQuery { fetch, .. } = query(&uri)?;
    let hash = file.strip_suffix(".narinfo").and_then(|hash| hash.parse::<PathHash>().ok());
    let hash = hash.ok_or_else(|| ApiError::not_found(format!("invalid package file name {file:?}")))?;
    if fetch {
        app.packages.obtain(hash).await;
    }
    let packages = app.packages.packages().clone();
    let text = blocking(move || packages.narinfo(hash)).await?.map_err(unreadable)?;
    text.map(IntoResponse::into_response).ok_or_else(|| ApiError::not_found("package not found on this server"))
}

/// Returns the files of a package as a NAR.
pub(crate) async fn files(State(app): State<Arc<App>>, Path(file): Path<String>) -> Result<Response, ApiError> {
    let packages = app.packages.packages().clone();
    let nar = blocking(move || packages.nar(&file)).await?.map_err(unreadable)?;
    let (nar, _) = nar.ok_or_else(|| ApiError::not_found("package not found on this server"))?;
    let chunks = ReaderStream::with_capacity(tokio::fs::File::from_std(nar), CHUNK_BYTES);
    let mut response = Response::new(Body::from_stream(chunks));
    response.extensions_mut().insert(Streaming);
    Ok(response)
}

/// Returns an error for each service and job whose files have not been uploaded.
pub(crate) fn missing_upload_errors(spec: &Spec) -> Problems {
    let services = spec.services.iter().map(|(name, service)| ("services", name, &service.unit.run));
    let jobs = spec.jobs.iter().map(|(name, job)| ("jobs", name, &job.unit.run));
    let mut problems = Problems::default();
    for (field, name, run) in services.chain(jobs) {
        let lacks_image = run.containers().any(Container::lacks_image);
        if lacks_image || run.packages().iter().any(|package| package.stored().is_none()) {
            let problem = Problem::new(
                format!("{field}.{name}.run"),
                "the workload's files have not been uploaded to the cluster",
            );
            problems.add(problem.help("upload the files with `icefield apply FILE`"));
        }
    }
    problems
}

/// Rejects a spec with new packages that are not on a quorum of servers.
pub(crate) async fn check_stored(app: &App, spec: &Spec) -> Result<(), ApiError> {
    let new: Vec<icefield_spec::StorePath> = {
        let state = app.group.state().await;
        let known = state.packages();
        spec.packages().into_iter().filter(|path| !known.contains(path)).cloned().collect()
    };
    for path in new {
        let parsed = StoreDir::packages().path(path.as_str());
        let hash = parsed.map_err(|error| ApiError::invalid(error.to_string()))?.hash();
        if !app.packages.is_stored(hash).await {
            let short = path.short();
            let message = format!(
                "package {short} is not stored on a quorum of servers; upload it with `icefield apply FILE`, and check which \
                 servers are reachable with `icefield cluster member list`"
            );
            return Err(ErrorBody::new(ErrorCode::Conflict, message).into());
        }
    }
    Ok(())
}

pub(crate) fn unreadable(error: std::io::Error) -> ApiError {
    tracing::error!(%error, "cannot read a package");
    ApiError::new(ErrorCode::Internal, "cannot read the package; see the server log")
}

impl From<ReceiveError> for ApiError {
    fn from(error: ReceiveError) -> Self {
        let code = match &error {
            ReceiveError::TooLarge(_) => ErrorCode::TooLarge,
            ReceiveError::HashMismatch(_) => ErrorCode::Invalid,
            ReceiveError::Full { .. } => ErrorCode::ReadOnly,
            ReceiveError::Io(error) => {
                tracing::error!(%error, "cannot store a package");
                ErrorCode::Internal
            }
        };
        Self::new(code, error.to_string())
    }
}
