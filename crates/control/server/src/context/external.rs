//! Requests to external services: collectors, Prometheus, webhooks and identity providers.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_api::SecretValue;
use icefield_client::{Http, HttpOptions, read_body, send_untrusted};
use icefield_cluster::state::SecretId;
use icefield_pki::public_config;
use icefield_spec::{HttpEndpoint, SecretName};
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use super::Context;

/// The total request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An error from an external request. It omits the response body, which may echo a secret or come from an internal port (SSRF).
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExternalError {
    #[error("unexpected HTTP status {0}")]
    Status(StatusCode),
    #[error("request timed out")]
    Slow,
    #[error("unexpected response")]
    Unexpected,
    #[error("secret {0} is missing or invalid; set it with `icefield secret set {0}`")]
    Secret(SecretName),
    #[error("{0}")]
    Other(String),
}

impl ExternalError {
    pub(crate) fn other(cause: impl ToString) -> Self {
        Self::Other(cause.to_string())
    }
}

impl From<reqwest::Error> for ExternalError {
    fn from(error: reqwest::Error) -> Self {
        let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().map(ToString::to_string);
        if error.is_timeout() {
            Self::Slow
        } else {
            Self::Other(cause.unwrap_or_else(|| error.without_url().to_string()))
        }
    }
}

/// The HTTP clients for services outside the cluster. They follow no redirects, because headers may hold secrets.
pub(crate) struct ExternalClients {
    authorities: PathBuf,
    /// The plain HTTP and TLS clients, lazily initialized.
    clients: [OnceCell<Http>; 2],
}

impl ExternalClients {
    pub(crate) fn new(authorities: &Path) -> Self {
        Self { authorities: authorities.into(), clients: Default::default() }
    }

    /// Returns a request builder.
    pub(crate) async fn request(&self, method: Method, url: &str) -> Result<RequestBuilder, ExternalError> {
        let is_secure = url.starts_with("https:");
        let http = self.clients[usize::from(is_secure)].get_or_try_init(async || {
            let failed = |error: String| {
                ExternalError::Other(format!("cannot load CA certificates ({}: {error})", self.authorities.display()))
            };
            let mut tls = None;
            if is_secure {
                let text =
                    tokio::fs::read_to_string(&self.authorities).await.map_err(|error| failed(error.to_string()))?;
                tls = Some(public_config(&text).map_err(|error| failed(error.to_string()))?);
            }
            Ok::<_, ExternalError>(Http::new(
                HttpOptions { connect: REQUEST_TIMEOUT / 2, ..HttpOptions::default() },
                tls,
            ))
        });
        Ok(http.await?.client().request(method, url).timeout(REQUEST_TIMEOUT))
    }

    /// Returns a request builder with the headers of `endpoint`.
    pub(crate) async fn request_to(
        &self,
        context: &Context,
        endpoint: &HttpEndpoint,
        method: Method,
        url: &str,
    ) -> Result<RequestBuilder, ExternalError> {
        let request = self.request(method, url).await?;
        let mut request = endpoint.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        for (header, name) in &endpoint.secret_headers {
            let value = HeaderValue::from_bytes(secret(context, name).await?.reveal().trim_ascii());
            let mut value = value.map_err(|_| ExternalError::Secret(name.clone()))?;
            value.set_sensitive(true);
            request = request.header(header, value);
        }
        Ok(request)
    }

    /// Sends JSON with the headers of `endpoint`.
    pub(crate) async fn post(
        &self,
        context: &Context,
        endpoint: &HttpEndpoint,
        url: &str,
        json: Vec<u8>,
    ) -> Result<(), ExternalError> {
        let request = self.request_to(context, endpoint, Method::POST, url).await?;
        let response = send_untrusted(request.header(CONTENT_TYPE, "application/json").body(json)).await?;
        let status = response.status();
        // With its body read, the connection can be used again.
        let _ = read_body(response, 4 << 10).await;
        if status.is_success() { Ok(()) } else { Err(ExternalError::Status(status)) }
    }
}

/// Sends a request, and reads a response of at most a megabyte.
pub(crate) async fn read_json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, ExternalError> {
    let response = send_untrusted(request).await?;
    if !response.status().is_success() {
        return Err(ExternalError::Status(response.status()));
    }
    serde_json::from_slice(&read_body(response, 1 << 20).await?).map_err(|_| ExternalError::Unexpected)
}

/// Returns the newest value of a secret without a namespace.
pub(crate) async fn secret(context: &Context, name: &SecretName) -> Result<SecretValue, ExternalError> {
    let state = context.group.state().await;
    let id = SecretId { namespace: None, name: name.clone() };
    let open =
        || context.vault.cluster_key(&state).ok()??.open(&id.to_string(), &state.secrets.newest(&id)?.1.sealed).ok();
    open().ok_or_else(|| ExternalError::Secret(name.clone()))
}

/// Returns the URL at which a collector takes a `signal`: `metrics` or `traces`.
pub(crate) fn collector_url(endpoint: &HttpEndpoint, signal: &str) -> String {
    format!("{}/v1/{signal}", endpoint.url.trim_end_matches('/').trim_end_matches("/v1/logs"))
}
