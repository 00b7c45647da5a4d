//! A node as the target of backups. It serves the repositories in `backups/` with [`icefield_restic::rest`].
//!
//! Other nodes get the access that the node config grants them, which never includes deleting. They open all connections, so they may be
//! behind NAT. The leader deletes the expired snapshots.

#[cfg(test)]
mod system;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use axum::{Extension, Router};
use icefield_api::{ErrorCode, SERVER_REPOSITORIES_PATH};
use icefield_plan::{RepositoryAccess, RepositoryId};
use icefield_restic::rest::{Access, RestPath, RestRequest, Store, StoreError, respond};
use icefield_runtime::data::DataDir;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::tasks::{blocking, create_private_directory};
use crate::api::error_response;
use crate::volumes::routes::RequestingNode;

/// The path of all repositories in the agent's API for other nodes.
pub(super) const PATH_PREFIX: &str = "/v1/backup-repositories/";

/// The maximum number of requests that are handled at once. Each takes a thread.
const MAX_REQUESTS: usize = 32;

type RepositoryGrants = BTreeMap<RepositoryId, BTreeMap<Name, RepositoryAccess>>;

/// Serves the repositories on this node to the servers, and to the nodes that its node config names.
#[derive(Debug, Clone)]
pub(crate) struct NodeTargetServer {
    directory: PathBuf,
    grants: Arc<Mutex<RepositoryGrants>>,
    requests: Arc<Semaphore>,
}

impl NodeTargetServer {
    /// Creates a server without grants.
    pub(crate) fn new(dirs: &DataDir) -> Self {
        let requests = Arc::new(Semaphore::new(MAX_REQUESTS));
        Self { directory: dirs.backup_repositories(), grants: Arc::default(), requests }
    }

    pub(crate) fn set_grants(&self, grants: &RepositoryGrants) {
        self.grants.lock().clone_from(grants);
    }

    /// Returns the routes for other nodes.
    pub(crate) fn peer_routes(&self) -> Router {
        Router::new().route(&format!("{PATH_PREFIX}{{*path}}"), any(serve_node)).with_state(self.clone())
    }

    /// Returns the routes for servers.
    pub(crate) fn server_routes(&self) -> Router {
        Router::new().route(&format!("{SERVER_REPOSITORIES_PATH}{{*path}}"), any(serve_server)).with_state(self.clone())
    }

    fn access(&self, id: RepositoryId, node: Option<&Name>) -> Option<Access> {
        let grants = self.grants.lock();
        let nodes = grants.get(&id)?;
        // In a cluster without certificates, all nodes have the same token.
        node.map_or_else(|| nodes.values().max(), |node| nodes.get(node)).copied().map(Access::from)
    }

    async fn serve(&self, path: &str, request: Request, access: impl Fn(RepositoryId) -> Option<Access>) -> Response {
        let parsed = path.split_once('/').and_then(|(id, path)| Some((id.parse().ok()?, RestPath::parse(path)?)));
        let Some((id, path)) = parsed else { return StatusCode::BAD_REQUEST.into_response() };
        let Some(access) = access(id) else {
            return error_response(ErrorCode::Forbidden, "the requesting node has no task for this repository");
        };
        let _permit = self.requests.acquire().await;
        let (head, body) = request.into_parts();
        if head.method == Method::POST {
            let directory = self.directory.clone();
            if let Err(failure) = blocking("create backups/", move || create_private_directory(&directory)).await {
                return StoreError::Transient(failure).into_response();
            }
        }
        let store = Arc::new(Store::in_directory(&self.directory, id));
        respond(store, access, RestRequest::new(head.method, path, &head.headers, body)).await.unwrap_or_else(|refusal| {
            tracing::warn!(throttled = true, repository = %id, %refusal, "refused a request for a backup repository");
            error_response(ErrorCode::Forbidden, refusal.to_string())
        })
    }
}

async fn serve_node(
    State(server): State<NodeTargetServer>,
    Extension(RequestingNode(node)): Extension<RequestingNode>,
    Path(path): Path<String>,
    request: Request,
) -> Response {
    server.serve(&path, request, |id| server.access(id, node.as_ref())).await
}

async fn serve_server(State(server): State<NodeTargetServer>, Path(path): Path<String>, request: Request) -> Response {
    server.serve(&path, request, |_| Some(Access::Full)).await
}
