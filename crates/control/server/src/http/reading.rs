use std::marker::PhantomData;
use std::sync::Arc;

use axum::Json;
use axum::extract::Query;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use axum::response::{IntoResponse, Response};
use icefield_api::{Operation, Stale};
use icefield_cluster::State;
use serde::{Deserialize, Serialize};

use super::app::App;
use super::watch::query;
use crate::error::ApiError;

/// The query of a request that reads something and does not wait.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadQuery {
    /// True if a stale read is allowed.
    #[serde(default)]
    pub(crate) stale: bool,
}

/// The state snapshot that serves a read.
pub(crate) struct Read {
    pub(crate) state: Arc<State>,
    /// The age of the state, if it may be out of date.
    pub(crate) stale: Option<Stale>,
}

/// The response to a read. A stale one also gets a header with its age.
pub(crate) struct ReadResponse<T> {
    pub(crate) body: T,
    pub(crate) stale: Option<Stale>,
}

impl Read {
    /// Returns the confirmed current state, or this server's own state if `stale` is true.
    pub(crate) async fn new(app: &App, stale: bool) -> Result<Self, ApiError> {
        if stale {
            return Ok(Self::after_wait(app, stale).await);
        }
        Ok(Self { state: app.state().await?, stale: None })
    }

    /// Returns the state after a wait that began with [`Self::new`].
    pub(crate) async fn after_wait(app: &App, stale: bool) -> Self {
        let state = app.group.state().await;
        let stale = stale.then(|| app.stale(&state));
        Self { state, stale }
    }

    /// Like [`Self::new`] for a request with this query.
    pub(crate) async fn of(app: &App, uri: &Uri) -> Result<Self, ApiError> {
        let ReadQuery { stale } = query(uri)?;
        Self::new(app, stale).await
    }

    /// Creates a response that was made from this state.
    pub(crate) fn respond<T>(&self, body: T) -> ReadResponse<T> {
        ReadResponse { body, stale: self.stale }
    }
}

/// A response of type `T`, already serialized as JSON.
pub(crate) struct Encoded<T> {
    response: Response,
    value: PhantomData<fn() -> T>,
}

impl<T: Serialize> ReadResponse<T> {
    /// Writes the response as JSON now, instead of when the handler has returned.
    pub(crate) fn encode(self) -> Encoded<T> {
        Encoded { response: self.into_response(), value: PhantomData }
    }
}

impl<T> Encoded<T> {
    /// Creates the response for "no change".
    pub(crate) fn nothing() -> Self {
        Self { response: axum::http::StatusCode::NO_CONTENT.into_response(), value: PhantomData }
    }

    /// Adds a header, if there is a value for it.
    pub(crate) fn with_header(mut self, name: HeaderName, value: Option<String>) -> Self {
        self.response.headers_mut().extend(value.and_then(|value| Some((name, value.try_into().ok()?))));
        self
    }
}

impl<T> IntoResponse for Encoded<T> {
    fn into_response(self) -> Response {
        self.response
    }
}

impl<T: Serialize> IntoResponse for ReadResponse<T> {
    fn into_response(self) -> Response {
        add_age_header(self.stale, Json(self.body).into_response())
    }
}

/// Adds a header with the response's age, if it may be out of date.
pub(crate) fn add_age_header(stale: Option<Stale>, mut response: Response) -> Response {
    if let Some(value) = stale.and_then(|stale| HeaderValue::from_str(&stale.header()).ok()) {
        response.headers_mut().insert(HeaderName::from_static(Stale::HEADER), value);
    }
    response
}

/// Returns true if a request allows a stale read. Errors in its query are reported by its handler.
pub(crate) fn is_stale(operation: &Operation, parts: &Parts) -> bool {
    operation.is_local || asks_for_stale(&parts.method, &parts.uri)
}

fn asks_for_stale(method: &Method, uri: &Uri) -> bool {
    #[derive(Deserialize)]
    struct StaleQuery {
        #[serde(default)]
        stale: bool,
    }
    method.is_safe() && Query::<StaleQuery>::try_from_uri(uri).is_ok_and(|query| query.0.stale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_that_opt_in_may_be_stale() {
        let stale = |method: &str, uri: &str| asks_for_stale(&method.parse().unwrap(), &uri.parse().unwrap());
        assert!(stale("GET", "/v1/status?stale=true"));
        assert!(stale("GET", "/v1/status?after=3&stale=true&wait=5"));
        assert!(!stale("GET", "/v1/status?stale=false"));
        assert!(!stale("GET", "/v1/status?stale=yes"));
        assert!(!stale("GET", "/v1/status"));
        assert!(!stale("POST", "/v1/apply?stale=true"));
    }
}
