use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::Method;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::unfold;
use icefield_api::{AgentUrl, ErrorBody, ErrorCode, Line, TIMESTAMPED_LOG};
use icefield_client::{read_body, send_untrusted};
use icefield_cluster::State;
use icefield_spec::Name;
use serde::de::DeserializeOwned;

use super::Context;
use crate::blocking::blocking;
use crate::error::ApiError;

/// A client that calls a node's agent on behalf of users.
///
/// A node may be compromised. So only the requested content of its responses is forwarded: a log as plain text, or a value of the expected
/// type. The status, the headers and the redirects of its responses are not.
pub(crate) struct AgentClient {
    node: Name,
    url: AgentUrl,
    http: reqwest::Client,
}

/// The maximum size of an error response, in bytes.
const MAX_ERROR: usize = 16 << 10;
/// The idle timeout within a response, unless a log is followed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

impl AgentClient {
    /// Finds the agent of `node`.
    ///
    /// # Errors
    /// The agent has not been seen yet, or has not registered a URL at which it can be asked.
    pub(crate) fn of(context: &Context, state: &State, node: &Name) -> Result<Self, ApiError> {
        if !state.nodes.contains_key(node) {
            return Err(ApiError::not_found(format!("node {node} not found, or its agent has not registered yet")));
        }
        let url = state.agent_url(node).filter(|url| url.is_secure() == context.keyring.is_some());
        let url = url.ok_or_else(|| {
            let message =
                format!("the agent on node {node} has no URL that this server can reach; see `icefield node list`");
            ApiError::new(ErrorCode::Conflict, message)
        })?;
        Ok(Self { node: node.clone(), url, http: context.agent(node) })
    }

    /// Returns a replica's log. The response must start within `time_limit`. After that, an idle timeout applies unless the log is
    /// followed.
    pub(crate) async fn log(&self, path: &str, time_limit: Duration, follow: bool) -> Result<Response, ApiError> {
        let agent_response = self.get(path, time_limit).await?;
        let has_times = agent_response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == TIMESTAMPED_LOG);
        let kind = if has_times { TIMESTAMPED_LOG } else { "text/plain; charset=utf-8" };
        let body = unfold(Some(agent_response), move |agent_response| async move {
            let mut agent_response = agent_response?;
            let chunk = match follow {
                true => agent_response.chunk().await.map_err(io::Error::other),
                false => match tokio::time::timeout(IDLE_TIMEOUT, agent_response.chunk()).await {
                    Ok(chunk) => chunk.map_err(io::Error::other),
                    Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out reading from the agent")),
                },
            };
            match chunk {
                Ok(Some(chunk)) => Some((Ok(chunk), Some(agent_response))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        });
        // Browsers must not show the log as a web page, whatever it contains.
        let headers = [(CONTENT_TYPE, kind), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
        let mut response = (headers, Body::from_stream(body)).into_response();
        response.extensions_mut().insert(Streaming);
        Ok(response)
    }

    /// Fetches JSON from the agent. The headers and the body must each arrive within `time_limit`, and the body may have at most `max`
    /// bytes.
    pub(crate) async fn json<T>(&self, path: &str, time_limit: Duration, max: usize) -> Result<T, ApiError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let body = self.bytes(path, time_limit, max).await?;
        blocking(move || serde_json::from_slice(&body)).await?.map_err(|_| self.unreadable())
    }

    /// Like [`Self::json`], but returns the raw body.
    pub(crate) async fn bytes(&self, path: &str, time_limit: Duration, max: usize) -> Result<Bytes, ApiError> {
        read(self.get(path, time_limit).await?, max, time_limit).await.ok_or_else(|| self.unreadable())
    }

    fn unreadable(&self) -> ApiError {
        ApiError::new(ErrorCode::Conflict, format!("invalid response from the agent on node {}", self.node))
    }

    /// Sends a DELETE request to the agent, with the timeout `time_limit`.
    pub(crate) async fn delete(&self, path: &str, time_limit: Duration) -> Result<(), ApiError> {
        self.call(Method::DELETE, path, time_limit).await.map(drop)
    }

    /// Opens a session with a replica. `body` and the response stream in full duplex.
    pub(crate) async fn session(
        &self,
        path: &str,
        body: reqwest::Body,
        time_limit: Duration,
    ) -> Result<Response, ApiError> {
        let agent_response = self.send(Method::POST, path, body, time_limit).await?;
        let kind = [(CONTENT_TYPE, "application/octet-stream"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
        let mut response = (kind, Body::from_stream(agent_response.bytes_stream())).into_response();
        response.extensions_mut().insert(Streaming);
        Ok(response)
    }

    async fn get(&self, path: &str, time_limit: Duration) -> Result<reqwest::Response, ApiError> {
        self.call(Method::GET, path, time_limit).await
    }

    async fn call(&self, method: Method, path: &str, time_limit: Duration) -> Result<reqwest::Response, ApiError> {
        self.send(method, path, reqwest::Body::default(), time_limit).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: reqwest::Body,
        time_limit: Duration,
    ) -> Result<reqwest::Response, ApiError> {
        let asked = send_untrusted(self.http.request(method, format!("{}{path}", self.url)).body(body));
        match tokio::time::timeout(time_limit, asked).await {
            Ok(Ok(agent_response)) if agent_response.status().is_success() => Ok(agent_response),
            Ok(Ok(agent_response)) => Err(self.rejection(agent_response, time_limit).await),
            Ok(Err(_)) | Err(_) => {
                let message = format!("the agent on node {} is unreachable", self.node);
                Err(ApiError::new(ErrorCode::Conflict, message))
            }
        }
    }

    /// Converts the agent's error response into this server's own.
    async fn rejection(&self, agent_response: reqwest::Response, time_limit: Duration) -> ApiError {
        let status = agent_response.status();
        let node = &self.node;
        let body = read(agent_response, MAX_ERROR, time_limit).await;
        match body.and_then(|body| serde_json::from_slice::<ErrorBody>(&body).ok()) {
            Some(ErrorBody { code, message, .. }) => {
                let code = if code == ErrorCode::NotFound { code } else { ErrorCode::Conflict };
                ApiError::new(code, format!("agent on node {node}: {}", Line::from(message)))
            }
            None => ApiError::new(ErrorCode::Conflict, format!("the agent on node {node} returned status {status}")),
        }
    }
}

/// Reads a response up to `max` bytes. Returns `None` if it takes longer than `time_limit`, or is interrupted.
async fn read(agent_response: reqwest::Response, max: usize, time_limit: Duration) -> Option<Bytes> {
    tokio::time::timeout(time_limit, read_body(agent_response, max)).await.ok()?.ok()
}

/// Marks a response that is still arriving from another machine while it is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Streaming;
