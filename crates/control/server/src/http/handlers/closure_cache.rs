//! The cluster's Nix binary cache. Nodes trust whatever is published here, so publishing is equivalent to signing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use icefield_api::{ClosureManifest, ClosureProgress, ErrorCode, SCHEMA};
use icefield_cache::{NarInfo, StoreDir, manifest_narinfos};
use icefield_cluster::state::CachedClosure;
use icefield_cluster::{Command, State as Agreed};
use icefield_spec::{Bytes, Name, Spec, StorePath};

use super::packages::{storage_quota, unreadable};
use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::guard::is_server;
use crate::http::auth::sender::Sender;
use crate::http::write::JsonWrite;

/// The number of packages that the other servers are asked for at a time.
const CONCURRENT_CHECKS: usize = 8;

/// The maximum number of closures of one tenant.
const MAX_CLOSURES: usize = 500;

/// Publishes a closure if a quorum of servers has all of its paths, and else lists the missing ones.
pub(crate) async fn publish(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<ClosureManifest>,
) -> Result<Json<ClosureProgress>, ApiError> {
    let state = app.state().await?;
    let tenants = sender.caller.namespaces();
    // Anybody could claim the input-addressed path of glibc. A git endpoint forwards only content-addressed paths.
    if !tenants.is_empty() && !is_server(&app, &state, &sender.presented) {
        let message = "a namespace-scoped token cannot upload to the cluster's Nix cache; deploy with `git push`";
        return Err(ApiError::new(ErrorCode::Forbidden, message));
    }
    let manifest: ClosureManifest = body.parse().await?;
    let narinfos = manifest_narinfos(&manifest).map_err(|error| ApiError::invalid(error.to_string()))?;

    check_quota(&app, &state, &tenants, &manifest).await?;

    let root = manifest.root.clone();
    let was_published = find(&app, &state, &root).await?.as_ref() == Some(&manifest);
    let checks = stream::iter(narinfos).map(|info| missing(&app, info, was_published)).buffered(CONCURRENT_CHECKS);
    let missing: Vec<StorePath> = checks.filter_map(std::future::ready).collect().await;
    if missing.is_empty() {
        let packages = app.packages.packages().clone();
        let package = blocking(move || packages.pack_manifest(&manifest)).await?.map_err(unreadable)?;
        if !app.packages.is_stored(package.hash()).await {
            return Err(ApiError::new(
                ErrorCode::Conflict,
                "the manifest has not been replicated to a quorum of servers; try again",
            ));
        }
        let manifest = StoreDir::packages().join(&package).parse().expect("a package has a valid path");
        let closure = CachedClosure { manifest, tenants, published: app.clock.now() };
        app.change(&write, Command::Closure { root, closure }).await?;
    }
    Ok(Json(ClosureProgress { schema: SCHEMA, missing }))
}

/// Returns the path that `info` describes, unless it is stored. All servers fetch what has been published.
async fn missing(app: &App, info: NarInfo, was_published: bool) -> Option<StorePath> {
    let hash = info.package().hash();
    if app.packages.packages().has(hash) && (was_published || app.packages.is_stored(hash).await) {
        return None;
    }
    info.store_dir.join(&info.path).parse().ok()
}

async fn check_quota(
    app: &App,
    state: &Agreed,
    tenants: &BTreeSet<Name>,
    new: &ClosureManifest,
) -> Result<(), ApiError> {
    if tenants.is_empty() {
        return Ok(());
    }
    let own: Vec<StorePath> = state
        .live_closures(app.clock.now())
        .filter(|(_, one)| !one.tenants.is_disjoint(tenants))
        .map(|(root, _)| root.clone())
        .collect();
    if own.contains(&new.root) {
        return Ok(());
    }
    let mut paths: BTreeMap<_, _> = new.paths.clone();
    for root in &own {
        paths.extend(find(app, state, root).await?.into_iter().flat_map(|manifest| manifest.paths));
    }
    let size = Bytes::new(paths.values().map(|path| path.nar_size).fold(0, u64::saturating_add));
    let quota = storage_quota(state, tenants);
    if size > quota || own.len() >= MAX_CLOSURES {
        let message = format!(
            "quota exceeded: your team would have {} Nix closures totalling {size}; the limits are {MAX_CLOSURES} closures and \
             {quota}, set by namespace(packages = …)",
            own.len() + 1
        );
        return Err(ApiError::new(ErrorCode::TooLarge, message));
    }
    Ok(())
}

/// Returns the manifest of a closure.
pub(crate) async fn manifest(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
) -> Result<Json<ClosureManifest>, ApiError> {
    let absent = || ApiError::not_found(format!("closure {name:?} not found in the cluster's cache"));
    let state = app.group.state().await;
    let root = state.closures.keys().find(|root| root.base_name() == name).ok_or_else(absent)?;
    find(&app, &state, root).await?.map(Json).ok_or_else(absent)
}

/// Returns a file of Nix's binary cache protocol, other than a NAR.
pub(crate) async fn substituter_file(
    State(app): State<Arc<App>>,
    Path(file): Path<String>,
) -> Result<Response, ApiError> {
    if file == "nix-cache-info" {
        // Nix prefers cache.nixos.org, whose priority is 40. Its NARs are compressed, and cost the servers nothing.
        return Ok("WantMassQuery: 1\nPriority: 50\n".into_response());
    }
    let absent = || ApiError::not_found(format!("{file:?} not found in the cluster's cache"));
    let hash = file.strip_suffix(".narinfo").and_then(|hash| hash.parse().ok()).ok_or_else(absent)?;
    let info = app.packages.find_store_path(hash).await.map_err(unreadable)?.ok_or_else(absent)?;
    Ok(info.into_response())
}

pub(crate) async fn find(app: &App, state: &Agreed, root: &StorePath) -> Result<Option<ClosureManifest>, ApiError> {
    let Some(closure) = state.closures.get(root) else { return Ok(None) };
    app.packages.manifest(&closure.manifest).await.map_err(unreadable)
}

/// Rejects a tenant's spec with a closure that only others have published: running it would reveal it.
pub(crate) fn check_ownership(state: &Agreed, sender: &Sender, spec: &Spec) -> Result<(), ApiError> {
    let tenants = sender.caller.namespaces();
    let scope = sender.scope(state);
    let used: BTreeSet<_> =
        state.kept_units().filter(|(user, _)| scope.has(user)).flat_map(|(_, unit)| unit.run.paths()).collect();
    let is_foreign = |root: &&StorePath| {
        !used.contains(root) && state.closures.get(*root).is_some_and(|one| one.tenants.is_disjoint(&tenants))
    };
    for (user, unit) in spec.units().filter(|(user, _)| scope.has(user)) {
        if let Some(root) = unit.run.paths().find(is_foreign) {
            let message =
                format!("{user} needs {}, which your team has not built; deploy with `git push`", root.short());
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
    }
    Ok(())
}
