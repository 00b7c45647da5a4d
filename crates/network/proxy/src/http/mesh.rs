//! Request handling in the mesh proxy. Only hop-by-hop headers are changed.

use std::sync::Arc;

use hyper::body::Body as _;
use hyper::header::{CONNECTION, HOST, HeaderValue};
use hyper::{Method, Request, Response, Uri, Version};

use super::body::{Content, RequestBody};
use super::connection::{Connection, Role};
use super::http1::close_after;
use super::incoming::IncomingBody;
use super::rejection::Rejection;
use super::upgrade::Upgrade;
use super::upstream::{self, FAILURE_HEADER, Upstream};
use super::{headers, target};
use crate::mesh::CONFIG_LAG_TIMEOUT;
use crate::table::Table;

/// Handles a request on a mesh connection.
pub(super) async fn respond(
    connection: &Arc<Connection>,
    mut table: Arc<Table>,
    mut request: Box<Request<IncomingBody>>,
) -> Result<Response<Content>, Rejection> {
    if let Role::Outbound { target, .. } = connection.role
        && table.mesh.replicas_at(target).is_none()
    {
        // The caller may have discovered the first replica just before the proxy did.
        let listed = connection.proxy.table.until(|table| table.mesh.replicas_at(target).map(drop));
        // After a timeout, the lookup below rejects the request.
        let _ = Box::pin(tokio::time::timeout(CONFIG_LAG_TIMEOUT / 4, listed)).await;
        table = connection.proxy.table();
    }
    let mesh = &table.mesh;
    let (balancer, caller) = match &connection.role {
        Role::Outbound { caller, target } => {
            let caller = caller.as_ref().and_then(|caller| mesh.identity(caller)).ok_or(Rejection::UnknownCaller)?;
            (mesh.replicas_at(*target), Some(Arc::clone(caller)))
        }
        Role::Inbound(call) => {
            let method = request.method().as_str();
            let path = request.uri().path();
            let replica = call.replica(mesh);
            if replica.is_some()
                && !call.admits(&connection.proxy, mesh, (method, path), target::normalized_path(path).as_deref())
            {
                return Err(Rejection::Denied);
            }
            (replica, None)
        }
        Role::Gateway => (None, None),
    };
    let balancer = balancer.cloned().unwrap_or_default();
    // A slow request must not keep an old table in memory.
    drop(table);
    let upgrade = Upgrade::take(&mut request);
    let is_last =
        !request.body().is_end_stream() && request.headers().get(CONNECTION).is_some_and(|value| value == "close");
    let mut request = rewrite(*request, caller.is_some())?;
    // A gateway sends this against request smuggling, so it must reach the replica.
    if is_last {
        close_after(&mut request);
    }
    let upstream =
        Upstream { balancer: &balancer, caller: caller.as_deref(), timeout: None, propagates_timeout: false };
    match upstream.forward(connection, request, upgrade).await {
        // The caller's proxy decides if another replica gets the request.
        Err(rejection @ (Rejection::Unreachable | Rejection::BadResponse)) if caller.is_none() => {
            let mut response = rejection.into_response();
            response.headers_mut().insert(FAILURE_HEADER, HeaderValue::from_static("true"));
            Ok(response)
        }
        respond => respond,
    }
}

/// Builds the request for the next hop. With `buffer_for_retry`, a short body is buffered for retries.
fn rewrite(request: Request<IncomingBody>, buffer_for_retry: bool) -> Result<Box<Request<RequestBody>>, Rejection> {
    let (mut head, body) = request.into_parts();
    if head.method == Method::CONNECT {
        return Err(Rejection::Malformed);
    }
    let target = head.uri.path_and_query().cloned().ok_or(Rejection::Malformed)?;
    headers::remove_hop_by_hop_of_request(&mut head.headers);
    if let Some(authority) = head.uri.authority() {
        headers::set(&mut head.headers, HOST, authority.as_str());
    }
    let is_http2 = head.version == Version::HTTP_2;
    upstream::build_request(head, Uri::from(target), RequestBody::new(body, u64::MAX, buffer_for_retry), is_http2)
}
