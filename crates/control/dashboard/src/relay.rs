//! A local proxy that serves a cluster's dashboard on the user's machine.
//!
//! No browser trusts a cluster's CA, and none should. So this serves the page on a loopback port, and forwards its requests with the user's
//! credentials. The page gets its own token, valid only while the proxy runs.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use hyper_util::service::TowerToHyperService;
use icefield_api::{ErrorBody, ErrorCode, authorize_local};
use icefield_client::Client;
use icefield_listen::{ConnectionSlot, Host, HttpService, Limits, NewClient, Security};
use icefield_pki::LocalToken;
use tokio::net::TcpListener;

const LIMITS: Limits = Limits {
    connections: 256,
    authentication_timeout: Duration::from_secs(10),
    head_timeout: Duration::from_secs(30),
    head_bytes: 32 << 10,
    headers: 64,
    buffer: 32 << 10,
    write_timeout: Duration::from_secs(30),
    http2: None,
};
/// The largest body of a request, in bytes.
const MAX_BODY_BYTES: usize = 64 << 20;

/// Serves the dashboard of the cluster of `client` to those who have `token`, until it is cancelled.
pub async fn serve_relay(listener: TcpListener, client: Client, token: LocalToken) {
    let host = Arc::new(RelayHost { client, token, pages: crate::pages() });
    icefield_listen::serve(listener, Security::Plain, LIMITS, host, std::future::pending()).await;
}

struct RelayHost {
    client: Client,
    token: LocalToken,
    pages: Router,
}

impl Host for RelayHost {
    type Body = Body;

    fn accept(&self, NewClient { slot, .. }: NewClient) -> Option<impl HttpService<Body> + use<>> {
        let connection = (self.client.clone(), self.token.clone(), slot);
        Some(TowerToHyperService::new(self.pages.clone().route("/v1/{*path}", any(relay).with_state(connection))))
    }
}

async fn relay(
    State((client, token, slot)): State<(Client, LocalToken, Arc<ConnectionSlot>)>,
    request: Request,
) -> Response {
    let answered = async {
        authorize_local(&token, request.headers())?;
        slot.authenticate(None).map_err(|_| ErrorBody::new(ErrorCode::Overloaded, "too many connections"))?;
        let (head, body) = request.into_parts();
        let body = to_bytes(body, MAX_BODY_BYTES)
            .await
            .map_err(|error| ErrorBody::new(ErrorCode::TooLarge, error.to_string()))?;
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        client
            .forward(head.method.clone(), path, body)
            .await
            .map_err(|error| ErrorBody::new(ErrorCode::Unavailable, error.to_string()))
    };
    match answered.await {
        // The page reads each response by the type that it expects. No response may count as a page of this origin.
        Ok(response) => {
            let headers = [(CONTENT_TYPE, "text/plain; charset=utf-8"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
            (response.status(), headers, Body::from_stream(response.bytes_stream())).into_response()
        }
        Err(error) => {
            (StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::BAD_GATEWAY), Json(error)).into_response()
        }
    }
}
